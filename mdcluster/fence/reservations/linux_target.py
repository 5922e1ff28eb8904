"""Recognises the disks of Linux's own SCSI target (LIO), also in an appliance that renames it.

That target answers PREEMPT AND ABORT with success while the victim's writes are still in flight,
unless the victim made the reservation. It can also deadlock in the abort. Mistaking another target
for it only costs the wait for those writes, so any one sign is enough.
"""

from collections.abc import Iterator
from pathlib import Path

from mdcluster.host import blockdev

VENDOR = "LIO-ORG"
NAA_PREFIX = "6001405"
"""The format of the target's WWNs, followed by its default company ID."""

# The associations and types of the designators in the Device Identification page (SPC-4, 7.8.6).
_T10_VENDOR, _NAA, _UNIT_GROUP = 0x01, 0x03, 0x06
_RELATIVE_PORT, _PORT_GROUP, _PORT_NAME, _DEVICE_NAME = 0x14, 0x15, 0x18, 0x28
_OPTIONAL = _NAA, _PORT_GROUP, _UNIT_GROUP, _DEVICE_NAME
_ORDER = _NAA, _T10_VENDOR, _RELATIVE_PORT, _PORT_GROUP, _UNIT_GROUP, _PORT_NAME, _DEVICE_NAME
"""The order of the designators in `spc_emulate_evpd_83`, which no setting changes."""


def may_be_linux_target(disk: Path) -> bool:
    """`disk` is a sysfs directory. A SCSI disk that does not identify itself counts, too."""
    if not blockdev.read_attribute(disk, "device/scsi_level"):
        return False
    if blockdev.read_attribute(disk, "device/vendor") == VENDOR:
        return True
    try:
        designators = list(_designators((disk / "device/vpd_pg83").read_bytes()))
    except OSError:
        return True
    if any(kind == _NAA and value.hex().startswith(NAA_PREFIX) for kind, value in designators):
        return True
    kinds = [kind for kind, _ in designators]
    return not kinds or kinds == [x for x in _ORDER if x in kinds or x not in _OPTIONAL]


def _designators(page: bytes) -> Iterator[tuple[int, bytes]]:
    rest = page[4 : 4 + int.from_bytes(page[2:4])]
    while len(rest) >= 4:
        end = 4 + rest[3]
        yield rest[1] & 0x3F, rest[4:end]
        rest = rest[end:]
