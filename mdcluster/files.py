"""File helpers: reading untrusted paths with size and time limits, and syncing directories."""

import errno
import os
import select
from pathlib import Path
from typing import Final

READ_TIMEOUT_S: Final = 5.0


def read_bounded(path: Path | str, bytes_max: int, *, follow: bool = True) -> bytes:
    """Read at most `bytes_max` + 1 bytes. The extra byte shows that the file is too long.

    A pipe, such as a shell's `<(...)`, times out after `READ_TIMEOUT_S` without data. A symbolic
    link is refused unless `follow`. Raise OSError, or ValueError if `path` is malformed.
    """
    flags = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | (0 if follow else os.O_NOFOLLOW)
    fd = os.open(path, flags)
    try:
        return _read(fd, bytes_max + 1)
    finally:
        os.close(fd)


def _read(fd: int, most: int) -> bytes:
    ready = select.poll()
    ready.register(fd, select.POLLIN)
    data = bytearray()
    while len(data) < most:
        if not ready.poll(READ_TIMEOUT_S * 1000):
            raise TimeoutError(errno.ETIMEDOUT, f"read timed out after {READ_TIMEOUT_S:g} s")
        piece = os.read(fd, most - len(data))
        if not piece:
            break
        data += piece
    return bytes(data)


def sync_dir(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
