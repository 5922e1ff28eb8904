"""The SCSI and NVMe commands that report a disk's provisioning. They block, or raise OSError."""

import ctypes
import errno
import fcntl
import struct
from typing import Final

_SG_IO: Final = 0x2285
_SG_HEADER: Final = struct.Struct("@iiBBHIPPPIIiPBBBBHHiII0P")
_SG_FROM_DEVICE: Final = -3
_SG_STATUS_INDEXES: Final = (13, 17, 18)  # of the target, the host and the driver
_ATTEMPTS: Final = 3  # Each pending UNIT ATTENTION fails one command.
_LBA_STATUS: Final = struct.Struct(">I4xQIB3x")  # the header and one descriptor
_DEALLOCATED, _ANCHORED = 1, 2
_NVME_IOCTL_ID: Final = 0x4E40
_NVME_IOCTL_ADMIN_CMD: Final = 0xC0484E41
_NVME_COMMAND: Final = struct.Struct("=B3xI16xQ4xI32x")
_NVME_IDENTIFY: Final = 0x06


def lba_status(fd: int, block: int) -> tuple[int, bool]:
    """Send GET LBA STATUS. Return the end of the extent at `block`, and whether it is unmapped."""
    request = struct.pack(">BBQI2x", 0x9E, 0x12, block, _LBA_STATUS.size)
    command = ctypes.create_string_buffer(request, len(request))
    data = ctypes.create_string_buffer(_LBA_STATUS.size)
    where = ctypes.addressof(data), ctypes.addressof(command)
    fields = ord("S"), _SG_FROM_DEVICE, len(command), 0, 0, len(data), *where, *[0] * 14
    for _ in range(_ATTEMPTS):
        header = bytearray(_SG_HEADER.pack(*fields))
        fcntl.ioctl(fd, _SG_IO, header)
        if not any(_SG_HEADER.unpack(header)[index] for index in _SG_STATUS_INDEXES):
            return parse_lba_status(data.raw, block)
    raise OSError(errno.EIO, "GET LBA STATUS has failed")


def parse_lba_status(answer: bytes, block: int) -> tuple[int, bool]:
    length, first, count, status = _LBA_STATUS.unpack(answer)
    if length + 4 < _LBA_STATUS.size or not first <= block < first + count:
        return block + 1, False  # tgt reports a count of 0 for a multiple of 2**32 blocks.
    return first + count, status & 0x0F in (_DEALLOCATED, _ANCHORED)


def identify_namespace(fd: int) -> bytes:
    data, namespace = ctypes.create_string_buffer(4096), fcntl.ioctl(fd, _NVME_IOCTL_ID)
    command = _NVME_COMMAND.pack(_NVME_IDENTIFY, namespace, ctypes.addressof(data), len(data))
    if fcntl.ioctl(fd, _NVME_IOCTL_ADMIN_CMD, bytearray(command)):
        raise OSError(errno.EIO, "Identify Namespace has failed")
    return data.raw
