"""Reading and writing members: the only I/O of this package.

A member is a block device or an image file. Reads never open for writing and go past the page
cache where the device allows it (another host may have written since). Writes are aligned,
durable when they return (O_DSYNC), and each one is let through by a check of the caller: the
write gate.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import mmap
import os
import stat
import struct
import sys
import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Final, Self, TypeVar

from mdcluster.metadata.errors import (
    DeviceError,
    TooSmallError,
    UnsteadyError,
    Where,
    WriteRejectedError,
)
from mdcluster.metadata.superblock import BLOCK

BLKGETSIZE64: Final = 0x80081272  # linux/fs.h, _IOR(0x12, 114, size_t)
BLKSSZGET: Final = 0x1268  # linux/fs.h, _IO(0x12, 104)
READ_BYTES_MAX: Final = 16 * 1024 * 1024
READ_ATTEMPTS: Final = 5
READ_PAUSE_S: Final = 0.001
"""Doubled after each attempt: a commit on a member takes a few milliseconds."""

KEPT_BUFFER_BYTES: Final = 64 * 1024

T = TypeVar("T")
_per_thread = threading.local()

_DIRECT_REFUSED: Final = (errno.EINVAL, errno.EOPNOTSUPP)
REJECTED: Final = (errno.EREMOTEIO, errno.ENODATA, errno.ENOSPC, errno.EILSEQ, errno.EPERM)
"""Errors that pass an error gate (`blk_path_error`), and EPERM from a read-only device. A
reservation conflict is left out: it says more about this host than about the device."""


def _open(path: str, flags: int) -> tuple[int, bool]:
    """Descriptor, and whether it is O_DIRECT: first with it, then without (tmpfs has none)."""
    flags |= os.O_CLOEXEC | os.O_NONBLOCK  # a FIFO named by mistake must not hang us
    try:
        return os.open(path, flags | os.O_DIRECT), True
    except OSError as exc:
        if exc.errno not in _DIRECT_REFUSED:
            raise
    return os.open(path, flags), False


def _aligned(length_bytes: int) -> memoryview:
    """A buffer for O_DIRECT, valid until this thread asks for the next. A small one is reused:
    mapping it costs more than the I/O."""
    if length_bytes > KEPT_BUFFER_BYTES:
        return memoryview(mmap.mmap(-1, length_bytes))
    if not hasattr(_per_thread, "buffer"):
        _per_thread.buffer = mmap.mmap(-1, KEPT_BUFFER_BYTES, mmap.MAP_PRIVATE)  # not with a fork
    return memoryview(_per_thread.buffer)[:length_bytes]


def _size_bytes(fd: int) -> int:
    """Size of a block device or regular file; OSError(EINVAL) for anything else."""
    mode = os.fstat(fd).st_mode
    if stat.S_ISBLK(mode):
        (size,) = struct.unpack("=Q", fcntl.ioctl(fd, BLKGETSIZE64, bytes(8)))
        return int(size)
    if stat.S_ISREG(mode):
        return os.lseek(fd, 0, os.SEEK_END)
    raise OSError(errno.EINVAL, "neither a block device nor a regular file")


def _refused(where: Where, action: str, exc: OSError) -> DeviceError:
    advice = {
        errno.ENOENT: "check the path",
        errno.EACCES: "run as root or as the owner of the device",
        errno.EPERM: "run as root or as the owner of the device",
        errno.EIO: "the device or its path is failing; see the kernel log",
    }.get(exc.errno or 0, "")
    if (action, exc.errno) == ("write", errno.EPERM):  # the kernel's word for read-only, once open
        advice = "it is write-protected on this host (blockdev --getro)"
    rejected = exc.errno == errno.EROFS or (action == "write" and exc.errno in REJECTED)
    kind = WriteRejectedError if rejected else DeviceError
    return kind(where, f"cannot {action}: {exc.strerror or exc}", advice)


class _Device:
    """An open member, its size and how to close it."""

    def __init__(self, path: str, flags: int) -> None:
        """Open `path`. Raises DeviceError."""
        self.path = path
        try:
            self._fd, self.direct = _open(path, flags)
        except (OSError, ValueError) as exc:  # ValueError: a null byte in the path
            cause = exc if isinstance(exc, OSError) else OSError(errno.EINVAL, str(exc))
            raise _refused(Where(path), "open it", cause) from exc
        try:
            self.size_bytes = _size_bytes(self._fd)
        except OSError as exc:
            self.close()
            raise _refused(Where(path), "determine its size", exc) from exc

    def close(self) -> None:
        """Close it; more than once does no harm."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


