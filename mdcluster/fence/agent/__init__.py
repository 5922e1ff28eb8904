"""Fencing by a fence agent. Start with `provider.py`."""
