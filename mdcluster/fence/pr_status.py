"""Queries for the registered keys and the reservation of a SCSI or NVMe disk. The calls block.

Linux has ioctls for these queries only since 6.19, so this module uses passthrough commands. A host
may send them even while a reservation denies it reads and writes.
"""

import ctypes
import errno
import fcntl
import struct
from typing import NamedTuple

RESPONSE_BYTES = 32 * 1024
SG_IO = 0x2285
SG_HEADER = struct.Struct("@iiBBHIPPPIIiPBBBBHHiII0P")
SG_FROM_DEVICE = -3
# The positions in `SG_HEADER` of the target, host and driver statuses.
SG_STATUS_INDEXES = (13, 17, 18)
READ_KEYS, READ_RESERVATION = 0, 1
_REPORT_CAPABILITIES = 2
SCSI_ALL_REGISTRANTS = 8  # the reservation type Exclusive Access, All Registrants
NVME_IOCTL_ID = 0x4E40
NVME_IOCTL_IO_CMD = 0xC0484E43
NVME_COMMAND = struct.Struct("=BBHIIIQQII6III")
_NVME_IOCTL_ADMIN_CMD = 0xC0484E41
_NVME_IDENTIFY = 0x06
NVME_REPORT = 0x0E
NVME_ALL_REGISTRANTS = 6
COMMAND_ATTEMPTS = 4
"""How often a command is tried, because each pending SCSI UNIT ATTENTION fails one command."""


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
        capabilities = _pr_in_with_header(fd, _REPORT_CAPABILITIES)
    except OSError:
        return False
    is_mask_valid, has_type = capabilities[3] & 0x80, capabilities[5] & 0x01
    return bool(is_mask_valid and not has_type)


def nvme_lacks_all_registrants(fd: int) -> bool:
    """Return whether the namespace's RESCAP field rules out Exclusive Access, All Registrants."""
    capabilities = _nvme_capabilities(fd)
    return capabilities is not None and not capabilities >> NVME_ALL_REGISTRANTS & 1


def _nvme_capabilities(fd: int) -> int | None:
    data, namespace = ctypes.create_string_buffer(4096), fcntl.ioctl(fd, NVME_IOCTL_ID)
    head = _NVME_IDENTIFY, 0, 0, namespace, 0, 0, 0, ctypes.addressof(data), 0, len(data)
    status = fcntl.ioctl(fd, _NVME_IOCTL_ADMIN_CMD, bytearray(NVME_COMMAND.pack(*head, *[0] * 8)))
    return data.raw[31] if status == 0 else None


def _pr_in(fd: int, action: int) -> bytes:
    """Send PERSISTENT RESERVE IN, and return the response without its header."""
    answer = _pr_in_with_header(fd, action)
    return answer[8 : 8 + int.from_bytes(answer[4:8])]


def _pr_in_with_header(fd: int, action: int) -> bytes:
    command = ctypes.create_string_buffer(struct.pack(">BB5xHx", 0x5E, action, RESPONSE_BYTES), 10)
    data = ctypes.create_string_buffer(RESPONSE_BYTES)
    where = ctypes.addressof(data), ctypes.addressof(command)
    fields = (ord("S"), SG_FROM_DEVICE, len(command), 0, 0, RESPONSE_BYTES, *where, *[0] * 14)
    for _ in range(COMMAND_ATTEMPTS):
        header = bytearray(SG_HEADER.pack(*fields))
        fcntl.ioctl(fd, SG_IO, header)
        if not any(SG_HEADER.unpack(header)[index] for index in SG_STATUS_INDEXES):
            return data.raw
    raise OSError(errno.EIO, "PERSISTENT RESERVE IN has failed")


def nvme_status(fd: int) -> ReservationStatus:
    """Send Reservation Report in its extended form (needed by NVMe-oF), then in its short form."""
    namespace = fcntl.ioctl(fd, NVME_IOCTL_ID)
    data = ctypes.create_string_buffer(RESPONSE_BYTES)
    for extended, size, key_at in ((1, 64, 8), (0, 24, 16)):
        head = NVME_REPORT, 0, 0, namespace, 0, 0, 0, ctypes.addressof(data), 0, RESPONSE_BYTES
        command = NVME_COMMAND.pack(*head, RESPONSE_BYTES // 4 - 1, extended, *[0] * 6)
        if fcntl.ioctl(fd, NVME_IOCTL_IO_CMD, bytearray(command)) == 0:
            kind, count = struct.unpack_from("<BH", data.raw, 4)
            starts = range(size, RESPONSE_BYTES - size + 1, size)[:count]
            keys = (struct.unpack_from("<Q", data.raw, start + key_at)[0] for start in starts)
            return ReservationStatus(frozenset(keys), kind != 0, kind == NVME_ALL_REGISTRANTS)
    raise OSError(errno.EIO, "the reservation report has failed")
