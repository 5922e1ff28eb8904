"""The writer's part of failover. See `reconciler.py`."""
