"""Fencing of nodes with the embedded driver, by testing a lock that their process holds.

An embedded array runs in its daemon's process, so none of its writes can land once that process is
gone. Each daemon holds flock(2) on `<lock_dir>/<node uuid>.lock`, which the kernel releases however
the process ends. After taking the lock, the daemon appends its incarnation to the file. Therefore:

* an incarnation that is listed before the last one has ended;
* the last incarnation has ended if the lock is free;
* an unlisted incarnation may run with another `lock_dir` or on another host, and is not confirmed.

This provider works only among daemons that share a kernel and a lock directory.
"""

import asyncio
import errno
import fcntl
import mmap
import os
import re
import stat
from pathlib import Path

from mdcluster.core.effects import Fence
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.errors import MdclusterError
from mdcluster.fence.provider import Confirmed, NotConfirmed

DEADLINE_S = 2.0
INCARNATIONS_MAX = 32
_FILE_MAX_BYTES = 16 * 1024
_LINE = re.compile(rb"mdcluster-life 1 ([0-9a-f-]{36}) ([!-~]{1,64})\n")
_NODE = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class LockError(MdclusterError):
    """The process lock is held by another process, or its directory is unusable."""


class ProcessLock:
    """The lock that shows this incarnation to be alive, until `release` or the process's exit."""

    def __init__(self, path: Path, fd: int, mapping: mmap.mmap | None = None) -> None:
        self.path = path
        self._fd = fd
        # A dying process's AIO is awaited only when the last user of its address space is gone,
        # and that user can be another process, such as ps. This mapping of the lock file keeps the
        # lock until after that wait (kernel/fork.c, `__mmput`).
        self._mapping = mapping

    @classmethod
    def acquire(cls, lock_dir: Path, incarnation: Incarnation) -> "ProcessLock":
        """Take the lock without blocking, and append `incarnation` to the lock file.

        The file has mode 0600, because any user who could open it could keep a daemon from
        starting. Raise `LockError` if another process holds the lock or `lock_dir` is unusable.
        """
        path = _lock_path(lock_dir, incarnation)
        try:
            lock_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            raise LockError(
                f"cannot create the process lock {path}: {error.strerror}; check [paths] lock_dir"
            ) from None
        try:
            _lock_with_retries(fd)
            _append_incarnation(fd, incarnation)
            return cls(path, fd, mmap.mmap(fd, 0, prot=mmap.PROT_READ))
        except OSError as error:
            os.close(fd)
            if error.errno in (errno.EWOULDBLOCK, errno.EACCES):
                raise LockError(
                    f"the process lock {path} is held: another daemon runs as node {incarnation.node}"
                ) from None
            raise LockError(f"the process lock {path}: {error.strerror}") from None

    def release(self) -> None:
        """Release the lock once no I/O is in flight. The file stays, for other nodes to test."""
        if self._mapping is not None:
            self._mapping.close()
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class ProcessFence:
    """A passive fence provider that confirms an incarnation's end by testing its process lock."""

    name = "process"
    deadline_s = DEADLINE_S

    def __init__(self, lock_dir: Path) -> None:
        self._lock_dir = lock_dir

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        return await asyncio.to_thread(confirm_by_lock, self._lock_dir, ask.incarnation)


def confirm_by_lock(lock_dir: Path, incarnation: Incarnation) -> Confirmed | NotConfirmed:
    """Confirm the fence if the lock file shows that the process of `incarnation` has exited."""
    try:
        path = _lock_path(lock_dir, incarnation)
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError:
        return NotConfirmed(
            f"there is no process lock {path}: that node ran on another machine or with another "
            "lock_dir"
        )
    except (OSError, LockError) as error:
        return NotConfirmed(f"the process lock of node {incarnation.node} cannot be read: {error}")
    try:
        return _evaluate_lock_file(fd, path, incarnation)
    except OSError as error:
        return NotConfirmed(f"the process lock {path} cannot be read: {error.strerror}")
    finally:
        os.close(fd)  # This also releases the shared lock, if the test has taken it.


def is_only_daemon(lock_dir: Path, me: NodeId) -> bool:
    """Return whether this machine runs no other node's daemon, as it would in a trial cluster."""
    for path in lock_dir.glob("*.lock"):
        if path.stem != me and _NODE.fullmatch(path.stem):
            try:
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
            except OSError:
                continue
            try:
                if not _try_shared(fd):
                    return False
            finally:
                os.close(fd)
    return True


def _evaluate_lock_file(fd: int, path: Path, incarnation: Incarnation) -> Confirmed | NotConfirmed:
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        return NotConfirmed(f"{path} is not a regular file")
    # Test the lock before reading: while the test holds it, no daemon can add itself to the file.
    free = _try_shared(fd)
    incarnations = [Incarnation(NodeId(node), boot_id) for node, boot_id in _incarnations(fd)]
    if incarnation not in incarnations:
        return NotConfirmed(f"{path} does not name that incarnation of the node")
    if incarnation != incarnations[-1]:
        return Confirmed(f"its process is gone: a later incarnation has taken {path}")
    if free:
        return Confirmed(f"its process is gone: nobody holds {path}")
    return NotConfirmed(f"its process is alive and holds {path}; kill it, or wait until it answers")


def _incarnations(fd: int) -> list[tuple[str, str]]:
    found = _LINE.findall(os.pread(fd, _FILE_MAX_BYTES, 0))
    return [(node.decode(), boot_id.decode()) for node, boot_id in found]


def _append_incarnation(fd: int, incarnation: Incarnation) -> None:
    """Append `incarnation` to the lock file. Old entries are trimmed once per `INCARNATIONS_MAX` starts."""
    line = f"mdcluster-life 1 {incarnation.node} {incarnation.boot_id}\n".encode()
    incarnations = _incarnations(fd)
    if len(incarnations) < 2 * INCARNATIONS_MAX:
        os.pwrite(fd, line, os.fstat(fd).st_size)
        return
    kept = b"".join(
        f"mdcluster-life 1 {n} {b}\n".encode() for n, b in incarnations[-INCARNATIONS_MAX:]
    )
    os.ftruncate(fd, 0)
    os.pwrite(fd, kept + line, 0)


def _try_shared(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in (errno.EWOULDBLOCK, errno.EACCES):
            return False
        raise
    return True


def _lock_with_retries(fd: int) -> None:
    """Take the exclusive lock. Retry briefly, because a fence test holds it shared for a moment."""
    for attempt in range(20):
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        except OSError as error:
            if attempt == 19 or error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                raise
            os.sched_yield()


def _lock_path(lock_dir: Path, incarnation: Incarnation) -> Path:
    """Return the lock file's path. The UUID comes from the network, so it is validated first."""
    if not _NODE.fullmatch(incarnation.node):
        raise LockError(f"{incarnation.node[:60]!r} is not a node UUID")
    return lock_dir / f"{incarnation.node}.lock"
