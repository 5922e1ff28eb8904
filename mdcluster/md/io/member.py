"""Reads, writes and flushes of one open member, run in I/O threads with a deadline.

Members are opened with O_DIRECT where possible, because writes from other hosts bypass this host's
page cache. Like md, this module locks block devices with O_EXCL against mount, mkfs and mdadm.

An access that misses its deadline (see `mdcluster.md.io.queue`) counts as failed. A timed-out
write may still reach the disk, so `TimedOutWrites` tracks it until it returns.
"""

import asyncio
import ctypes
import errno
import fcntl
import os
import stat
import struct
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any, Final

from mdcluster.host import disk_io
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.md.io.aio import AioTransfer
from mdcluster.md.io.buffers import aligned_buffer
from mdcluster.md.io.counters import IoCounters
from mdcluster.md.io.faults import Direction, FaultInjector, IoPurpose, PendingIo
from mdcluster.md.io.queue import IoQueue, IoRequest
from mdcluster.md.results import DriverError
from mdcluster.md.thin.survey import MapSurvey, Query, survey_member
from mdcluster.metadata.superblock import SECTOR

ALIGN_MAX_BYTES: Final = 4096
CLOSE_TIMEOUT_S: Final = 1.0
_BLKGETSIZE64: Final = 0x80081272
_PUNCH_HOLE: Final = 0x03  # FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE
_ZERO_BUFFER_BYTES: Final = 1 << 20
_AIO_REQUEST_MAX_BYTES: Final = 64 << 10
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class TimedOutWrites:
    """Per-device counts of the writes that missed their deadline and have not returned yet."""

    def __init__(self) -> None:
        self._counts: Counter[DiskIdentity] = Counter()

    def add(self, identity: DiskIdentity, future: asyncio.Future[Any]) -> None:
        self._counts[identity] += 1

        def returned(_: asyncio.Future[Any]) -> None:
            self._counts[identity] -= 1

        future.add_done_callback(returned)

    def count(self, identity: DiskIdentity) -> int:
        return self._counts[identity]


@dataclass(frozen=True, slots=True)
class IoSettings:
    deadline_ms: int
    timed_out_writes: TimedOutWrites
    faults: FaultInjector | None
    is_only_daemon: Callable[[], bool]  # False if another mdclusterd on this host may lock members
    before_write: Callable[[str, DiskIdentity], None]  # may raise to refuse a write


@dataclass(frozen=True, slots=True)
class _OpenedDevice:
    fd: int
    size_bytes: int
    align_bytes: int
    identity: DiskIdentity
    lock_fd: int = -1


