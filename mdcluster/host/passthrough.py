"""The SCSI and NVMe commands for which Linux has no ioctl. They block, or raise OSError."""

import errno
import fcntl
import struct
import time

from mdcluster.host import disk_io

RESPONSE_BYTES = 32 * 1024
SG_IO = 0x2285
SG_HEADER = struct.Struct("@iiBBHIPPPIIiPBBBBHHiII0P")
_SG_POINTER_OFFSETS = [struct.calcsize(f"@iiBBHI{count}P") for count in range(3)]
SG_NO_DATA, SG_TO_DEVICE, SG_FROM_DEVICE = -1, -2, -3
# The positions in `SG_HEADER` of the target, host and driver statuses.
SG_STATUS_INDEXES = (13, 17, 18)
REPORT_CAPABILITIES = 2
NVME_IOCTL_ID = 0x4E40
NVME_IOCTL_IO_CMD = 0xC0484E43
NVME_COMMAND = struct.Struct("=BBHIIIQQII6III")
_NVME_POINTER_OFFSET = 24
_NVME_IOCTL_ADMIN_CMD = 0xC0484E41
_NVME_IDENTIFY = 0x06
RESCAP = 31  # the offset of the reservation capabilities in Identify Namespace
NVME_REPORT = 0x0E
COMMAND_ATTEMPTS = 4
"""How often a command is tried, because each pending SCSI UNIT ATTENTION fails one command."""
_LBA_EXTENT = struct.Struct(">QIB3x")
_LBA_STATUS_BYTES = 8 + 255 * _LBA_EXTENT.size
SCSI_TIMEOUT_S = 30
"""This is Linux's default for reads. A shorter one would make it reset a LUN that is only slow."""
_DEALLOCATED, _ANCHORED = 1, 2
_SENSE_BYTES = 32
_ILLEGAL_REQUEST = 5
_DESCRIPTOR_SENSE_FORMATS = 0x72, 0x73
_NVME_SET_FEATURES, _NVME_GET_FEATURES = 0x09, 0x0A


class UnsupportedCommandError(OSError):
    """A SCSI disk has answered that it does not support a command, or one of its fields."""


def reserve_in(fd: int, action: int) -> bytes:
    request = struct.pack(">BB5xHx", 0x5E, action, RESPONSE_BYTES)
    return scsi_read(fd, "PERSISTENT RESERVE IN", request, RESPONSE_BYTES)


def lba_status(fd: int, block: int) -> list[tuple[int, bool]]:
    """Return adjacent extents from `block` on: the end of each, and whether it is unmapped."""
    request = struct.pack(">BBQI2x", 0x9E, 0x12, block, _LBA_STATUS_BYTES)
    answer = scsi_read(fd, "GET LBA STATUS", request, _LBA_STATUS_BYTES, SCSI_TIMEOUT_S)
    return parse_lba_status(answer, block)


def parse_lba_status(answer: bytes, block: int) -> list[tuple[int, bool]]:
    end, extents = min(int.from_bytes(answer[:4]) + 4, len(answer)), []
    for offset in range(8, end - _LBA_EXTENT.size + 1, _LBA_EXTENT.size):
        first, count, status = _LBA_EXTENT.unpack_from(answer, offset)
        if not first <= block < first + count:
            break  # tgt reports each count modulo 2**32.
        block = first + count
        extents.append((block, status & 0x0F in (_DEALLOCATED, _ANCHORED)))
    return extents or [(block + 1, False)]


def identify_namespace(fd: int) -> bytes | None:
    return _nvme_read(fd, _NVME_IOCTL_ADMIN_CMD, _NVME_IDENTIFY, 4096, (0, 0))


def reservation_report(fd: int, extended: int) -> bytes | None:
    dwords = RESPONSE_BYTES // 4 - 1, extended
    return _nvme_read(fd, NVME_IOCTL_IO_CMD, NVME_REPORT, RESPONSE_BYTES, dwords)


def get_feature(fd: int, selector: int) -> int | None:
    """Return a feature of an NVMe controller, or None if it refuses. `selector` is dword 10."""
    return _nvme_feature(fd, _NVME_GET_FEATURES, selector, 0)


def set_feature(fd: int, selector: int, value: int) -> bool:
    """Return whether the NVMe controller has accepted the value. `selector` is dword 10."""
    return _nvme_feature(fd, _NVME_SET_FEATURES, selector, value) is not None


def scsi_read(fd: int, name: str, request: bytes, length_bytes: int, timeout_s: int = 0) -> bytes:
    return _scsi_command(fd, name, request, SG_FROM_DEVICE, bytes(length_bytes), timeout_s)


def scsi_write(fd: int, name: str, request: bytes, data: bytes = b"") -> None:
    _scsi_command(fd, name, request, SG_TO_DEVICE if data else SG_NO_DATA, data, SCSI_TIMEOUT_S)


def _scsi_command(
    fd: int, name: str, request: bytes, direction: int, payload: bytes, timeout_s: int
) -> bytes:
    """No attempt begins after `timeout_s`. With 0, each has the kernel's limit of 60 s."""
    fields = ord("S"), direction, len(request), _SENSE_BYTES, 0, len(payload), 0, 0, 0
    header = SG_HEADER.pack(*fields, 1000 * timeout_s, *[0] * 12)
    buffers = dict(zip(_SG_POINTER_OFFSETS, (payload, request, bytes(_SENSE_BYTES)), strict=True))
    end_s, writes = time.monotonic() + timeout_s, direction == SG_TO_DEVICE
    for _ in range(COMMAND_ATTEMPTS):
        answer, left = disk_io.command(fd, SG_IO, header, buffers, writes=writes)[1:]
        data, sense = left[0], left[2]
        if not any(SG_HEADER.unpack(answer)[index] for index in SG_STATUS_INDEXES):
            return data
        key_at = 1 if sense[0] & 0x7F in _DESCRIPTOR_SENSE_FORMATS else 2
        if sense[key_at] & 0x0F == _ILLEGAL_REQUEST:
            raise UnsupportedCommandError(errno.EIO, f"{name} has failed")
        if timeout_s and time.monotonic() >= end_s:
            break
    raise OSError(errno.EIO, f"{name} has failed")


def _nvme_feature(fd: int, opcode: int, selector: int, value: int) -> int | None:
    command = NVME_COMMAND.pack(opcode, *[0] * 9, selector, value, *[0] * 6)
    status, answer, _ = disk_io.command(fd, _NVME_IOCTL_ADMIN_CMD, command, {})
    return int(NVME_COMMAND.unpack(answer)[-1]) if status == 0 else None


def _nvme_read(
    fd: int, ioctl: int, opcode: int, length_bytes: int, dwords: tuple[int, int]
) -> bytes | None:
    """Send a command with these dwords 10 and 11. Return None if the controller refuses it."""
    head = opcode, 0, 0, fcntl.ioctl(fd, NVME_IOCTL_ID), 0, 0, 0, 0, 0, length_bytes
    command = NVME_COMMAND.pack(*head, *dwords, *[0] * 6)
    buffers = {_NVME_POINTER_OFFSET: bytes(length_bytes)}
    status, _, (data,) = disk_io.command(fd, ioctl, command, buffers)
    return data if status == 0 else None
