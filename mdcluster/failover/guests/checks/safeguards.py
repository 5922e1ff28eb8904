"""What protects guests on a host: libvirt's hook, the udev rule for their disks, and the service
libvirt-guests.

`--guest` refuses a host that lacks one, and the doctor reports it. Only the service's absence can
be accepted as a risk. No takeover asks for them.
"""

import os
import re
from pathlib import Path
from typing import Final

from mdcluster.failover.guests.permits import GuestMark
from mdcluster.host.blockdev import read_attribute

HOOK: Final = "etc/libvirt/hooks/qemu.d/mdcluster"
TICKET: Final = "mdcluster:migration"
"""The element without which the hook refuses a migrating guest that has no failover."""
RULE: Final = "63-mdcluster-guests.rules"
_RULE_DIRECTORIES: Final = ("etc", "run", "usr/local/lib", "usr/lib", "lib")
"""In udev's order: the first file of a name hides the others."""
_SHUTDOWN_SCRIPTS: Final = ("usr/libexec/libvirt-guests.sh", "usr/lib/libvirt/libvirt-guests.sh")
_SHUTDOWN_SETTINGS: Final = ("etc/sysconfig/libvirt-guests", "etc/default/libvirt-guests")


def missing_safeguards(root: Path) -> list[str]:
    """Return a sentence with its cure for each safeguard that this host lacks. This blocks."""
    found, cure = [], "install mdcluster again"
    if not (os.access(root / HOOK, os.X_OK) and _contains(root / HOOK, TICKET)):
        found.append(f"libvirt's hook is missing or old, so a guest could run on two hosts; {cure}")
    if not has_udev_rule(root):
        cause = f"udev's {RULE} is missing or masked, so this host could corrupt a guest's volumes"
        found.append(f"{cause}; {cure}, and remove any mask from /etc/udev/rules.d")
    return found


def shutdown_problem(root: Path) -> str | None:
    """Return why a shutdown of this host would not shut its guests down, or None. This blocks.

    systemd stops the guests' scopes before the daemon, and only libvirt-guests delays that.
    """
    if not (root / "run/systemd/system").is_dir():
        return None
    # Since libvirt 11.2, its daemon can do the same job.
    if _setting(root, ["etc/libvirt/qemu.conf"], "auto_shutdown_try_shutdown") == "all":
        return None
    effect = "so a shutdown of this host would cut its guests' power"
    # systemd keeps this link while the unit is active.
    is_active = os.path.lexists(root / "run/systemd/units/invocation:libvirt-guests.service")
    if not (is_active and any(root.glob("etc/systemd/system/*.wants/libvirt-guests.service"))):
        cure = "run systemctl enable --now libvirt-guests"
        return f"the service libvirt-guests is stopped or disabled, {effect}; {cure}"
    # The script has the default, which Debian changes.
    if _setting(root, [*_SHUTDOWN_SCRIPTS, *_SHUTDOWN_SETTINGS], "ON_SHUTDOWN") != "shutdown":
        file = _SHUTDOWN_SETTINGS[not (root / "etc/sysconfig").is_dir()]
        cause = "libvirt-guests saves the guests' memory, which a failover discards"
        return f"{cause}, {effect}; set ON_SHUTDOWN=shutdown in /{file}"
    return None


def _setting(root: Path, files: list[str], name: str) -> str | None:
    """Return the last value that the files assign. An indented line may be conditional."""
    text = "\n".join(read_attribute(root, file) for file in files)
    values = re.findall(rf"""(?m)^(?:export )?{name} *= *["']?(\w*)""", text)
    return values[-1] if values else None


def has_udev_rule(root: Path) -> bool:
    paths = (root / directory / "udev/rules.d" / RULE for directory in _RULE_DIRECTORIES)
    path = next(filter(os.path.lexists, paths), None)
    return path is not None and _contains(path, "mdcluster_guest")


def has_obstructive_hook(root: Path) -> bool:
    """Return whether the hook is that of release 0.8, which refuses a failover's guests."""
    return (root / HOOK).exists() and not _contains(root / HOOK, GuestMark.MAY_START)


def _contains(path: Path, word: str) -> bool:
    return path.exists() and word in path.read_text(errors="replace")
