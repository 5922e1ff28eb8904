"""The check that an NFS server's clients can reclaim their locks on another host.

The new server must know the clients, which nfsdcld records. It must also have the old server's
scope, which is the host name unless it is set.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from mdcluster.blockdev import read_attribute
from mdcluster.requests._failover.values import NFS_UNIT

_SETS_SCOPE: Final = re.compile(r"\bunshare\b|--scope\b| -S ")

UnitProperty = Callable[[str, str], str]


def lock_warnings(root: Path, show: UnitProperty, mount_points: Sequence[str]) -> list[str]:
    if causes := ", and ".join(_causes(root, show, mount_points)):
        cure = "follow the recipe NFS.md of the manual"
        return [f"NFS clients lose their locks at each move, because {causes}; {cure}"]
    return []


def _causes(root: Path, show: UnitProperty, mount_points: Sequence[str]) -> Iterator[str]:
    settings = _settings(root)
    directory = Path(settings.get(("nfsdcld", "storagedir"), "/var/lib/nfs/nfsdcld"))
    if not any(map(_followed(root, directory, mount_points).is_relative_to, mount_points)):
        yield f"{directory} is not on the array"
    if NFS_UNIT not in show("nfsdcld.service", "PartOf,BindsTo").split():
        yield "nfsdcld does not stop with the server"
    if not (settings.get(("nfsd", "scope")) or _SETS_SCOPE.search(show(NFS_UNIT, "ExecStart"))):
        yield "each host has its own server scope"


def _followed(root: Path, path: Path, mount_points: Sequence[str]) -> Path:
    """Follow the path's first link. Nothing on the array is read, since its I/O may be held."""
    for part in (*reversed(path.parents), path):
        if str(part) in mount_points:
            break
        if (local := root / str(part).lstrip("/")).is_symlink():
            return part.parent / local.readlink() / path.relative_to(part)
    return path


def _settings(root: Path) -> dict[tuple[str, str], str]:
    """Return the values of nfs.conf(5) by section and name."""
    found = {}
    for path in (root / "etc/nfs.conf", *sorted(root.glob("etc/nfs.conf.d/*.conf"))):
        section = ""
        for line in read_attribute(path.parent, path.name).splitlines():
            if header := re.match(r"\s*\[\s*([\w-]+)", line):
                section = header[1].lower()
            elif setting := re.match(r"""\s*([\w-]+)\s*=\s*["']?([^"'#;]+)""", line):
                found[section, setting[1].lower()] = setting[2].strip()
    return found
