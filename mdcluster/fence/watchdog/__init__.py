"""Fencing by a watchdog. Start with `device.py`."""
