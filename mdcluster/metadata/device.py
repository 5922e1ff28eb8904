"""Metadata reads and writes on a member, which is a block device or an image file.

Reads bypass the page cache where the device allows it, because another host may have written
since the last read. Writes are aligned and are durable when they return (O_DSYNC). Each write
first passes a check that the caller supplies, normally the write gate.
"""

import errno
import hashlib
import os
import stat
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Self
from uuid import uuid4

from mdcluster.host import disk_io, helper, syscalls
from mdcluster.metadata import errors
from mdcluster.metadata.own_writes import write_in_flight
from mdcluster.metadata.superblock import BLOCK

READ_BYTES_MAX: Final = 16 * 1024 * 1024
READ_ATTEMPTS: Final = 5
REREAD_PAUSE_S: Final = 0.001
"""The first pause before rereading metadata that changed. It doubles, to outlast a commit."""

type Extent = tuple[int, int]
"""An offset and a length, in bytes."""

_OPEN_FLAGS: Final = os.O_CLOEXEC | os.O_NONBLOCK  # Without O_NONBLOCK, opening a FIFO would hang.
_NO_DIRECT_IO_ERRNOS: Final = (errno.EINVAL, errno.EOPNOTSUPP)
WRITE_REJECTED_ERRNOS: Final = (
    errno.EREMOTEIO,
    errno.ENODATA,
    errno.ENOSPC,
    errno.EILSEQ,
    errno.EPERM,
)
"""Errors that blame the disk, not the path to it: those that Linux's `blk_path_error` excludes, and
EPERM from a read-only device. A reservation conflict is omitted, since it concerns the host."""


def open_direct(path: str, flags: int) -> tuple[int, bool]:
    """Open with O_DIRECT if supported (not on tmpfs). Return the fd and whether it is direct."""
    flags |= _OPEN_FLAGS
    try:
        return disk_io.open_disk(path, flags | os.O_DIRECT), True
    except OSError as exc:
        if exc.errno not in _NO_DIRECT_IO_ERRNOS:
            raise
    return disk_io.open_disk(path, flags), False


def open_without_udev(path: str, flags: int) -> tuple[int, bool]:
    """Like `open_direct`, but reach a block device by a temporary device file that udev ignores.

    When a watched device file is closed after writing, udev probes the device and runs all rules.
    """
    with suppress(OSError):  # mknod needs root. The fallback below reports other problems.
        found = os.stat(path)
        if stat.S_ISBLK(found.st_mode):
            node = f"/dev/.mdcluster-{uuid4().hex}"
            os.mknod(node, stat.S_IFBLK | 0o600, found.st_rdev)
            try:
                return open_direct(node, flags)
            finally:
                os.unlink(node)
    return open_direct(path, flags)


def _device_error(location: errors.DeviceLocation, action: str, exc: OSError) -> errors.DeviceError:
    advice = {
        errno.ENOENT: "check the path",
        errno.EACCES: "run as root or as the owner of the device",
        errno.EPERM: "run as root or as the owner of the device",
        errno.EIO: "the device or its path is failing; see the kernel log",
    }.get(exc.errno or 0, "")
    if (action, exc.errno) == ("write", errno.EPERM):  # A read-only device fails writes with EPERM.
        advice = "it is write-protected on this host (blockdev --getro)"
    rejected = exc.errno == errno.EROFS or (
        action == "write" and exc.errno in WRITE_REJECTED_ERRNOS
    )
    kind = errors.WriteRejectedError if rejected else errors.DeviceError
    return kind(location, f"cannot {action}: {exc.strerror or exc}", advice)


def _open_error(path: str, exc: OSError | ValueError) -> errors.DeviceError:
    """A null byte in the path raises `ValueError`."""
    cause = exc if isinstance(exc, OSError) else OSError(errno.EINVAL, str(exc))
    return _device_error(errors.DeviceLocation(path), "open it", cause)


