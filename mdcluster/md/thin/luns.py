"""Recognition of thin LUNs whose unmapped space is guaranteed to read as zeroes.

Support for discards proves neither that a LUN is thin, nor that it returns zeroes. SSDs do not
count as thin, since they have no pool that could run full.
"""

import os
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.host import blockdev, disk_io, passthrough
from mdcluster.host.blockdev import disks_below, read_attribute
from mdcluster.md.kernel.linux.dm import DmDevice, DmError
from mdcluster.metadata.superblock import BLOCK, SECTOR

_RESOURCE_PROVISIONED: Final = 1
_READS_ZEROES: Final = 1  # in SCSI's LBPRZ and in NVMe's DLFEAT


class ThinLun(NamedTuple):
    unit_bytes: int  # the amount that the storage allocates at a time
    scsi_path: str = ""  # the whole disk or multipath map, or '' if it cannot list mapped space
    start_sectors: int = 0  # where the member begins on `scsi_path`
    block_sectors: int = 1


def find_thin_lun(major: int, minor: int) -> ThinLun | None:
    """Return the thin LUN that holds this block device. Return None unless the LUN is known to be
    thin, and the device to read unmapped space as zeroes."""
    try:
        return _find((blockdev.SYS / f"dev/block/{major}:{minor}").resolve(), 0)
    except OSError, DmError, ValueError:
        return None


def _find(device: Path, start_sectors: int) -> ThinLun | None:
    if read_attribute(device, "partition"):
        return _find(device.parent, start_sectors + int(read_attribute(device, "start")))
    disks = disks_below(device)
    is_nvme = disks[0].name.startswith("nvme")
    if not (is_nvme or all(map(_is_thin_scsi_disk, disks))):
        return None
    if disks != [device]:
        # Other targets move or change the data. For example, dm-crypt turns zeroes into noise.
        match DmDevice(read_attribute(device, "dm/name")).only_target():
            case ["linear", below, offset]:
                lower = (blockdev.SYS / "dev/block" / below).resolve()
                return _find(lower, start_sectors + int(offset))
            case ["multipath", *_] if {x.resolve() for x in device.glob("slaves/*")} == {*disks}:
                pass
            case _:
                return None
    path = f"/dev/{device.name}"
    unit_bytes = max(BLOCK, int(read_attribute(disks[0], "queue/discard_granularity")))
    if is_nvme:
        with disk_io.opened(path, os.O_RDONLY) as fd:
            identity = passthrough.identify_namespace(fd)
        return ThinLun(unit_bytes) if identity and is_thin_namespace(identity) else None
    block_bytes = int(read_attribute(device, "queue/logical_block_size"))
    return ThinLun(unit_bytes, path, start_sectors, block_bytes // SECTOR)


def _is_thin_scsi_disk(disk: Path) -> bool:
    """Return whether the SCSI disk with this sysfs directory is thin, and reads unmapped space as
    zeroes. An ATA disk never counts as thin.

    The answer comes from the kernel's cache of the LBPME bit and the Logical Block Provisioning
    page (SBC-4).
    """
    flags = [read_attribute(one, "thin_provisioning") for one in disk.glob("device/scsi_disk/*")]
    if flags != ["1"] or read_attribute(disk, "device/vendor") == "ATA":
        return False
    features, kind = (disk / "device/vpd_pgb2").read_bytes()[5:7]
    return features >> 2 & 7 == _READS_ZEROES and kind & 7 != _RESOURCE_PROVISIONED


def is_thin_namespace(identity: bytes) -> bool:
    """Return whether an NVMe namespace is thin (THINP in NSFEAT), and reads unmapped space as
    zeroes (DLFEAT). `identity` is its Identify Namespace data."""
    return bool(identity[24] & 1) and identity[33] & 7 == _READS_ZEROES
