"""Queries for the registered keys and the reservation of a SCSI or NVMe disk. The calls block.

Linux has ioctls for these queries only since 6.19, so this module uses passthrough commands. A host
may send them even while a reservation denies it reads and writes.
"""

import errno
import struct
from typing import NamedTuple

from mdcluster.host.passthrough import (
    REPORT_CAPABILITIES,
    RESCAP,
    identify_namespace,
    reservation_report,
    reserve_in,
)

READ_KEYS, READ_RESERVATION = 0, 1
SCSI_ALL_REGISTRANTS = 8  # the reservation type Exclusive Access, All Registrants
NVME_ALL_REGISTRANTS = 6


class ReservationStatus(NamedTuple):
    keys: frozenset[int]
    reserved: bool
    all_registrants: bool  # whether the reservation's type is Exclusive Access, All Registrants


def scsi_status(fd: int) -> ReservationStatus:
    keys, reservation = (_pr_in(fd, action) for action in (READ_KEYS, READ_RESERVATION))
    found = frozenset(key for (key,) in struct.iter_unpack(">Q", keys))
    kind = reservation[13] & 0x0F if reservation else 0
    return ReservationStatus(found, bool(reservation), kind == SCSI_ALL_REGISTRANTS)


def scsi_lacks_all_registrants(fd: int) -> bool:
    """Return whether REPORT CAPABILITIES (SPC-4) rules out Exclusive Access, All Registrants."""
    try:
        capabilities = reserve_in(fd, REPORT_CAPABILITIES)
    except OSError:
        return False
    is_mask_valid, has_type = capabilities[3] & 0x80, capabilities[5] & 0x01
    return bool(is_mask_valid and not has_type)


def nvme_lacks_all_registrants(fd: int) -> bool:
    """Return whether the namespace's RESCAP field rules out Exclusive Access, All Registrants."""
    identity = identify_namespace(fd)
    return identity is not None and not identity[RESCAP] >> NVME_ALL_REGISTRANTS & 1


def _pr_in(fd: int, action: int) -> bytes:
    """Send PERSISTENT RESERVE IN, and return the response without its header."""
    answer = reserve_in(fd, action)
    return answer[8 : 8 + int.from_bytes(answer[4:8])]


def nvme_status(fd: int) -> ReservationStatus:
    """Send Reservation Report in its extended form (needed by NVMe-oF), then in its short form."""
    for extended, size, key_at in ((1, 64, 8), (0, 24, 16)):
        if data := reservation_report(fd, extended):
            kind, count = struct.unpack_from("<BH", data, 4)
            starts = range(size, len(data) - size + 1, size)[:count]
            keys = (struct.unpack_from("<Q", data, start + key_at)[0] for start in starts)
            return ReservationStatus(frozenset(keys), kind != 0, kind == NVME_ALL_REGISTRANTS)
    raise OSError(errno.EIO, "the reservation report has failed")
