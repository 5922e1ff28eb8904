"""The parts of fencing by a watchdog. The device itself is in `fence/watchdog.py`."""
