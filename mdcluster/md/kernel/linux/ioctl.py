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
from typing import Final

from mdcluster.host import helper, syscalls
from mdcluster.md.results import ArrayBusyError, DriverError

MD_MAJOR: Final = 9
_ARRAY_INFO: Final = struct.Struct("=18i")
SET_ARRAY_INFO: Final = 1 << 30 | _ARRAY_INFO.size << 16 | MD_MAJOR << 8 | 0x23
SET_DISK_FAULTY: Final = MD_MAJOR << 8 | 0x29
_IOCTL_NAMES: Final = {SET_ARRAY_INFO: "SET_ARRAY_INFO", SET_DISK_FAULTY: "SET_DISK_FAULTY"}


class MdDevice:
    """A read-only descriptor of an md device. While it is open, others cannot stop the array."""

    def __init__(self, path: str) -> None:
        self.path = path
        try:
            self._handle = helper.call(syscalls.open_device, path)
        except OSError as error:
            raise DriverError(f"{path} cannot be opened: {error.strerror}") from None

    def close(self) -> None:
        with suppress(OSError):  # The helper process has been stopped.
            helper.call(syscalls.close_device, self._handle)

    def drop_page_cache(self) -> None:
        """Drop the clean pages, and start the writeback of dirty pages. This may raise OSError."""
        helper.call(syscalls.drop_page_cache, self._handle)

    def __enter__(self) -> MdDevice:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def set_version(self, major: int, minor: int) -> None:
        """Set the superblock version of an unconfigured array. md still writes no superblocks."""
        words = [major, minor, *[0] * 16]
        words[9] = 1  # mdu_array_info_t.not_persistent
        self._call(SET_ARRAY_INFO, _ARRAY_INFO.pack(*words))

    def set_disk_faulty(self, device: tuple[int, int]) -> None:
        """Fail a member. Raise ArrayBusyError if md keeps it because it has the last copy."""
        self._call(SET_DISK_FAULTY, _encode_device_number(device))

    def _call(self, request: int, argument: bytes | int) -> bytes:
        try:
            return helper.call(syscalls.ioctl, self._handle, request, argument)
        except OSError as error:
            what = f"{self.path}: {_IOCTL_NAMES.get(request, hex(request))}: {error.strerror}"
            if error.errno == errno.EBUSY:
                raise ArrayBusyError(f"{what}; it is in use") from None
            raise DriverError(what) from None


def _encode_device_number(device: tuple[int, int]) -> int:
    """Encode a device number as new_encode_dev of include/linux/kdev_t.h does."""
    major, minor = device
    return minor & 0xFF | major << 8 | (minor & ~0xFF) << 12
