"""File helpers: reading untrusted paths with size and time limits, and writing durably."""

import errno
import os
import select
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

READ_TIMEOUT_S: Final = 5.0


@contextmanager
def open_fd(path: Path | str, flags: int) -> Iterator[int]:
    fd = os.open(path, flags | os.O_CLOEXEC)
    try:
        yield fd
    finally:
        os.close(fd)


def read_bounded(path: Path | str, bytes_max: int, *, follow: bool = True) -> bytes:
    """Read at most `bytes_max` + 1 bytes. The extra byte shows that the file is too long.

    A pipe, such as a shell's `<(...)`, times out after `READ_TIMEOUT_S` without data. A symbolic
    link is refused unless `follow`. Raise OSError, or ValueError if `path` is malformed.
    """
    with open_fd(path, os.O_RDONLY | os.O_NONBLOCK | (0 if follow else os.O_NOFOLLOW)) as fd:
        return _read(fd, bytes_max + 1)


def _read(fd: int, bytes_max: int) -> bytes:
    ready = select.poll()
    ready.register(fd, select.POLLIN)
    data = bytearray()
    while len(data) < bytes_max:
        if not ready.poll(READ_TIMEOUT_S * 1000):
            raise TimeoutError(errno.ETIMEDOUT, f"read timed out after {READ_TIMEOUT_S:g} s")
        piece = os.read(fd, bytes_max - len(data))
        if not piece:
            break
        data += piece
    return bytes(data)


def write_synced(target: Path | int, data: bytes) -> None:
    """Write `data` to a file, given by path or descriptor, then fsync and close the file."""
    with open(target, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def sync_dir(path: Path) -> None:
    with open_fd(path, os.O_RDONLY | os.O_DIRECTORY) as fd:
        os.fsync(fd)
