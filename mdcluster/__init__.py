"""Cluster-aware Linux software RAID."""

import os

from mdcluster import compat

if os.environ.get("MDCLUSTER_COMPAT") != "off":
    compat.enable()
