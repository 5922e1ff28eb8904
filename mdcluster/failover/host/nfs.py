"""The check that an NFS server's clients can reclaim their locks on another host.

The new server must know the clients, which nfsdcld records. It must also have the old server's
scope, which is the host name unless it is set. The locks of NFSv3 do not move at all.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.failover.model.values import NFS_UNIT
from mdcluster.host.blockdev import read_attribute

_OWN_HOST_NAME: Final = re.compile(r"\bunshare\b")
_SCOPE_OPTION: Final = re.compile(r"--scope\b| -S ")
_VERSION_3_OPTION: Final = re.compile(r" (-N|--no-nfs-version|-V|--nfs-version)[ =]?3\b")
_FALSE: Final = ("0", "f", "false", "n", "no", "off")

UnitProperty = Callable[[str, str], str]


def lock_warnings(root: Path, show: UnitProperty, mount_points: Sequence[str]) -> list[str]:
    found = []
    if causes := ", and ".join(_causes(root, show, mount_points)):
        cure = "follow the recipe NFS.md of the manual"
        found.append(f"NFS clients lose their locks at each move, because {causes}; {cure}")
    if _serves_version_3(root, show(NFS_UNIT, "ExecStart")):
        cure = "set vers3=n in the section [nfsd] of nfs.conf"
        found.append(f"NFSv3 is on, and its clients lose their locks at each move; {cure}")
    return found


def _serves_version_3(root: Path, command: str) -> bool:
    if options := _VERSION_3_OPTION.findall(command):  # The last one overrides nfs.conf.
        return options[-1] in ("-V", "--nfs-version")
    return _settings(root).get(("nfsd", "vers3"), "y").lower() not in _FALSE


def _causes(root: Path, show: UnitProperty, mount_points: Sequence[str]) -> Iterator[str]:
    settings = _settings(root)
    directory = Path(settings.get(("nfsdcld", "storagedir"), "/var/lib/nfs/nfsdcld"))
    if not any(map(_followed(root, directory, mount_points).is_relative_to, mount_points)):
        yield f"{directory} is not on the array"
    if NFS_UNIT not in show("nfsdcld.service", "PartOf,BindsTo").split():
        yield "nfsdcld does not stop with the server"
    if _OWN_HOST_NAME.search(command := show(NFS_UNIT, "ExecStart")):
        return
    if not (settings.get(("nfsd", "scope")) or _SCOPE_OPTION.search(command)):
        yield "each host has its own server scope"
    elif _lacks_scope(root):
        yield "this host's rpc.nfsd is too old to set the server scope"


def _lacks_scope(root: Path) -> bool:
    """Return whether this host's rpc.nfsd is too old to know the setting `scope`.

    This searches the program's file for the word. The usage text omits the option, and a version
    number would miss a distribution's backport.
    """
    for directory in ("usr/sbin", "usr/bin", "sbin"):
        with suppress(OSError):
            return b"scope\0" not in (root / directory / "rpc.nfsd").read_bytes()
    return False


def _followed(root: Path, path: Path, mount_points: Sequence[str]) -> Path:
    """Return `path` with its first symbolic link resolved.

    The search ends at any of `mount_points`, since the array's I/O may be held.
    """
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
