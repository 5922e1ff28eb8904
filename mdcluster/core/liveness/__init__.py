"""Heartbeats, I/O leases, failure detection and fencing."""
