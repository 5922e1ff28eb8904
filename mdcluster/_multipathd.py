"""Commands to multipathd, which would undo a change made to its maps in any other way."""

import shutil
from pathlib import Path

from mdcluster._programs import run_program
from mdcluster.blockdev import read_attribute


def is_map(device: Path) -> bool:
    return read_attribute(device, "dm/uuid").startswith("mpath-")


def run(*words: str, timeout_s: float = 10) -> bool:
    """Return whether multipathd has carried out the command."""
    command = [shutil.which("multipathd") or "/sbin/multipathd", *words]
    return run_program(command, timeout_s).returncode == 0
