"""Properties of block devices, from sysfs. No device is opened."""

import os
import stat
from pathlib import Path

from mdcluster.host import nvme

SYS = Path("/sys")
ERROR_GATE_PREFIX = "mdcluster-gate-"
DiskIdentity = tuple[int, int]
"""Identifies a disk under any path: (st_dev, st_ino) for a file, (0, st_rdev) for a device."""


def sysfs_dir(path: str) -> Path | None:
    """Return the sysfs directory of a block device, or None if `path` is not a block device."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    if not stat.S_ISBLK(status.st_mode):
        return None
    return _follow(f"{SYS}/dev/block/{os.major(status.st_rdev)}:{os.minor(status.st_rdev)}")


def _follow(link: str) -> Path:
    """Resolve a path whose only link is its last part, for a tenth of `Path.resolve`'s cost."""
    try:
        return Path(os.path.normpath(os.path.join(link, "..", os.readlink(link))))
    except OSError:
        return Path(link)


def read_attribute(device: Path, name: str) -> str:
    try:  # This is called often, and costs half as much as `Path.read_text`.
        with open(f"{device}/{name}", "rb", buffering=0) as file:
            return file.read().decode(errors="replace").strip()
    except OSError:
        return ""


def is_error_gate(device: Path) -> bool:
    return read_attribute(device, "dm/name").startswith(ERROR_GATE_PREFIX)


def write_cache_mode(device: Path) -> str:
    """Return "write back" or "write through". A partition has the cache mode of its disk."""
    return read_attribute(
        device / ".." if read_attribute(device, "partition") else device, "queue/write_cache"
    )


def partitions_and_holders(device: Path) -> set[str]:
    """Return the names of all partitions and holders above a device, recursively."""
    above = [*device.glob("holders/*"), *(one.parent for one in device.glob("*/partition"))]
    return {name for one in above for name in (one.name, *partitions_and_holders(one))}


def disks_below(device: Path) -> list[Path]:
    """Return the whole disks below a partition or mapped device, or else the device itself."""
    if read_attribute(device, "partition"):
        device = device.parent
    try:
        names = sorted(os.listdir(f"{device}/slaves"))
    except OSError:
        names = []
    folder = f"{_follow(str(device))}/slaves/" if names else ""
    return [disk for name in names for disk in disks_below(_follow(folder + name))] or [device]


def path_states(path: str) -> dict[str, bool]:
    """Return whether each path to a device is up. A path is a SCSI disk or an NVMe controller.

    An inaccessible NVMe path is left out while another is up, since it is then a standby.
    """
    device = sysfs_dir(path)
    found, inaccessible = {}, {}
    for disk in disks_below(device) if device else ():
        for one in sorted(disk.glob("device/nvme*/state")) or [disk / "device/state"]:
            name = disk.name if one.parent.name == "device" else one.parent.name
            state = read_attribute(one.parent, "state")
            if state == "live" and not nvme.is_accessible(one.parent, disk):
                inaccessible[name] = False
            else:
                found[name] = state in ("", "running", "live")
    return found if any(found.values()) else (found | inaccessible or {path: True})


def wwid(path: str) -> str:
    """Return the WWID of the single LUN or namespace below the device, or '' if it is unknown."""
    device = sysfs_dir(path)
    disks = disks_below(device) if device else []
    found = {read_attribute(disk, "device/wwid") or read_attribute(disk, "wwid") for disk in disks}
    return found.pop() if len(found) == 1 else ""


def command_timeout_ms(path: str) -> int:
    """Return the longest command timeout of the disks below `path`, or 0 if none has one."""
    device = sysfs_dir(path)
    return max(map(_timeout_ms, disks_below(device) if device else ()), default=0)


def _timeout_ms(disk: Path) -> int:
    """Return a disk's timeout. For multipath NVMe, which has none, use the kernel's default."""
    own = read_attribute(disk, "queue/io_timeout")
    if own.isdecimal():
        return int(own)
    default_s = read_attribute(SYS, "module/nvme_core/parameters/io_timeout")
    return 1000 * int(default_s) if disk.name.startswith("nvme") and default_s.isdecimal() else 0


def duplicate_device_advice(one: str, other: str) -> str:
    """Return advice for two devices with equal metadata: paths to the same disk, or clones."""
    first, second = wwid(one), wwid(other)
    if first and first == second:
        return (
            f"they lead to the same disk (WWID {first}), so wipe neither; set up multipath and "
            "use its device, or list one path in [driver] members"
        )
    if (first and second) or not (sysfs_dir(one) or sysfs_dir(other)):
        return "one is a clone of the other; remove or wipe the clone"
    return (
        "they are two paths to one disk (set up multipath), or one is a clone (detach it); "
        "wipe neither until you know"
    )
