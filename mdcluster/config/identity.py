"""The node's persistent UUID, and the lock on its state directory.

A lost or damaged identity is reported and never regenerated. A node with a new UUID, or without its
persisted term and vote, could vote twice. A checksum detects a changed digit in the UUID.

The file has a provisional name until the node's journal exists. If the first start fails before
then, the node has cast no vote, so the next start can safely continue with the same UUID.

flock(2) limits the state directory to one daemon. The kernel releases the lock on any exit.
"""

import errno
import fcntl
import os
import re
import uuid
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from mdcluster.config.errors import IdentityError, StateInUseError
from mdcluster.host.files import Sync, read_bounded, replace_file, sync_dir

IDENTITY_FILE = "node"
PROVISIONAL_IDENTITY_FILE = "node.begun"
LOCK_FILE = "lock"
KEYS_DIR = "keys"
_TEMP_PREFIX = ".node-"
_IDENTITY_LINE = re.compile(
    rb"mdcluster-node 1 ([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}) crc32 ([0-9a-f]{8})\n"
)
_FILE_BYTES_MAX = 256
SELF_TEST_FILE = "self-test.json"
_NON_STATE_FILES = frozenset({LOCK_FILE, IDENTITY_FILE, KEYS_DIR, SELF_TEST_FILE, "lost+found"})
_LOST_IDENTITY_ADVICE = (
    "restore only that file from a backup, never the other state, or empty the directory and "
    "replace the node (docs/guide/NODES.md#replace-a-node)"
)


@dataclass(frozen=True, slots=True)
class Identity:
    node: uuid.UUID
    new: bool  # True until `finalize_identity` has made the UUID permanent


class StateLock:
    """An exclusive lock on the state directory, held until `release` or the process's exit."""

    def __init__(self, state_dir: Path, fd: int) -> None:
        self.state_dir = state_dir
        self._fd = fd

    @classmethod
    def acquire(cls, state_dir: Path) -> Self:
        """Create the directory (mode 0700) if necessary, and lock it without blocking. Raise
        `StateInUseError` if another process holds the lock, and `IdentityError` on other errors."""
        try:
            state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
            fd = os.open(state_dir / LOCK_FILE, flags, 0o600)
        except (OSError, ValueError) as error:
            raise _unusable_error(state_dir, error) from error
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(fd, 0)
            os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            pid = _read_pid(fd)
            os.close(fd)
            if error.errno in (errno.EWOULDBLOCK, errno.EACCES):
                raise _in_use_error(state_dir, pid) from None
            raise _unusable_error(state_dir, error) from error
        return cls(state_dir, fd)

    def release(self) -> None:
        """Release the lock, but keep its file: deleting it would race with a starting daemon."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


def load_or_create_identity(lock: StateLock) -> Identity:
    """Load the node's identity, or create one if the state directory holds no state. Raise
    `IdentityError` and change nothing if the file is unusable, or missing beside other state."""
    if (node := _read(lock.state_dir / IDENTITY_FILE)) is not None:
        return Identity(node, new=False)
    path = lock.state_dir / PROVISIONAL_IDENTITY_FILE
    if (node := _read(path)) is None:
        _require_no_state(lock.state_dir)
        node = uuid.uuid4()
        try:
            data, staged = render_identity(node), f"{_TEMP_PREFIX}new"
            replace_file(path, data, Sync.ALL, mode=0o600, staged_name=staged)
            sync_dir(path.parent.parent)  # The state directory may be new too.
        except OSError as error:
            raise _unusable_error(path, error) from error
    return Identity(node, new=True)


def finalize_identity(lock: StateLock) -> None:
    """Make a new node's identity permanent, or raise `IdentityError`. Call this after creating the
    journal and before sending any message. Afterwards a missing identity or journal is an error."""
    path = lock.state_dir / IDENTITY_FILE
    try:
        os.rename(lock.state_dir / PROVISIONAL_IDENTITY_FILE, path)
        sync_dir(lock.state_dir)
    except OSError as error:
        raise _unusable_error(path, error) from error


def render_identity(node: uuid.UUID) -> bytes:
    text = str(node)
    return f"mdcluster-node 1 {text} crc32 {zlib.crc32(text.encode()):08x}\n".encode()


def _read(path: Path) -> uuid.UUID | None:
    try:
        return _parse(path, read_bounded(path, _FILE_BYTES_MAX, follow=False))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise _unusable_error(path, error) from error


def _parse(path: Path, data: bytes) -> uuid.UUID:
    head = re.match(rb"mdcluster-node ([0-9]{1,9}) ", data)
    if head and int(head[1]) > 1:
        raise IdentityError(
            f"{path} has format {int(head[1])}, and this version of mdcluster reads format 1. "
            "Nothing was changed: install the version that wrote it"
        )
    line = _IDENTITY_LINE.fullmatch(data)
    if line is None or zlib.crc32(line[1]) != int(line[2], 16):
        raise IdentityError(
            f"{path} is damaged ({len(data)} bytes, no valid identity) and cannot be regenerated "
            f"safely; {_LOST_IDENTITY_ADVICE}"
        )
    return uuid.UUID(line[1].decode())


def _require_no_state(state_dir: Path) -> None:
    try:
        with os.scandir(state_dir) as entries:
            names = {entry.name for entry in entries} - _NON_STATE_FILES
            others = sorted(name for name in names if not name.startswith(_TEMP_PREFIX))
    except OSError as error:
        raise _unusable_error(state_dir, error) from error
    if others:
        raise IdentityError(
            f"{state_dir} holds state ({', '.join(map(ascii, others[:5]))}) but no identity file "
            f"{IDENTITY_FILE!r}; {_LOST_IDENTITY_ADVICE}"
        )


def _read_pid(fd: int) -> int:
    text = os.pread(fd, 32, 0).strip()
    return int(text) if re.fullmatch(rb"[0-9]{1,10}", text) else 0


def _in_use_error(state_dir: Path, pid: int) -> StateInUseError:
    holder = f"pid {pid}" if pid else "another process"
    return StateInUseError(
        f"the state directory {state_dir} is in use by {holder}; stop that daemon, or give this "
        "one its own [paths] state_dir",
        pid,
    )


def _unusable_error(path: Path, error: Exception) -> IdentityError:
    why = error.strerror if isinstance(error, OSError) else str(error)
    return IdentityError(
        f"{path} cannot be used: {why}; check the owner, the free space and [paths] state_dir"
    )