class _Device:
    def __init__(self, path: str) -> None:
        self.path, self._fd, self.uses_direct_io = path, -1, True
        self.size_bytes = self.block_bytes = 0  # A file has blocks of 512 bytes.

    def _open(self, flags: int, *, bypass_udev: bool = False) -> syscalls.DiskFacts:
        try:
            self._fd, self.uses_direct_io = (open_without_udev if bypass_udev else open_direct)(
                self.path, flags
            )
        except (OSError, ValueError) as exc:
            raise _open_error(self.path, exc) from exc
        try:
            return syscalls.describe_disk(self._fd)
        except OSError as exc:
            self.close()
            location = errors.DeviceLocation(self.path)
            raise _device_error(location, "determine its size", exc) from exc

    def close(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            disk_io.close(fd)

    def _require_size(self, end_bytes: int, location: errors.DeviceLocation) -> None:
        if end_bytes > self.size_bytes:
            what = f"device ends at byte {self.size_bytes}"
            raise errors.TooSmallError(location, what, f"{end_bytes} bytes are needed")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class DeviceReader(_Device):
    """A member device, opened for metadata reads.

    `expected` lists the reads that the caller will probably make, in their order. The helper
    process then makes them all in one call. From the first read that differs, the rest are dropped.
    """

    def __init__(self, path: str, expected: Sequence[Extent] = ()) -> None:
        super().__init__(path)
        self._read_hash: hashlib._Hash | None = None
        self._read_ahead: deque[tuple[Extent, bytes | int]] = deque()
        facts = self._read_expected(expected) if expected and helper.is_used() else None
        self._is_open_due = facts is not None
        self._identity, self.size_bytes, self.block_bytes = facts or self._open(os.O_RDONLY)

    def _read_expected(self, expected: Sequence[Extent]) -> syscalls.DiskFacts | None:
        """Return None if the device takes no direct I/O."""
        flags = os.O_RDONLY | os.O_DIRECT | _OPEN_FLAGS
        try:
            facts, results = disk_io.read_disk(self.path, flags, expected)
        except (OSError, ValueError) as exc:
            if isinstance(exc, OSError) and exc.errno in _NO_DIRECT_IO_ERRNOS:
                return None
            raise _open_error(self.path, exc) from exc
        self._read_ahead.extend(zip(expected, results, strict=False))
        return facts

    def _open_if_due(self) -> None:
        if self._is_open_due:
            if self._open(os.O_RDONLY)[0] != self._identity:
                self.close()
                raise errors.DeviceError(
                    errors.DeviceLocation(self.path), "another device has its name now", "try again"
                )
            self._is_open_due = False

    def read(self, offset_bytes: int, length_bytes: int) -> bytes:
        """Return exactly the requested bytes, read from the device and not from the page cache.

        Raise `TooSmallError` beyond the end of the device, `DeviceError` if the read fails, and
        `ValueError` for more than `READ_BYTES_MAX` bytes.
        """
        location = errors.DeviceLocation(self.path, offset_bytes)
        if offset_bytes < 0 or not 0 <= length_bytes <= READ_BYTES_MAX:
            raise ValueError(f"cannot read {length_bytes} bytes at {offset_bytes}")
        self._require_size(offset_bytes + length_bytes, location)
        lo = offset_bytes // BLOCK * BLOCK
        hi = -(-(offset_bytes + length_bytes) // BLOCK) * BLOCK
        raw = self._read_aligned(lo, hi - lo, location)
        piece = raw[offset_bytes - lo : offset_bytes - lo + length_bytes]
        if len(piece) < length_bytes:
            raise errors.DeviceError(
                location, f"read {len(piece)} of {length_bytes} bytes", "it has shrunk"
            )
        if self._read_hash is not None:
            self._read_hash.update(piece)
        return piece

    def read_stable[T](self, read: Callable[[], T]) -> T:
        """Repeat `read` until two runs read the same bytes, or raise `UnstableReadError`."""
        result, unstable = self.try_read_stable(read)
        if unstable is not None:
            raise unstable
        return result

    def try_read_stable[T](
        self, read: Callable[[], T]
    ) -> tuple[T, errors.UnstableReadError | None]:
        """Repeat `read` until two consecutive runs read equal bytes, to exclude a concurrent write.

        Return the last result, together with an error if no two of `READ_ATTEMPTS` runs agreed.
        The pause between runs grows, so that a writer can finish. Calls must not be nested.
        """
        result, last = self._read_and_hash(read)
        for attempt in range(1, READ_ATTEMPTS):
            again, now = self._read_and_hash(read)
            if now == last:
                return again, None
            result, last = again, now
            time.sleep(REREAD_PAUSE_S * 2**attempt)
        unstable = errors.UnstableReadError(
            errors.DeviceLocation(self.path),
            f"the metadata changed during each of {READ_ATTEMPTS} reads",
            "the array is being updated continuously; the output may mix different commits",
        )
        return result, unstable

    def _read_and_hash[T](self, read: Callable[[], T]) -> tuple[T, bytes]:
        self._read_hash = hashlib.sha256()
        try:
            return read(), self._read_hash.digest()
        finally:
            self._read_hash = None

    def _read_aligned(
        self, offset_bytes: int, length_bytes: int, location: errors.DeviceLocation
    ) -> bytes:
        if not length_bytes:
            return b""
        if self._read_ahead and self._read_ahead[0][0] == (offset_bytes, length_bytes):
            if isinstance(result := self._read_ahead.popleft()[1], int):
                raise _device_error(location, "read", OSError(result, os.strerror(result)))
            return result
        self._read_ahead.clear()
        self._open_if_due()
        found = b""
        try:
            if not self.uses_direct_io:
                os.posix_fadvise(self._fd, offset_bytes, length_bytes, os.POSIX_FADV_DONTNEED)
            while len(found) < length_bytes:
                part = disk_io.pread(self._fd, length_bytes - len(found), offset_bytes + len(found))
                found += part
                if len(part) % BLOCK or not part:  # A short read means the end of an image file.
                    break
        except OSError as exc:
            raise _device_error(location, "read", exc) from exc
        return found


class DeviceWriter(_Device):
    """A member device, opened for metadata writes.

    `check_write_allowed` runs right before each system call that writes, and raises to prevent it,
    for example when the write gate is closed. `bypass_udev` keeps udev from probing the device
    after the close, and suits writes that do not change how udev identifies the device.
    """

    def __init__(
        self, path: str, check_write_allowed: Callable[[], None], *, bypass_udev: bool = False
    ) -> None:
        super().__init__(path)
        facts = self._open(os.O_RDWR | os.O_DSYNC, bypass_udev=bypass_udev)
        _, self.size_bytes, self.block_bytes = facts
        self._check_write_allowed = check_write_allowed

    def write(self, offset_bytes: int, data: bytes) -> None:
        """Durably write whole 4 KiB blocks at a multiple of 4 KiB, or raise `ValueError`.

        Raise `TooSmallError` beyond the end (an image file never grows), and `DeviceError` if the
        write fails. `check_write_allowed` may raise too. A write can need several system calls,
        so an exception can leave the data partly written.
        """
        self._write(offset_bytes, data, BLOCK)

    def write_sectors(self, offset_bytes: int, data: bytes) -> None:
        """Like `write`, but aligned only to the device's logical blocks.

        This is for the data area, where another host may be writing to the rest of a 4 KiB block.
        """
        self._write(offset_bytes, data, 512)

    def _write(self, offset_bytes: int, data: bytes, unit_bytes: int) -> None:
        if offset_bytes < 0 or offset_bytes % unit_bytes or len(data) % unit_bytes or not data:
            raise ValueError(f"write of {len(data)} bytes at {offset_bytes} is not aligned")
        location = errors.DeviceLocation(self.path, offset_bytes)
        self._require_size(offset_bytes + len(data), location)
        with write_in_flight():
            self._write_all(memoryview(data), offset_bytes, location, unit_bytes)

    def _write_all(
        self, view: memoryview, offset_bytes: int, location: errors.DeviceLocation, unit_bytes: int
    ) -> None:
        done = 0
        while done < len(view):
            self._check_write_allowed()
            try:
                step = disk_io.pwrite_unaligned(self._fd, view[done:], offset_bytes + done)
            except OSError as exc:
                raise _device_error(location.offset_by(done), "write", exc) from exc
            if step % unit_bytes or not step:
                raise errors.DeviceError(
                    location.offset_by(done),
                    f"wrote only {step} bytes",
                    "the block there may be torn",
                )
            done += step
