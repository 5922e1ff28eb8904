"""The shutdown guard, which lets a host go down although its arrays hold I/O. See `guard.py`."""
