"""Enumeration of this host's disks, and their local and host-independent names."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from mdcluster.host.blockdev import is_error_gate, partitions_and_holders, read_attribute
from mdcluster.host.mounts import mounts_of

DEV: Final = Path("/dev")
PROC: Final = Path("/proc")
SYS: Final = Path("/sys")
UDEV: Final = Path("/run/udev/data")
_SKIPPED_PREFIXES: Final = ("md", "ram", "zram", "sr", "fd")
"""Device name prefixes that scans skip. An md array cannot stop while a scan has it open."""
_CLUSTER_METADATA_VERSION: Final = "external:mdcluster"
_MULTIPATH_PATH_PROPERTY: Final = "E:DM_MULTIPATH_DEVICE_PATH=1"
"""Marks a device that multipathd is about to take as one of its paths (udev 60-multipath.rules)."""
_WWN_PREFIXES: Final = ("wwn-", "nvme-eui.", "nvme-uuid.", "dm-uuid-mpath-", "scsi-3")
"""Prefixes of the /dev/disk/by-id links that are world wide names, and so equal on all hosts."""


def list_partitions(proc: Path = PROC, dev: Path = DEV, sys: Path = SYS) -> Iterator[str]:
    """Yield every disk and partition in /proc/partitions, like `DEVICE partitions` in mdadm.conf.

    Devices stacked on cluster arrays are skipped, because reading them could wait for this daemon.
    """
    try:
        lines = (proc / "partitions").read_text().splitlines()
    except OSError:
        return
    volumes = _devices_on_cluster_arrays(proc, sys)
    for words in map(str.split, lines):
        if len(words) != 4 or not words[0].isdecimal() or words[3].startswith(_SKIPPED_PREFIXES):
            continue
        if words[3] in volumes:
            continue
        mapped = sys / f"dev/block/{words[0]}:{words[1]}/dm/name"
        try:
            yield str(dev / "mapper" / mapped.read_text().strip())
        except OSError:
            yield str(dev / words[3].replace("!", "/"))


def _devices_on_cluster_arrays(proc: Path, sys: Path) -> set[str]:
    found: set[str] = set()
    every = sys.glob("block/md*")
    new = [
        x for x in every if read_attribute(x, "md/metadata_version") == _CLUSTER_METADATA_VERSION
    ]
    loops = _loop_backing_devices(proc, sys) if new else {}
    while new:
        found |= {name for device in new for name in (device.name, *partitions_and_holders(device))}
        new = [loop for loop, below in loops.items() if below in found and loop.name not in found]
    return found


def _loop_backing_devices(proc: Path, sys: Path) -> dict[Path, str]:
    """Map each loop device to the block device that holds its file. Avoid stat, which may hang."""
    sources = {mount.point: mount.source for mount in mounts_of(proc / "self").values()}
    below = {}
    for loop in sys.glob("block/loop*"):
        file = read_attribute(loop, "loop/backing_file")
        source = next((sources[place] for place in Path(file).parents if place in sources), "")
        for device in (source, file):
            if device.startswith("/dev/"):
                below[loop] = os.path.basename(os.path.realpath(device))
    return below


def is_hidden_by_device_mapper(number: int, sys: Path = SYS, udev: Path = UDEV) -> bool:
    """Whether a scan must skip this block device because another device shows the same data.

    That applies if device mapper (multipath, LVM, encryption) uses the device or is about to. An
    error gate is the exception: scans skip the gate and use the member below it.
    """
    name = f"{os.major(number)}:{os.minor(number)}"
    device = sys / "dev/block" / name
    if is_error_gate(device):
        return True
    try:
        holders = (h for h in os.listdir(device / "holders") if h.startswith("dm-"))
        if not all(is_error_gate(device / "holders" / holder) for holder in holders):
            return True
        return (
            _MULTIPATH_PATH_PROPERTY in (udev / f"b{name}").read_text(errors="replace").splitlines()
        )
    except OSError:
        return False


def is_mapped(number: int, sys: Path = SYS) -> bool:
    return os.path.exists(f"{sys}/dev/block/{os.major(number)}:{os.minor(number)}/dm")


def multipath_wwids(sys: Path = SYS) -> frozenset[str]:
    """Return the WWIDs of this host's multipath maps, including maps without any path."""
    uuids = (read_attribute(device, "dm/uuid") for device in sys.glob("block/dm-*"))
    return frozenset(one.removeprefix("mpath-") for one in uuids if one.startswith("mpath-"))


def is_multipath_path(wwids: frozenset[str], number: int, sys: Path = SYS) -> bool:
    """Whether the device is a path of one of these multipath maps, even if udev has not seen it."""
    if not wwids:
        return False
    device = (sys / f"dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    disk = device.parent if read_attribute(device, "partition") else device
    # multipath writes a SCSI WWID's type as a digit (naa. is 3, eui. is 2), but not an NVMe one's.
    scsi = read_attribute(disk, "device/wwid").replace("naa.", "3", 1).replace("eui.", "2", 1)
    return (scsi or read_attribute(disk, "wwid")) in wwids


def stable_name(path: str, dev: Path = DEV) -> str:
    """Return a name for the disk that is valid on every host, or `path` if there is none.

    /dev/sdb differs between hosts, but udev's by-id links (60-persistent-storage.rules) do not.
    """
    device, by_id = os.path.realpath(path), dev / "disk/by-id"
    try:
        names = sorted(name for name in os.listdir(by_id) if name.startswith(_WWN_PREFIXES))
    except OSError:
        return path
    links = (str(by_id / name) for name in names)
    return next((link for link in links if os.path.realpath(link) == device), path)
