"""The things that a failover starts, watches and stops. `part.py` is their interface."""
