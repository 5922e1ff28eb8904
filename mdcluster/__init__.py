"""Cluster-aware Linux software RAID."""

from mdcluster import aliases

aliases.install()
