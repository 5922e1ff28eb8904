"""Fixes that switch the write cache of a SCSI disk off."""

from collections.abc import Iterator
from pathlib import Path

from mdcluster.blockdev import read_attribute
from mdcluster.control._remedies import Remedy
from mdcluster.daemon._tuning.fix import Fix, on_new_disk, udev_fix, udev_pattern, udev_write

_ATTRIBUTE = "scsi_disk/*/cache_type"
_WITHOUT_WRITE_CACHE = {"write back": "write through", "write back, no read (daft)": "none"}


def cache_fixes(disk: Path) -> Iterator[Fix]:
    """Yield the fix of one path. Linux also saves the mode in the disk, if the disk can do that.

    Other disks switch the cache on again after a power cut, while Linux would still send no
    flushes. So a second rule repeats the change when the disk reports a reset.
    """
    wwid = udev_pattern(disk, "device/wwid")
    for attribute in disk.glob(f"device/{_ATTRIBUTE}") if wwid else ():
        if mode := _WITHOUT_WRITE_CACHE.get(read_attribute(attribute.parent, attribute.name)):
            rules = (
                f"{on_new_disk(wwid)}, {udev_write(f'device/{_ATTRIBUTE}', mode)}\n"
                'ACTION=="change", SUBSYSTEM=="scsi", ENV{SDEV_UA}=="POWER_ON_RESET_OCCURRED", '
                f'ATTR{{wwid}}=="{wwid}", {udev_write(_ATTRIBUTE, mode)}\n'
            )
            yield udev_fix(Remedy.CACHE, wwid, rules, attribute, mode)
