"""The system calls that can sleep on a disk. They behave like their namesakes in `os`.

A daemon with the kernel driver has its helper process make them (`helper.py`), so that a hung disk
cannot keep it from exiting. That includes opening and closing, which wait for SCSI's error handler.
Descriptors are ordinary ones, and each call lends its descriptor to the helper.
"""

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from mmap import mmap
from pathlib import Path
from typing import Final

from mdcluster.host import earlier_writes, helper, syscalls

_POLL_S: Final = 0.05
_array: ContextVar[tuple[str, ...]] = ContextVar("array", default=())


@contextmanager
def writing_for(array: str) -> Iterator[None]:
    """Name the array of this thread's writes, for the next daemon (`earlier_writes.py`)."""
    token = _array.set((array,))
    try:
        yield
    finally:
        _array.reset(token)


def open_disk(path: Path | str, flags: int) -> int:
    _await_earlier_writes(path)
    return helper.call(syscalls.open_disk, str(path), flags | os.O_CLOEXEC)


def read_disk(
    path: str, flags: int, extents: Sequence[tuple[int, int]]
) -> tuple[syscalls.DiskFacts, list[bytes | int]]:
    """Open, read and close in one call, since a call of the helper costs more than a read."""
    _await_earlier_writes(path)
    return helper.call(syscalls.read_disk, path, flags | os.O_CLOEXEC, extents)


def flush_disk(path: str, number: int) -> int:
    _await_earlier_writes(path)
    return helper.call(syscalls.flush_disk, path, number)


def _await_earlier_writes(path: Path | str) -> None:
    """Like a disk that hangs, this waits while an earlier daemon's write to it is in flight."""
    while earlier_writes.is_pending(earlier_writes.ANY_DISK) and earlier_writes.is_pending(
        earlier_writes.disk_subject(os.stat(path))
    ):
        helper.raise_if_stopping()
        time.sleep(_POLL_S)


def close(fd: int) -> None:
    helper.close(fd)


@contextmanager
def opened(path: Path | str, flags: int) -> Iterator[int]:
    fd = open_disk(path, flags)
    try:
        yield fd
    finally:
        close(fd)


def pread(fd: int, length_bytes: int, offset_bytes: int) -> bytes:
    return bytes(helper.call_on(syscalls.pread, fd, length_bytes, offset_bytes))


def pread_into(fd: int, buffer: memoryview | mmap, offset_bytes: int) -> int:
    if not helper.is_used():
        return os.preadv(fd, [buffer], offset_bytes)
    data = helper.call_on(syscalls.pread, fd, len(buffer), offset_bytes)
    buffer[: len(data)] = data
    return len(data)


def pwrite(fd: int, data: memoryview, offset_bytes: int) -> int:
    if not helper.is_used():
        return os.pwrite(fd, data, offset_bytes)
    return pwrite_unaligned(fd, data, offset_bytes)


def pwrite_unaligned(fd: int, data: memoryview, offset_bytes: int) -> int:
    """Like `pwrite`, but `data` may lie anywhere in memory, even for O_DIRECT."""
    subjects = _subjects(fd) if helper.is_used() else ()
    return helper.call_on(syscalls.pwrite, fd, data, offset_bytes, writes_to=subjects)


def fsync(fd: int) -> None:
    helper.call_on(syscalls.fsync, fd)


def fdatasync(fd: int) -> None:
    helper.call_on(syscalls.fdatasync, fd)


def command(
    fd: int, request: int, header: bytes, buffers: Mapping[int, bytes], *, writes: bool = False
) -> tuple[int, bytes, list[bytes]]:
    """Make an ioctl whose `header` points to `buffers`, which are keyed by their pointer's offset.
    Return its result, and the header and the buffers as it has left them."""
    subjects = _subjects(fd) if writes and helper.is_used() else ()
    return helper.call_on(syscalls.command, fd, request, header, dict(buffers), writes_to=subjects)


def write_attribute(path: Path, text: str) -> None:
    """Write to a disk's attribute in sysfs, for which Linux may send commands to the disk."""
    if helper.is_used():
        helper.call(syscalls.write, str(path), text.encode())
    else:
        path.write_text(text)


def _subjects(fd: int) -> tuple[str, ...]:
    return earlier_writes.ANY_DISK, earlier_writes.disk_subject(os.fstat(fd)), *_array.get()
