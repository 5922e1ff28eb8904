"""Cluster-aware Linux software RAID."""

import os
import sys

from mdcluster import compat

_COMMANDS = ("daemon.main", "tools.mdcadm", "tools.mdcinspect", "tools.ocf")


def _is_own_command() -> bool:
    """Return whether `python -m` is starting one of our commands, which need no old names."""
    if sys.argv[:1] != ["-m"] or len(sys.orig_argv) <= len(sys.argv):
        return False
    return sys.orig_argv[-len(sys.argv)].partition("mdcluster.")[2] in _COMMANDS


if os.environ.get("MDCLUSTER_COMPAT") != "off" and not _is_own_command():
    compat.enable()
