"""The md ioctls that the kernel honours for arrays with external metadata.

They are used where sysfs falls short. SET_DISK_FAULTY needs no md lock, so it works while another
thread drains I/O under that lock. See include/uapi/linux/raid/md_u.h, md_p.h and md_ioctl in md.c.

These ioctls are avoided on purpose:
* HOT_ADD_DISK uses data offset 0 and rebuilds over the superblock.
* ADD_NEW_DISK before the start, and SET_ARRAY_INFO with a number of disks, reset sysfs settings.
* RUN_ARRAY starts the array unfrozen, HOT_REMOVE_DISK unblocks writes, SET_BITMAP_FILE is unneeded.
"""

import errno
import struct
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from mdcluster.md.driver import ArrayBusyError, DriverError
from mdcluster.md.kernel import _helper, _syscalls

MD_MAJOR: Final = 9


def _io(number: int) -> int:
    return MD_MAJOR << 8 | number


def _ior(number: int, size: int) -> int:
    return 2 << 30 | size << 16 | MD_MAJOR << 8 | number


_VERSION: Final = struct.Struct("=3i")
_ARRAY_INFO: Final = struct.Struct("=18i")
_DISK_INFO: Final = struct.Struct("=5i")

RAID_VERSION: Final = _ior(0x10, _VERSION.size)
GET_ARRAY_INFO: Final = _ior(0x11, _ARRAY_INFO.size)
GET_DISK_INFO: Final = _ior(0x12, _DISK_INFO.size)
SET_ARRAY_INFO: Final = 1 << 30 | _ARRAY_INFO.size << 16 | _io(0x23)
SET_DISK_FAULTY: Final = _io(0x29)
STOP_ARRAY: Final = _io(0x32)
STOP_ARRAY_RO: Final = _io(0x33)
RESTART_ARRAY_RW: Final = _io(0x34)

_NAMES: Final = {
    RAID_VERSION: "RAID_VERSION",
    GET_ARRAY_INFO: "GET_ARRAY_INFO",
    GET_DISK_INFO: "GET_DISK_INFO",
    SET_ARRAY_INFO: "SET_ARRAY_INFO",
    SET_DISK_FAULTY: "SET_DISK_FAULTY",
    STOP_ARRAY: "STOP_ARRAY",
    STOP_ARRAY_RO: "STOP_ARRAY_RO",
    RESTART_ARRAY_RW: "RESTART_ARRAY_RW",
}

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


class MdDevice:
    """A read-only descriptor of an md device. While it is open, no other program can stop md."""

    def __init__(self, path: str) -> None:
        self.path = path
        try:
            self._handle = _helper.call(_syscalls.open_device, path)
        except OSError as error:
            raise DriverError(f"{path} cannot be opened: {error.strerror}") from None

    def close(self) -> None:
        with suppress(OSError):  # The helper process has been stopped.
            _helper.call(_syscalls.close_device, self._handle)

    def drop_page_cache(self) -> None:
        """Drop the clean pages, and start the writeback of dirty pages. This may raise OSError."""
        _helper.call(_syscalls.drop_page_cache, self._handle)

    def __enter__(self) -> "MdDevice":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def version(self) -> tuple[int, int, int]:
        major, minor, patch = _VERSION.unpack(self._call(RAID_VERSION, bytes(_VERSION.size)))
        return major, minor, patch

    def array_info(self) -> ArrayInfo:
        words = _ARRAY_INFO.unpack(self._call(GET_ARRAY_INFO, bytes(_ARRAY_INFO.size)))
        level, size, nr, disks, minor = words[4], words[5], words[6], words[7], words[8]
        return ArrayInfo(level, size, nr, disks, minor, *words[12:16], *words[16:18])

    def disk_info(self, number: int) -> DiskInfo:
        given = _DISK_INFO.pack(number, 0, 0, 0, 0)
        number, major, minor, role, state = _DISK_INFO.unpack(self._call(GET_DISK_INFO, given))
        return DiskInfo(number, (major, minor), role, state)

    def set_version(self, major: int, minor: int) -> None:
        """Set the superblock version of an unconfigured array. md still writes no superblocks."""
        words = [major, minor, *[0] * 16]
        words[9] = 1  # mdu_array_info_t.not_persistent
        self._call(SET_ARRAY_INFO, _ARRAY_INFO.pack(*words))

    def set_disk_faulty(self, device: tuple[int, int]) -> None:
        """Fail a member. Raise ArrayBusyError if md keeps it because it has the last copy."""
        self._call(SET_DISK_FAULTY, _encode_device_number(device))

    def stop(self) -> None:
        """Stop the array. Raise ArrayBusyError if it is open through another descriptor."""
        self._call(STOP_ARRAY, 0)

    def _call(self, request: int, argument: bytes | int) -> bytes:
        try:
            return _helper.call(_syscalls.ioctl, self._handle, request, argument)
        except OSError as error:
            what = f"{self.path}: {_NAMES[request]}: {error.strerror}"
            if error.errno == errno.EBUSY:
                raise ArrayBusyError(f"{what}; it is in use") from None
            raise DriverError(what) from None


def _encode_device_number(device: tuple[int, int]) -> int:
    """Encode a device number as new_encode_dev of include/linux/kdev_t.h does."""
    major, minor = device
    return minor & 0xFF | major << 8 | (minor & ~0xFF) << 12
