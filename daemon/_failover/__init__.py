"""The host's side of failover: an agent process (`agent.py`), and the daemon's link to it."""
