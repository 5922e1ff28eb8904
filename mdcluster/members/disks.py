"""The disks of this host: which there are, and what they are called here and elsewhere."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from mdcluster.blockdev import attribute, is_gate, stacked_on

DEV: Final = Path("/dev")
PROC: Final = Path("/proc")
SYS: Final = Path("/sys")
UDEV: Final = Path("/run/udev/data")
_NO_MEMBERS: Final = ("md", "ram", "zram", "sr", "fd")
"""What opening may disturb, or wake up in vain: an array that is open cannot be stopped."""
_OURS: Final = "external:mdcluster"
_ONE_PATH: Final = "E:DM_MULTIPATH_DEVICE_PATH=1"
"""What udev notes of a disk that multipathd will take (60-multipath.rules), a second before it."""
_OF_THE_DISK: Final = ("wwn-", "nvme-eui.", "nvme-uuid.", "dm-uuid-mpath-", "scsi-3")
"""Made of world wide names alone. Other links there tell of a host, or of a slot in a machine."""


def listed(proc: Path = PROC, dev: Path = DEV, sys: Path = SYS) -> Iterator[str]:
    """Every disk and partition that the kernel lists: mdadm.conf(5), `DEVICE partitions`.

    Volumes on cluster arrays are left out: a read of one could wait for the daemon itself.
    """
    try:
        lines = (proc / "partitions").read_text().splitlines()
    except OSError:
        return
    volumes = _on_our_arrays(proc, sys)
    for words in map(str.split, lines):
        if len(words) != 4 or not words[0].isdecimal() or words[3].startswith(_NO_MEMBERS):
            continue
        if words[3] in volumes:
            continue
        mapped = sys / f"dev/block/{words[0]}:{words[1]}/dm/name"
        try:
            yield str(dev / "mapper" / mapped.read_text().strip())
        except OSError:
            yield str(dev / words[3].replace("!", "/"))


def _on_our_arrays(proc: Path, sys: Path) -> set[str]:
    """The names of the cluster arrays, and of all block devices whose data lies on them."""
    found: set[str] = set()
    new = [x for x in sys.glob("block/md*") if attribute(x, "md/metadata_version") == _OURS]
    loops = _below_loops(proc, sys) if new else {}
    while new:
        found |= {name for device in new for name in (device.name, *stacked_on(device))}
        new = [loop for loop, below in loops.items() if below in found and loop.name not in found]
    return found


def _below_loops(proc: Path, sys: Path) -> dict[Path, str]:
    """The block device that holds each loop device's file. A stat of the file could hang."""
    sources = {}
    for line in attribute(proc, "self/mounts").splitlines():
        source, place = (word.replace("\\040", " ") for word in line.split(" ")[:2])
        sources[Path(place)] = source
    below = {}
    for loop in sys.glob("block/loop*"):
        file = attribute(loop, "loop/backing_file")
        source = next((sources[place] for place in Path(file).parents if place in sources), "")
        for device in (source, file):
            if device.startswith("/dev/"):
                below[loop] = os.path.basename(os.path.realpath(device))
    return below


def is_covered(number: int, sys: Path = SYS, udev: Path = UDEV) -> bool:
    """Whether the device mapper has taken this block device (for multipath, LVM, encryption), or is
    about to: what it makes of that is the one to use, and may show the same. An error gate is the
    exception: its member is the one to use."""
    name = f"{os.major(number)}:{os.minor(number)}"
    device = sys / "dev/block" / name
    if is_gate(device):
        return True
    try:
        holders = (h for h in os.listdir(device / "holders") if h.startswith("dm-"))
        if not all(is_gate(device / "holders" / holder) for holder in holders):
            return True
        return _ONE_PATH in (udev / f"b{name}").read_text(errors="replace").splitlines()
    except OSError:
        return False


def multipath_wwids(sys: Path = SYS) -> frozenset[str]:
    """The WWIDs of this host's multipath maps, including maps without any path."""
    uuids = (attribute(device, "dm/uuid") for device in sys.glob("block/dm-*"))
    return frozenset(one.removeprefix("mpath-") for one in uuids if one.startswith("mpath-"))


def is_path_of(wwids: frozenset[str], number: int, sys: Path = SYS) -> bool:
    """Whether it leads to the disk of one of these maps, even before udev has seen it."""
    if not wwids:
        return False
    device = (sys / f"dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    disk = device.parent if attribute(device, "partition") else device
    # multipath writes the type of a SCSI designator as its number; NVMe names stay as they are.
    scsi = attribute(disk, "device/wwid").replace("naa.", "3", 1).replace("eui.", "2", 1)
    return (scsi or attribute(disk, "wwid")) in wwids


def name_everywhere(path: str, dev: Path = DEV) -> str:
    """What leads to this disk on every host that has it; the path itself if no such name is known.

    `/dev/sdb` is another disk on another host. What udev makes of what a disk says of itself is not
    (60-persistent-storage.rules of systemd).
    """
    device, by_id = os.path.realpath(path), dev / "disk/by-id"
    try:
        names = sorted(name for name in os.listdir(by_id) if name.startswith(_OF_THE_DISK))
    except OSError:
        return path
    links = (str(by_id / name) for name in names)
    return next((link for link in links if os.path.realpath(link) == device), path)