class DeviceReader(_Device):
    """A member open for reading only."""

    def __init__(self, path: str) -> None:
        super().__init__(path, os.O_RDONLY)
        self._seen: hashlib._Hash | None = None

    @property
    def block_bytes(self) -> int:
        """Its logical block size; 512 for a file. Raises DeviceError."""
        if not stat.S_ISBLK(os.fstat(self._fd).st_mode):
            return 512
        try:
            return int.from_bytes(fcntl.ioctl(self._fd, BLKSSZGET, bytes(4)), sys.byteorder)
        except OSError as exc:
            raise _refused(Where(self.path), "determine its block size", exc) from exc

    def read(self, offset_bytes: int, length_bytes: int) -> bytes:
        """Exactly these bytes as they are on the device now.

        Raises TooSmallError beyond the end and DeviceError if the system refuses; ValueError for
        more than READ_BYTES_MAX at once.
        """
        where = Where(self.path, offset_bytes)
        if offset_bytes < 0 or not 0 <= length_bytes <= READ_BYTES_MAX:
            raise ValueError(f"cannot read {length_bytes} bytes at {offset_bytes}")
        if offset_bytes + length_bytes > self.size_bytes:
            raise TooSmallError(
                where,
                f"device ends at byte {self.size_bytes}",
                f"{offset_bytes + length_bytes} bytes are needed",
            )
        lo = offset_bytes // BLOCK * BLOCK
        hi = -(-(offset_bytes + length_bytes) // BLOCK) * BLOCK
        raw = self._read_aligned(lo, hi - lo, where)
        piece = raw[offset_bytes - lo : offset_bytes - lo + length_bytes]
        if len(piece) < length_bytes:
            raise DeviceError(where, f"read {len(piece)} of {length_bytes} bytes", "it has shrunk")
        if self._seen is not None:
            self._seen.update(piece)
        return piece

    def read_steady(self, read: Callable[[], T]) -> T:
        """What `steadily` gives: no half of somebody's write. Raises its UnsteadyError."""
        given, unsteady = self.steadily(read)
        if unsteady is not None:
            raise unsteady
        return given

    def steadily(self, read: Callable[[], T]) -> tuple[T, UnsteadyError | None]:
        """What `read` gives once two runs of it in a row have read the same bytes.

        With an error if no two of READ_ATTEMPTS runs did; what it gave last comes along. Between
        runs it waits, longer each time, so that one who writes may finish. Not for nesting.
        """
        given, last = self._hashed(read)
        for attempt in range(1, READ_ATTEMPTS):
            again, now = self._hashed(read)
            if now == last:
                return again, None
            given, last = again, now
            time.sleep(READ_PAUSE_S * 2**attempt)
        unsteady = UnsteadyError(
            Where(self.path),
            f"the metadata changed during each of {READ_ATTEMPTS} reads",
            "the array is being updated continuously; the output may mix different commits",
        )
        return given, unsteady

    def _hashed(self, read: Callable[[], T]) -> tuple[T, bytes]:
        self._seen = hashlib.sha256()
        try:
            return read(), self._seen.digest()
        finally:
            self._seen = None

    def _read_aligned(self, offset_bytes: int, length_bytes: int, where: Where) -> bytes:
        if not length_bytes:
            return b""
        parts = bytearray()
        with _aligned(length_bytes) as buffer:
            try:
                if not self.direct:
                    os.posix_fadvise(self._fd, offset_bytes, length_bytes, os.POSIX_FADV_DONTNEED)
                while len(parts) < length_bytes:
                    done = os.preadv(self._fd, [buffer], offset_bytes + len(parts))
                    parts += buffer[:done]
                    if done % BLOCK or not done:  # the end of a file
                        break
            except OSError as exc:
                raise _refused(where, "read", exc) from exc
        return bytes(parts)


class DeviceWriter(_Device):
    """A member open for metadata writes, each through the caller's check.

    `check` is called right before each system call that writes; it raises when the write may not
    happen (the gate is shut, the lease ran out), and then nothing is written.
    """

    def __init__(self, path: str, check: Callable[[], None]) -> None:
        super().__init__(path, os.O_RDWR | os.O_DSYNC)
        self._check = check

    def write(self, offset_bytes: int, data: bytes) -> None:
        """Write whole blocks of 4 KiB at a multiple of 4 KiB; durable on return.

        Raises whatever the check raises, TooSmallError beyond the end (a write never lengthens
        an image file), DeviceError, ValueError if not aligned. After an error between the calls
        of a long write, what was written of it stays: readers see a torn block.
        """
        self._write(offset_bytes, data, BLOCK)

    def write_sectors(self, offset_bytes: int, data: bytes) -> None:
        """As `write`, in the device's own logical blocks: in the data area, the rest of a 4 KiB
        block may belong to another host."""
        self._write(offset_bytes, data, 512)

    def _write(self, offset_bytes: int, data: bytes, unit_bytes: int) -> None:
        if offset_bytes < 0 or offset_bytes % unit_bytes or len(data) % unit_bytes or not data:
            raise ValueError(f"write of {len(data)} bytes at {offset_bytes} is not aligned")
        where = Where(self.path, offset_bytes)
        if offset_bytes + len(data) > self.size_bytes:
            raise TooSmallError(
                where,
                f"device ends at byte {self.size_bytes}",
                f"{offset_bytes + len(data)} bytes are needed",
            )
        with mmap.mmap(-1, len(data)) as buffer:
            buffer[:] = data
            with memoryview(buffer) as view:
                self._write_all(view, offset_bytes, where, unit_bytes)

    def _write_all(
        self, view: memoryview, offset_bytes: int, where: Where, unit_bytes: int
    ) -> None:
        done = 0
        while done < len(view):
            self._check()
            try:
                with view[done:] as rest:
                    step = os.pwrite(self._fd, rest, offset_bytes + done)
            except OSError as exc:
                raise _refused(where.plus(done), "write", exc) from exc
            if step % unit_bytes or not step:
                raise DeviceError(
                    where.plus(done), f"wrote only {step} bytes", "the block there may be torn"
                )
            done += step
