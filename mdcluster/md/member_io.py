"""One member, opened: reads, writes and flushes in I/O threads, each with a deadline.

Files and block devices are opened with O_DIRECT where that works, since other hosts write to
a shared disk behind our page cache. A block device is claimed as md does it (O_EXCL): `mount`,
`mkfs` and `mdadm` on this host find it busy.

An access that misses its deadline (see :mod:`mdcluster.md.io_queue`) counts as failed; a *write*
that returns late is remembered in :class:`LateWrites`, by the device it may still land on, until it
has returned.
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
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any, Final

from mdcluster.md.aio import Transfer
from mdcluster.md.buffers import aligned, aligned_buffer
from mdcluster.md.driver import DriverError, Identity
from mdcluster.md.faults import Access, Direction, Faults, Purpose
from mdcluster.md.io_counters import IoCounters
from mdcluster.md.io_queue import THREADS, IoQueue, IoRequest, LateError

__all__ = [
    "ALIGN_MAX_BYTES", "CLOSE_S", "SECTOR_BYTES", "THREADS", "IoSettings", "LateError",
    "LateWrites", "MemberIo", "aligned", "aligned_buffer",
]  # fmt: skip

SECTOR_BYTES: Final = 512
ALIGN_MAX_BYTES: Final = 4096
CLOSE_S: Final = 1.0
"""How long a device that does not answer is waited for when it is closed."""
_BLKGETSIZE64: Final = 0x80081272
_PUNCH_HOLE: Final = 0x03  # FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE
_ZEROES_BYTES: Final = 1 << 20
_BATCHED_MAX_BYTES: Final = 64 << 10
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class LateWrites:
    """Writes that missed their deadline and have not returned yet, by device."""

    def __init__(self) -> None:
        self._counts: Counter[Identity] = Counter()

    def add(self, identity: Identity, future: "asyncio.Future[Any]") -> None:
        """Remember the device until `future`, the late write, is done."""
        self._counts[identity] += 1

        def returned(_: "asyncio.Future[Any]") -> None:
            self._counts[identity] -= 1

        future.add_done_callback(returned)

    def count(self, identity: Identity) -> int:
        """How many may still land on the device."""
        return self._counts[identity]


@dataclass(frozen=True, slots=True)
class IoSettings:
    """What all members of a driver share."""

    deadline_ms: int
    late: LateWrites
    faults: Faults | None
    alone: Callable[[], bool]  # else other daemons of this host may have claimed the members
    before_write: Callable[[str, Identity], None] | None = None  # refuses by raising OSError


@dataclass(frozen=True, slots=True)
class _Opened:
    fd: int
    size_bytes: int
    align_bytes: int
    identity: Identity
    claim_fd: int = -1


class MemberIo:
    """An open member. Offsets in sectors from its start; errors are OSError."""

    def __init__(
        self,
        path: str,
        opened: _Opened,
        pool: Executor | IoSettings | None = None,
        settings: IoSettings | None = None,
    ) -> None:
        """Call as (path, opened, settings), or as in version 0.2 with a pool before the settings.

        The member owns that pool and shuts it down, but its I/O runs in the shared threads.
        """
        if isinstance(pool, IoSettings):
            pool, settings = None, pool
        if settings is None:
            raise TypeError("MemberIo() needs the argument 'settings'")
        self.path = path
        self.size_bytes = opened.size_bytes
        self.align_bytes = opened.align_bytes
        self.identity = opened.identity
        self._fd, self._claim_fd = opened.fd, opened.claim_fd
        self._settings = settings
        self.can_punch = True  # until the device says otherwise
        self._pool = pool
        self._closing = False
        self._closed: asyncio.Future[None] | None = None

    @cached_property
    def _queue(self) -> IoQueue:
        """Created at first use, so that the constructor needs no running event loop."""
        on_late_write = partial(self._settings.late.add, self.identity)
        deadline_ms = self._settings.deadline_ms
        return IoQueue(
            self.path, deadline_ms, on_late_write, self._close_if_idle, self._before_batch
        )

    @property
    def is_gone(self) -> bool:
        """Whether the host has lost the device. It can return only as a new one."""
        folder, number = self.identity
        if folder:
            return not os.fstat(self._fd).st_nlink
        return not os.path.exists(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")

    @property
    def counters(self) -> IoCounters:
        return self._queue.counters

    @classmethod
    async def open(cls, path: str, settings: IoSettings, *, read_only: bool) -> "MemberIo":
        """DriverError if it cannot be opened in time, or a late write may still land on it."""
        request = IoRequest(_open, path, read_only, settings)
        try:
            opened = await IoQueue(path, settings.deadline_ms).submit(request).future
        except OSError as error:
            if request.late is not None:
                request.late.add_done_callback(_close_late)
                raise DriverError(
                    f"{path}: opening it took longer than {settings.deadline_ms} ms"
                ) from None
            raise DriverError(f"{path}: cannot be opened: {error.strerror or error}") from error
        member = cls(path, opened, settings)
        try:
            member.refuse_if_late()
        except DriverError:
            await member.close()
            raise
        return member

    async def update_size(self) -> None:
        """Notice that the device was enlarged."""
        size_bytes, _ = await self._queue.submit(IoRequest(_look, self._fd, self.path)).future
        self.size_bytes = max(self.size_bytes, size_bytes)

    def refuse_if_late(self) -> None:
        """DriverError while a late write may still land on the device."""
        if late := self._settings.late.count(self.identity):
            raise DriverError(
                f"{self.path}: {late} timed-out write(s) are still in flight and may yet reach "
                "the disk; wait for them, or restart this host"
            )

    async def read(
        self, offset_sectors: int, into: memoryview, purpose: Purpose = Purpose.DATA
    ) -> memoryview:
        """Fill an aligned buffer from there, and return it.

        After an error it must not be used again: a late read may still change it.
        """
        await self.start_read(offset_sectors, into, purpose).future
        return into

    def start_read(
        self, offset_sectors: int, into: memoryview, purpose: Purpose = Purpose.DATA
    ) -> IoRequest:
        """Submit a `read`."""
        request = IoRequest(self._read, offset_sectors, into, purpose)
        if self._may_batch(into, purpose):
            request.transfer = Transfer(self._fd, False, offset_sectors * SECTOR_BYTES, into)
        return self._queue.submit(request)

    def _may_batch(self, buffer: memoryview, purpose: Purpose) -> bool:
        is_small = len(buffer) <= _BATCHED_MAX_BYTES
        return is_small and purpose is Purpose.DATA and self._settings.faults is None

    def _before_batch(self, writes: bool) -> None:
        if writes:
            self._check_owner()
        if self.identity[0]:  # an image file
            _check_whole(self._fd, self.size_bytes, self.path)

    def _read(self, offset_sectors: int, into: memoryview, purpose: Purpose) -> None:
        self._before(Direction.READ, purpose, offset_sectors, len(into))
        _read_all(self._fd, into, offset_sectors * SECTOR_BYTES, self.path)

    async def write(
        self,
        offset_sectors: int,
        data: memoryview,
        purpose: Purpose = Purpose.DATA,
        *,
        durable: bool = False,
        check: Callable[[], None] | None = None,
    ) -> None:
        """Write an aligned buffer that nobody changes any more. check: the gate's, asked last.

        LateError if it misses the deadline; it may still land then.
        """
        await self.start_write(offset_sectors, data, purpose, durable=durable, check=check).future

    def start_write(
        self,
        offset_sectors: int,
        data: memoryview,
        purpose: Purpose = Purpose.DATA,
        *,
        durable: bool = False,
        check: Callable[[], None] | None = None,
    ) -> IoRequest:
        """Submit a `write`."""
        request = IoRequest(self._write, offset_sectors, data, purpose, durable, check)
        request.writes, request.copies = True, purpose is Purpose.COPY
        if not durable and check is None and self._may_batch(data, purpose):
            request.transfer = Transfer(self._fd, True, offset_sectors * SECTOR_BYTES, data)
        return self._queue.submit(request)

    def _write(
        self,
        offset_sectors: int,
        data: memoryview,
        purpose: Purpose,
        durable: bool,
        check: Callable[[], None] | None,
    ) -> None:
        self._check_owner()
        if check is not None:
            check()
        self._before(Direction.WRITE, purpose, offset_sectors, len(data))
        _write_all(self._fd, data, offset_sectors * SECTOR_BYTES, durable, self.path)

    def start_punch(self, offset_sectors: int, length_sectors: int) -> IoRequest:
        """Submit a write of zeros that frees the space if the device can."""
        request = IoRequest(self._punch, offset_sectors, length_sectors * SECTOR_BYTES)
        request.writes = True
        return self._queue.submit(request)

    def _punch(self, offset_sectors: int, length_bytes: int) -> None:
        self._check_owner()
        self._before(Direction.WRITE, Purpose.DATA, offset_sectors, length_bytes)
        offset_bytes = offset_sectors * SECTOR_BYTES
        error = _punch_hole(self._fd, offset_bytes, length_bytes)
        if error in (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL):
            self.can_punch = False
        if error:  # the other members may have their holes already
            zeroes = aligned_buffer(_ZEROES_BYTES)
            for done in range(0, length_bytes, _ZEROES_BYTES):
                part = zeroes[: length_bytes - done]
                _write_all(self._fd, part, offset_bytes + done, False, self.path)

    async def flush(self, purpose: Purpose = Purpose.DATA) -> None:
        """fdatasync: all that was written before is on stable storage."""

        def flush() -> None:
            self._visit(Direction.FLUSH, purpose, 0, 0)
            os.fdatasync(self._fd)

        await self._queue.submit(IoRequest(flush)).future

    @property
    def writes_in_flight(self) -> int:
        """Writes that have not returned, late ones included."""
        return sum(request.writes for request in self._queue.outstanding)

    async def writes_returned(self) -> None:
        """Wait, however long, until none of the writes issued can still land."""
        await self._queue.returned(lambda request: request.writes)

    async def copies_returned(self) -> None:
        """Wait, however long, until no copying write is outstanding, late ones included."""
        await self._queue.returned(lambda request: request.copies)

    def give_up(self) -> None:
        """No more accesses: also those end with an error that no thread has begun yet."""
        self._queue.give_up()
        if self._pool is not None:
            self._pool.shutdown(wait=False, cancel_futures=True)

    async def close(self) -> None:
        """No more accesses; the device is closed once the last one outstanding has returned."""
        self.give_up()
        self._closing = True
        claim_fd, self._claim_fd = self._claim_fd, -1
        closes = [_close(claim_fd)] if claim_fd >= 0 else []
        self._close_if_idle()
        closes += [self._closed] if self._closed is not None else []
        if closes:
            await asyncio.wait(closes, timeout=CLOSE_S)

    def _visit(self, direction: Direction, purpose: Purpose, offset: int, length: int) -> None:
        faults = self._settings.faults
        if faults is not None:
            faults.visit(Access(self.path, direction, purpose, offset, offset + length))

    def _before(
        self, direction: Direction, purpose: Purpose, offset_sectors: int, length_bytes: int
    ) -> None:
        if self._settings.faults is not None:
            self._visit(direction, purpose, offset_sectors, length_bytes // SECTOR_BYTES)
        if self.identity[0]:  # an image file
            _check_whole(self._fd, self.size_bytes, self.path)

    def _check_owner(self) -> None:
        if self._settings.before_write is not None:
            self._settings.before_write(self.path, self.identity)

    def _close_if_idle(self) -> None:
        if self._closing and not self._queue.outstanding and self._fd >= 0:
            fd, self._fd = self._fd, -1
            self._closed = _close(fd)


def _close_late(future: "asyncio.Future[_Opened]") -> None:
    if not future.cancelled() and future.exception() is None:
        opened = future.result()
        _close(opened.fd)
        if opened.claim_fd >= 0:
            _close(opened.claim_fd)


def _close(fd: int) -> "asyncio.Future[None]":
    """In a thread of its own. Whoever closes a disk waits for all who are just opening it, and they
    until it has recovered from its errors (drivers/scsi/sd.c, sd_open; block/bdev.c, open_mutex).
    """

    def close() -> None:
        with suppress(OSError):  # it is closed all the same
            os.close(fd)

    return IoQueue(f"descriptor {fd}", int(CLOSE_S * 1000)).submit(IoRequest(close)).future


def _open(path: str, read_only: bool, settings: IoSettings) -> _Opened:
    if settings.faults is not None:
        settings.faults.visit(Access(path, Direction.READ, Purpose.DATA))
    opened = _open_unclaimed(path, read_only)
    try:
        return replace(opened, claim_fd=_claim(path, settings.alone))
    except OSError:
        os.close(opened.fd)
        raise


def _claim(path: str, alone: Callable[[], bool]) -> int:
    """Keep others on this host from it; -1 for a file, or if another daemon may have done so."""
    if not stat.S_ISBLK(os.stat(path).st_mode):
        return -1
    try:
        return os.open(path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        if not alone():
            return -1
        text = f"{error.strerror} (mounted, or in use by an array)"
        raise OSError(errno.EBUSY, text, path) from None


def _open_unclaimed(path: str, read_only: bool) -> _Opened:
    flags = (os.O_RDONLY if read_only else os.O_RDWR) | os.O_CLOEXEC
    for direct in (os.O_DIRECT, 0):
        try:
            fd = os.open(path, flags | direct)
        except OSError as error:
            if direct and error.errno == errno.EINVAL:
                continue  # a file system without O_DIRECT
            raise
        try:
            size_bytes, identity = _look(fd, path)
            align_bytes = _probe_align(fd) if direct else SECTOR_BYTES
            if not align_bytes and identity[0] == 0:  # a disk, not behind the page cache
                text = f"has blocks of more than {ALIGN_MAX_BYTES} bytes"
                raise OSError(errno.EINVAL, text, path)
        except OSError:
            os.close(fd)
            raise
        if align_bytes:
            return _Opened(fd, size_bytes, align_bytes, identity)
        os.close(fd)
    raise OSError(errno.EINVAL, "cannot be read with or without O_DIRECT", path)


def _look(fd: int, path: str) -> tuple[int, Identity]:
    status = os.fstat(fd)
    if stat.S_ISREG(status.st_mode):
        return status.st_size, (status.st_dev, status.st_ino)
    if stat.S_ISBLK(status.st_mode):
        raw = fcntl.ioctl(fd, _BLKGETSIZE64, bytes(8))
        return struct.unpack("=Q", raw)[0], (0, status.st_rdev)
    raise OSError(errno.ENOTBLK, "is neither a block device nor a regular file", path)


def _check_whole(fd: int, size_bytes: int, path: str) -> None:
    """An image file cut short or removed is a disk that vanished.

    A write would only lengthen it again, with zeros where data were, or be lost with it.
    """
    status = os.fstat(fd)
    if not stat.S_ISREG(status.st_mode):
        return
    if not status.st_nlink:
        raise OSError(errno.ENXIO, "the image file was removed", path)
    if status.st_size < size_bytes:
        raise OSError(errno.ENXIO, f"was truncated at byte {status.st_size}", path)


def _probe_align(fd: int) -> int:
    """The smallest unit that O_DIRECT takes here, 0 if it takes none: found by trying."""
    buffer = aligned_buffer(2 * ALIGN_MAX_BYTES)
    for align_bytes in (SECTOR_BYTES, ALIGN_MAX_BYTES):
        try:
            os.preadv(fd, [buffer[align_bytes : 2 * align_bytes]], align_bytes)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        else:
            return align_bytes
    return 0


def _read_all(fd: int, buffer: memoryview, offset_bytes: int, path: str) -> None:
    done = 0
    while done < len(buffer):
        count = os.preadv(fd, [buffer[done:]], offset_bytes + done)
        if count == 0:
            raise OSError(errno.EIO, f"was truncated at byte {offset_bytes + done}", path)
        done += count


def _write_all(fd: int, data: memoryview, offset_bytes: int, durable: bool, path: str) -> None:
    # A Python that was built against an old C library, as conda-forge's is, lacks this flag.
    flags = getattr(os, "RWF_DSYNC", None) if durable else 0
    done = 0
    while done < len(data):
        count = os.pwritev(fd, [data[done:]], offset_bytes + done, flags or 0)
        if count == 0:
            raise OSError(errno.EIO, f"short write at byte {offset_bytes + done}", path)
        done += count
    if flags is None:
        os.fdatasync(fd)


def _punch_hole(fd: int, offset_bytes: int, length_bytes: int) -> int:
    """0 or an errno. Unlike BLKDISCARD, this guarantees zeros on a block device too."""
    fallocate = getattr(_LIBC, "fallocate64", _LIBC.fallocate)
    failed = fallocate(fd, _PUNCH_HOLE, ctypes.c_int64(offset_bytes), ctypes.c_int64(length_bytes))
    return ctypes.get_errno() if failed else 0
