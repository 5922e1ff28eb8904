"""The test's blocks on a LUN, and all writes to a device. Calls block."""

import errno
import mmap
import os
import time
from collections.abc import Iterable
from typing import Final

from mdcluster.control.storage_test import AREA_MIB, StorageTestError
from mdcluster.host import linux_calls
from mdcluster.metadata.device import open_without_udev
from mdcluster.metadata.superblock import BLOCK

MAGIC: Final = b"mdcadm --test-storage "
AREA_BLOCKS: Final = (AREA_MIB << 20) // BLOCK
# Block 0 has the mark. The scratch array's metadata follows, then its data, then a block per node.
ARRAY_BLOCKS: Final = range(2560, 3840)
SLOT_BLOCKS: Final = range(ARRAY_BLOCKS.stop, AREA_BLOCKS)
ZEROES: Final = bytes(BLOCK)


def stamp_prefix(run: str) -> bytes:
    return MAGIC + run.encode()


def stamp(run: str, *words: object) -> bytes:
    """Return a block that names its test. It is text, so that it never resembles a signature."""
    line = stamp_prefix(run) + f" {' '.join(map(str, words))}\n".encode()
    return (line * (BLOCK // len(line) + 1))[:BLOCK]


def lun_mark(run: str, lun: int) -> bytes:
    return stamp(run, "lun", lun)


class MarkMissingError(StorageTestError):
    def __init__(self, path: str) -> None:
        super().__init__(
            f"{path} does not show the test's mark: it leads to another disk, has a cache of its "
            "own, or was just put to use"
        )


class MarkedDisk:
    """An open device whose first block was `mark`. Failed I/O raises OSError."""

    def __init__(self, path: str, mark: bytes) -> None:
        self.path, self._mark = path, mark
        # udev must not rescan a disk that a reservation locks, or Linux forgets its write cache.
        self._fd, _ = open_without_udev(path, os.O_RDWR)
        try:
            if self.read(0) != mark:
                raise MarkMissingError(path)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        os.close(self._fd)

    def read(self, block: int, count: int = 1) -> bytes:
        with mmap.mmap(-1, count * BLOCK) as buffer:
            return buffer[: os.preadv(self._fd, [buffer], block * BLOCK)]

    def check_mark(self) -> None:
        """Also check the second block, because md leaves the first one of a new member alone."""
        if self.read(0, 2) != self._mark + ZEROES:
            raise MarkMissingError(self.path)

    def set_mark(self, mark: bytes) -> None:
        self.write(0, mark)
        self._mark = mark

    def write(self, block: int, data: bytes, *, fua: bool = True) -> float:
        """Write if the mark is still there. Return the seconds that the write itself took."""
        self.check_mark()
        began_s = time.monotonic()
        self._write(block, data, linux_calls.RWF_DSYNC if fua else 0)
        return time.monotonic() - began_s

    def write_despite_reservation(self, block: int, data: bytes) -> None:
        """Like `write`, but rely on the last check if a reservation now hides the mark."""
        try:
            self.check_mark()
        except OSError as error:
            if error.errno != errno.EBADE:
                raise
        self._write(block, data, linux_calls.RWF_DSYNC)

    def flush(self) -> None:
        os.fdatasync(self._fd)

    def erase(self, blocks: Iterable[int]) -> None:
        """Zero the blocks, and the mark last, so that an interrupted call can be repeated."""
        for block in blocks:
            self.write(block, ZEROES, fua=False)
        self.flush()
        self.write(0, ZEROES)

    def _write(self, block: int, data: bytes, flags: int) -> None:
        assert 0 <= block < AREA_BLOCKS and len(data) == BLOCK
        with mmap.mmap(-1, BLOCK) as buffer:
            buffer[:] = data
            if linux_calls.pwrite_with_flags(self._fd, buffer, block * BLOCK, flags) != BLOCK:
                raise OSError(errno.EIO, "short write")


class MarkedArray(MarkedDisk):
    """The scratch array on the kernel driver."""

    def check_mark(self) -> None:
        """An open array cannot be exchanged, and a read would meet each fault before the write."""
