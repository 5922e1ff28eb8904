"""The two installed files that protect guests: libvirt's hook, and the udev rule for their disks.

`--guest` refuses a host that lacks one, and the doctor reports it. No takeover asks for them.
"""

import os
from pathlib import Path
from typing import Final

from mdcluster.failover.guests.permits import GuestMark
from mdcluster.failover.guests.unmanaged import TICKET

HOOK: Final = "etc/libvirt/hooks/qemu.d/mdcluster"
RULE: Final = "63-mdcluster-guests.rules"
_RULE_DIRECTORIES: Final = ("etc", "run", "usr/local/lib", "usr/lib", "lib")
"""In udev's order: the first file of a name hides the others."""


def missing_safeguards(root: Path) -> list[str]:
    """Return a sentence with its cure for each safeguard that this host lacks. This blocks."""
    found, cure = [], "install mdcluster again"
    if not (os.access(root / HOOK, os.X_OK) and _contains(root / HOOK, TICKET)):
        found.append(f"libvirt's hook is missing or old, so a guest could run on two hosts; {cure}")
    if not has_udev_rule(root):
        cause = f"udev's {RULE} is missing or masked, so this host could corrupt a guest's volumes"
        found.append(f"{cause}; {cure}, and remove any mask from /etc/udev/rules.d")
    return found


def has_udev_rule(root: Path) -> bool:
    paths = (root / directory / "udev/rules.d" / RULE for directory in _RULE_DIRECTORIES)
    path = next(filter(os.path.lexists, paths), None)
    return path is not None and _contains(path, "mdcluster_guest")


def has_obstructive_hook(root: Path) -> bool:
    """Return whether the hook is that of release 0.8, which refuses a failover's guests."""
    return (root / HOOK).exists() and not _contains(root / HOOK, GuestMark.MAY_START)


def _contains(path: Path, word: str) -> bool:
    return path.exists() and word in path.read_text(errors="replace")
