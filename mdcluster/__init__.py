"""Cluster-aware Linux software RAID."""

import os

if os.environ.get("MDCLUSTER_COMPAT") != "off":
    from mdcluster.compat import aliases

    aliases.install()
