"""Cluster-aware Linux software RAID."""
