"""The md ioctls that `MdDevice` offered, but that mdcluster does not use."""

import struct
from dataclasses import dataclass
from typing import Final

from mdcluster.md.kernel.linux.ioctl import _ARRAY_INFO, _IOCTL_NAMES, MD_MAJOR, MdDevice

_VERSION: Final = struct.Struct("=3i")
_DISK_INFO: Final = struct.Struct("=5i")


def _request(name: str, number: int, read_bytes: int = 0) -> int:
    request = (2 << 30 | read_bytes << 16 if read_bytes else 0) | MD_MAJOR << 8 | number
    _IOCTL_NAMES[request] = name
    return request


RAID_VERSION: Final = _request("RAID_VERSION", 0x10, _VERSION.size)
GET_ARRAY_INFO: Final = _request("GET_ARRAY_INFO", 0x11, _ARRAY_INFO.size)
GET_DISK_INFO: Final = _request("GET_DISK_INFO", 0x12, _DISK_INFO.size)
STOP_ARRAY: Final = _request("STOP_ARRAY", 0x32)
STOP_ARRAY_RO: Final = _request("STOP_ARRAY_RO", 0x33)
RESTART_ARRAY_RW: Final = _request("RESTART_ARRAY_RW", 0x34)

# The bits of mdu_disk_info_t.state, from md_p.h.
DISK_FAULTY: Final = 0
DISK_ACTIVE: Final = 1
DISK_SYNC: Final = 2
DISK_REMOVED: Final = 3


@dataclass(frozen=True, slots=True)
class ArrayInfo:
    """The kernel's mdu_array_info_t. `size_kib` is per member, and -1 if it exceeds 31 bits."""

    level: int
    size_kib: int
    nr_disks: int
    raid_disks: int
    md_minor: int
    active_disks: int
    working_disks: int
    failed_disks: int
    spare_disks: int
    layout: int
    chunk_bytes: int


@dataclass(frozen=True, slots=True)
class DiskInfo:
    """The kernel's mdu_disk_info_t. `role` is -1 for none, and `device` (0, 0) for no such disk."""

    number: int
    device: tuple[int, int]
    role: int
    state: int

    def has(self, bit: int) -> bool:
        return bool(self.state >> bit & 1)


def version(self: MdDevice) -> tuple[int, int, int]:
    major, minor, patch = _VERSION.unpack(self._call(RAID_VERSION, bytes(_VERSION.size)))
    return major, minor, patch


def array_info(self: MdDevice) -> ArrayInfo:
    words = _ARRAY_INFO.unpack(self._call(GET_ARRAY_INFO, bytes(_ARRAY_INFO.size)))
    level, size, nr, disks, minor = words[4], words[5], words[6], words[7], words[8]
    return ArrayInfo(level, size, nr, disks, minor, *words[12:16], *words[16:18])


def disk_info(self: MdDevice, number: int) -> DiskInfo:
    given = _DISK_INFO.pack(number, 0, 0, 0, 0)
    number, major, minor, role, state = _DISK_INFO.unpack(self._call(GET_DISK_INFO, given))
    return DiskInfo(number, (major, minor), role, state)


def stop(self: MdDevice) -> None:
    """Stop the array. Raise ArrayBusyError if it is open through another descriptor."""
    self._call(STOP_ARRAY, 0)


for _method in (version, array_info, disk_info, stop):
    setattr(MdDevice, _method.__name__, _method)
