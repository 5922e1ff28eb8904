"""File helpers: bounded reads of untrusted paths, and the atomic replacement of a file."""

import errno
import os
import select
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

READ_TIMEOUT_S: Final = 5.0


class Sync(Enum):
    """How much of a replacement is on the disk when `replace_file` returns."""

    NOTHING = auto()  # for a file in /run, or a caller that must not wait for a disk
    CONTENTS = auto()  # After a power cut the file is whole, but it may be the old one.
    ALL = auto()  # After a power cut the file is the new one.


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


def decode_text(raw: bytes) -> str:
    """Decode UTF-8, and drop the byte order mark that some editors write.

    Unlike with "utf-8-sig", the position in a UnicodeDecodeError is an index into `raw`.
    """
    return raw.decode().removeprefix("\ufeff")


def replace_file(
    path: Path,
    data: bytes,
    sync: Sync,
    *,
    mode: int | None = None,
    owner: tuple[int, int] | None = None,
    staged_name: str | None = None,
) -> None:
    """Replace a file so that a reader sees all the old or all the new data, or raise OSError.

    The data is first written to `staged_name` in the same directory, by default NAME.new. Callers
    that may run at once need different names. No link is followed, so another user may own the
    directory. `owner` has a user ID and a group ID. Without `mode`, the umask decides.
    """
    staged = path.with_name(staged_name or f"{path.name}.new")
    staged.unlink(missing_ok=True)
    fd = os.open(staged, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666 if mode is None else 0o600)
    try:
        with open(fd, "wb") as file:
            file.write(data)
            file.flush()
            if owner is not None:
                os.fchown(fd, *owner)
            if mode is not None:
                os.fchmod(fd, mode)
            if sync is not Sync.NOTHING:
                os.fsync(fd)
        os.rename(staged, path)
    except OSError:
        with suppress(OSError):
            staged.unlink()
        raise
    if sync is Sync.ALL:
        sync_dir(path.parent)


def sync_dir(path: Path) -> None:
    with open_fd(path, os.O_RDONLY | os.O_DIRECTORY) as fd:
        os.fsync(fd)
