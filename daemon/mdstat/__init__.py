"""The daemon's cluster-wide copy of /proc/mdstat."""
