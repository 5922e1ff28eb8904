"""Fencing by persistent reservations. Start with `provider.py`."""
