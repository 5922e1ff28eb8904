"""Reading a file whose name comes from outside: bounded in size and in time, whatever it is. And
making the entries of a directory last."""

import errno
import os
import select
from pathlib import Path
from typing import Final

PATIENCE_S: Final = 5.0


def read_bounded(path: Path | str, bytes_max: int, *, follow: bool = True) -> bytes:
    """All of it, or its first ``bytes_max`` + 1 bytes: one too many says that it is too long.

    A pipe (a shell's ``<(...)``) is read until its end; one that gives nothing for PATIENCE_S is
    an error. follow: False refuses a symbolic link. Raises OSError; ValueError for no path at all.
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
        if not ready.poll(PATIENCE_S * 1000):
            raise TimeoutError(errno.ETIMEDOUT, f"read timed out after {PATIENCE_S:g} s")
        piece = os.read(fd, most - len(data))
        if not piece:
            break
        data += piece
    return bytes(data)


def sync_dir(path: Path) -> None:
    """Its entries survive a power cut from now on. Raises OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