class MemberIo:
    """An open member. Offsets are sectors from its start, and failed I/O raises OSError."""

    def __init__(self, path: str, opened: _OpenedDevice, settings: IoSettings) -> None:
        self.path = path
        self.size_bytes = opened.size_bytes
        self.align_bytes = opened.align_bytes
        self.identity = opened.identity
        self._fd, self._lock_fd = opened.fd, opened.lock_fd
        self._settings = settings
        self.can_punch_holes = True  # becomes False once the device rejects hole punching
        self._closing = False
        self._closed: asyncio.Future[None] | None = None

    @cached_property
    def _queue(self) -> IoQueue:
        """The request queue, created lazily so that the constructor needs no event loop."""
        on_late_write = partial(self._settings.timed_out_writes.add, self.identity)
        deadline_ms = self._settings.deadline_ms
        return IoQueue(
            self.path, deadline_ms, on_late_write, self._close_if_idle, self._check_before_aio_batch
        )

    @property
    def is_gone(self) -> bool:
        """Whether the device was removed from this host. If it returns, it must be reopened."""
        file_system, number = self.identity
        if file_system:
            return not os.fstat(self._fd).st_nlink
        return not os.path.exists(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")

    @property
    def counters(self) -> IoCounters:
        return self._queue.counters

    @classmethod
    async def open(cls, path: str, settings: IoSettings, *, read_only: bool) -> MemberIo:
        """Open a member. Raise DriverError on failure, or if an old write may still reach it."""
        request = IoRequest(_open, path, read_only, settings)
        try:
            opened = await IoQueue(path, settings.deadline_ms).submit(request).future
        except OSError as error:
            if request.late_result is not None:
                request.late_result.add_done_callback(_close_timed_out_open)
                raise DriverError(
                    f"{path}: opening it took longer than {settings.deadline_ms} ms"
                ) from None
            raise DriverError(f"{path}: cannot be opened: {error.strerror or error}") from error
        member = cls(path, opened, settings)
        try:
            member.check_no_timed_out_writes()
        except DriverError:
            await member.close()
            raise
        return member

    async def update_size(self) -> None:
        size_bytes, _ = await self._queue.submit(
            IoRequest(_size_and_identity, self._fd, self.path)
        ).future
        self.size_bytes = max(self.size_bytes, size_bytes)

    async def survey(self, data_offset_sectors: int, query: Query | None) -> MapSurvey:
        def survey() -> MapSurvey:
            if self.identity[0]:
                _check_image_file(self._fd, self.size_bytes, self.path)
            return survey_member(self._fd, data_offset_sectors, query)

        try:
            found: MapSurvey = await self._queue.submit(IoRequest(survey)).future
        except OSError:
            return MapSurvey()  # The copy will show whether the member has failed.
        return found

    def check_no_timed_out_writes(self) -> None:
        if late := self._settings.timed_out_writes.count(self.identity):
            raise DriverError(
                f"{self.path}: timed-out writes ({late}) are still in flight and may yet reach "
                "the disk; wait for them, or restart this host"
            )

    async def read(
        self, offset_sectors: int, into: memoryview, purpose: IoPurpose = IoPurpose.DATA
    ) -> memoryview:
        """Fill and return `into`. Never reuse it after an error, as a late read may change it."""
        await self.start_read(offset_sectors, into, purpose).future
        return into

    def start_read(
        self, offset_sectors: int, into: memoryview, purpose: IoPurpose = IoPurpose.DATA
    ) -> IoRequest:
        request = IoRequest(self._read, offset_sectors, into, purpose)
        if self._may_use_aio(into, purpose):
            request.transfer = AioTransfer(self._fd, False, offset_sectors * SECTOR, into)
        return self._queue.submit(request)

    def _may_use_aio(self, buffer: memoryview, purpose: IoPurpose) -> bool:
        is_small = len(buffer) <= _AIO_REQUEST_MAX_BYTES
        return is_small and purpose is IoPurpose.DATA and self._settings.faults is None

    def _check_before_aio_batch(self, writes: bool) -> None:
        if writes:
            self._check_ownership()
        if self.identity[0]:  # The member is an image file, not a block device.
            _check_image_file(self._fd, self.size_bytes, self.path)

    def _read(self, offset_sectors: int, into: memoryview, purpose: IoPurpose) -> None:
        self._check_before_io(Direction.READ, purpose, offset_sectors, len(into))
        read_all(self._fd, into, offset_sectors * SECTOR, self.path)

    async def write(
        self,
        offset_sectors: int,
        data: memoryview,
        purpose: IoPurpose = IoPurpose.DATA,
        *,
        durable: bool = False,
        check: Callable[[], None] | None = None,
    ) -> None:
        """Write an aligned buffer, which must not change afterwards.

        `check` is the write gate check, and runs right before the system call. A missed deadline
        raises RequestTimeoutError, but the write may still reach the disk.
        """
        await self.start_write(offset_sectors, data, purpose, durable=durable, check=check).future

    def start_write(
        self,
        offset_sectors: int,
        data: memoryview,
        purpose: IoPurpose = IoPurpose.DATA,
        *,
        durable: bool = False,
        check: Callable[[], None] | None = None,
    ) -> IoRequest:
        request = IoRequest(self._write, offset_sectors, data, purpose, durable, check)
        request.is_write, request.is_resync_write = True, purpose is IoPurpose.COPY
        if not durable and check is None and self._may_use_aio(data, purpose):
            request.transfer = AioTransfer(self._fd, True, offset_sectors * SECTOR, data)
        return self._queue.submit(request)

    def _write(
        self,
        offset_sectors: int,
        data: memoryview,
        purpose: IoPurpose,
        durable: bool,
        check: Callable[[], None] | None,
    ) -> None:
        self._check_ownership()
        if check is not None:
            check()
        self._check_before_io(Direction.WRITE, purpose, offset_sectors, len(data))
        write_all(self._fd, data, offset_sectors * SECTOR, durable, self.path)

    def start_punch(self, offset_sectors: int, length_sectors: int) -> IoRequest:
        """Submit a request that zeroes the range, by punching a hole if the device supports it."""
        request = IoRequest(self._punch, offset_sectors, length_sectors * SECTOR)
        request.is_write = True
        return self._queue.submit(request)

    def _punch(self, offset_sectors: int, length_bytes: int) -> None:
        self._check_ownership()
        self._check_before_io(Direction.WRITE, IoPurpose.DATA, offset_sectors, length_bytes)
        offset_bytes = offset_sectors * SECTOR
        error = _punch_hole(self._fd, offset_bytes, length_bytes)
        if error in (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL):
            self.can_punch_holes = False
        if error:  # Write zeros instead, to match other members on which the hole was punched.
            zeroes = aligned_buffer(_ZERO_BUFFER_BYTES)
            for done in range(0, length_bytes, _ZERO_BUFFER_BYTES):
                part = zeroes[: length_bytes - done]
                write_all(self._fd, part, offset_bytes + done, False, self.path)

    async def flush(self, purpose: IoPurpose = IoPurpose.DATA) -> None:

        def flush() -> None:
            self._inject_faults(Direction.FLUSH, purpose, 0, 0)
            os.fdatasync(self._fd)

        await self._queue.submit(IoRequest(flush)).future

    @property
    def writes_in_flight(self) -> int:
        """The number of writes that have not returned, including timed-out writes."""
        return sum(request.is_write for request in self._queue.outstanding)

    async def wait_for_writes(self) -> None:
        """Wait without a deadline until no submitted write can still reach the disk."""
        await self._queue.wait_for_requests(lambda request: request.is_write)

    async def wait_for_resync_writes(self) -> None:
        await self._queue.wait_for_requests(lambda request: request.is_resync_write)

    def shut_down(self) -> None:
        self._queue.shut_down()

    async def close(self) -> None:
        """Refuse new accesses, and close the device once the outstanding accesses have returned."""
        self.shut_down()
        self._closing = True
        lock_fd, self._lock_fd = self._lock_fd, -1
        closes = [_close(lock_fd)] if lock_fd >= 0 else []
        self._close_if_idle()
        closes += [self._closed] if self._closed is not None else []
        if closes:
            await asyncio.wait(closes, timeout=CLOSE_TIMEOUT_S)

    def _inject_faults(
        self, direction: Direction, purpose: IoPurpose, offset: int, length: int
    ) -> None:
        injector = self._settings.faults
        if injector is not None:
            injector.run_rules(PendingIo(self.path, direction, purpose, offset, offset + length))

    def _check_before_io(
        self, direction: Direction, purpose: IoPurpose, offset_sectors: int, length_bytes: int
    ) -> None:
        if self._settings.faults is not None:
            self._inject_faults(direction, purpose, offset_sectors, length_bytes // SECTOR)
        if self.identity[0]:  # The member is an image file, not a block device.
            _check_image_file(self._fd, self.size_bytes, self.path)

    def _check_ownership(self) -> None:
        self._settings.before_write(self.path, self.identity)

    def _close_if_idle(self) -> None:
        if self._closing and not self._queue.outstanding and self._fd >= 0:
            fd, self._fd = self._fd, -1
            self._closed = _close(fd)


def _close_timed_out_open(future: asyncio.Future[_OpenedDevice]) -> None:
    if not future.cancelled() and future.exception() is None:
        opened = future.result()
        _close(opened.fd)
        if opened.lock_fd >= 0:
            _close(opened.lock_fd)


def _close(fd: int) -> asyncio.Future[None]:
    """Close `fd` in an I/O thread, because closing a disk can block.

    A close waits for concurrent opens (block/bdev.c, open_mutex), and an open waits for SCSI error
    recovery (drivers/scsi/sd.c, sd_open).
    """

    def close() -> None:
        with suppress(OSError):  # Linux frees the descriptor even if close() fails.
            os.close(fd)

    return IoQueue(f"descriptor {fd}", int(CLOSE_TIMEOUT_S * 1000)).submit(IoRequest(close)).future


def _open(path: str, read_only: bool, settings: IoSettings) -> _OpenedDevice:
    if settings.faults is not None:
        settings.faults.run_rules(PendingIo(path, Direction.READ, IoPurpose.DATA))
    opened = _open_unlocked(path, read_only)
    try:
        return replace(opened, lock_fd=_lock_exclusive(path, settings.is_only_daemon))
    except OSError:
        os.close(opened.fd)
        raise


def _lock_exclusive(path: str, is_only_daemon: Callable[[], bool]) -> int:
    """Lock a disk with O_EXCL. Return -1 for a file, or if another mdclusterd may hold the lock."""
    if not stat.S_ISBLK(os.stat(path).st_mode):
        return -1
    try:
        return os.open(path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        if not is_only_daemon():
            return -1
        text = f"{error.strerror} (mounted, or in use by an array)"
        raise OSError(errno.EBUSY, text, path) from None


def _open_unlocked(path: str, read_only: bool) -> _OpenedDevice:
    flags = (os.O_RDONLY if read_only else os.O_RDWR) | os.O_CLOEXEC
    for direct in (os.O_DIRECT, 0):
        try:
            fd = os.open(path, flags | direct)
        except OSError as error:
            if direct and error.errno == errno.EINVAL:
                continue  # The file system does not support O_DIRECT.
            raise
        try:
            size_bytes, identity = _size_and_identity(fd, path)
            align_bytes = probe_align(fd) if direct else SECTOR
            if not align_bytes and identity[0] == 0:  # Only files may fall back to buffered I/O.
                text = f"has blocks of more than {ALIGN_MAX_BYTES} bytes"
                raise OSError(errno.EINVAL, text, path)
        except OSError:
            os.close(fd)
            raise
        if align_bytes:
            return _OpenedDevice(fd, size_bytes, align_bytes, identity)
        os.close(fd)
    raise OSError(errno.EINVAL, "cannot be read with or without O_DIRECT", path)


def _size_and_identity(fd: int, path: str) -> tuple[int, DiskIdentity]:
    status = os.fstat(fd)
    if stat.S_ISREG(status.st_mode):
        return status.st_size, (status.st_dev, status.st_ino)
    if stat.S_ISBLK(status.st_mode):
        raw = fcntl.ioctl(fd, _BLKGETSIZE64, bytes(8))
        return struct.unpack("=Q", raw)[0], (0, status.st_rdev)
    raise OSError(errno.ENOTBLK, "is neither a block device nor a regular file", path)


def _check_image_file(fd: int, size_bytes: int, path: str) -> None:
    """Raise OSError if an image file was truncated or deleted, as for a disk that has vanished.

    A write would extend a truncated file with zeros in place of data, or be lost in a deleted file.
    """
    status = os.fstat(fd)
    if not stat.S_ISREG(status.st_mode):
        return
    if not status.st_nlink:
        raise OSError(errno.ENXIO, "the image file was removed", path)
    if status.st_size < size_bytes:
        raise OSError(errno.ENXIO, f"was truncated at byte {status.st_size}", path)


def probe_align(fd: int) -> int:
    """Return the smallest alignment at which an O_DIRECT read succeeds, or 0 if none does."""
    buffer = aligned_buffer(2 * ALIGN_MAX_BYTES)
    for align_bytes in (SECTOR, ALIGN_MAX_BYTES):
        try:
            disk_io.pread_into(fd, buffer[align_bytes : 2 * align_bytes], align_bytes)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        else:
            return align_bytes
    return 0


def read_all(fd: int, buffer: memoryview, offset_bytes: int, path: str) -> None:
    done = 0
    while done < len(buffer):
        count = disk_io.pread_into(fd, buffer[done:], offset_bytes + done)
        if count == 0:
            raise OSError(errno.EIO, f"was truncated at byte {offset_bytes + done}", path)
        done += count


def write_all(fd: int, data: memoryview, offset_bytes: int, durable: bool, path: str) -> None:
    # A Python built against an old C library, such as conda-forge's, lacks RWF_DSYNC.
    flags = getattr(os, "RWF_DSYNC", None) if durable else 0
    done = 0
    while done < len(data):
        rest, at = data[done:], offset_bytes + done
        count = os.pwritev(fd, [rest], at, flags) if flags else disk_io.pwrite(fd, rest, at)
        if count == 0:
            raise OSError(errno.EIO, f"short write at byte {offset_bytes + done}", path)
        done += count
    if flags is None:
        os.fdatasync(fd)


def _punch_hole(fd: int, offset_bytes: int, length_bytes: int) -> int:
    """Zero a range, which BLKDISCARD would not guarantee. Return 0 or an errno."""
    fallocate = getattr(_LIBC, "fallocate64", _LIBC.fallocate)
    failed = fallocate(fd, _PUNCH_HOLE, ctypes.c_int64(offset_bytes), ctypes.c_int64(length_bytes))
    return ctypes.get_errno() if failed else 0
