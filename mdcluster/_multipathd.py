"""Commands to multipathd, which would undo a change made to its maps in any other way."""

import shutil
import subprocess
from pathlib import Path

from mdcluster.blockdev import read_attribute


def is_map(device: Path) -> bool:
    return read_attribute(device, "dm/uuid").startswith("mpath-")


def run(*words: str, timeout_s: float = 10) -> bool:
    """Return whether multipathd has carried out the command."""
    command = [shutil.which("multipathd") or "/sbin/multipathd", *words]
    try:
        done = subprocess.run(command, capture_output=True, timeout=timeout_s, check=False)
    except (OSError, subprocess.SubprocessError):
        return False
    return done.returncode == 0
