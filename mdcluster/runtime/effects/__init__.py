"""Execution of the core's slow effects on this host's arrays and disks."""
