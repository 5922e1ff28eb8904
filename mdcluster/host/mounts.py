"""The mounts that a process sees. Reading them never waits for a file system."""

import re
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from mdcluster.host.blockdev import read_attribute


class Mount(NamedTuple):
    number: str  # MAJOR:MINOR, which is not a block device's for btrfs and overlays
    point: Path
    source: str  # a device, or an overlay's upper directory
    options: tuple[str, ...] = ()  # those of the mount, then those of its file system
    kind: str = ""  # the type of the file system
    parent: str = ""  # the ID of the mount on which it lies
    root: str = "/"  # the directory of the file system that it shows
    flags: tuple[str, ...] = ()  # the options of the mount alone


def mounts_of(process: Path) -> dict[str, Mount]:
    return _parse_mounts(read_attribute(process, "mountinfo"))


@lru_cache
def _parse_mounts(table: str) -> dict[str, Mount]:
    """Parse proc_pid_mountinfo(5) into mounts by their IDs."""
    mounts = {}
    for line in filter(None, table.split("\n")):
        mount_id, parent, number, root, point, *rest = line.split(" ")
        upper = re.search(r"\bupperdir=([^,]+)", rest[-1])
        kind, source, *_ = rest[rest.index("-") + 1 :]
        source = upper[1] if upper else source
        options = tuple(unescape(f"{rest[0]},{rest[-1]}").split(","))
        path, flags = Path(unescape(point)), tuple(rest[0].split(","))
        source, root = unescape(source), unescape(root)
        mounts[mount_id] = Mount(number, path, source, options, kind, parent, root, flags)
    return mounts


def unescape(text: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
