"""Fencing of nodes with the embedded driver, by testing a lock that their process holds.

An embedded array runs in its daemon's process, so none of its writes can land once that process is
gone. Each daemon holds flock(2) on `<lock_dir>/<node uuid>.lock`, which the kernel releases however
the process ends. After taking the lock, the daemon appends its incarnation to the file. Therefore:

* every incarnation in the file except the last has ended;
* the last incarnation has ended if the lock is free;
* an unlisted incarnation may run with another `lock_dir` or on another host, and is not confirmed.

This method works only among daemons that share a kernel and a lock directory.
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
from mdcluster.fence import service_locks
from mdcluster.fence.provider import Confirmed, NotConfirmed

DEADLINE_S = 2.0
LOCK_FILE_LINES_KEPT = 32
_SERVICES_RETRY_MS = 200
_UNSEEN_TEXT = "its process lock is on another host, or in another lock_dir"
_FILE_MAX_BYTES = 16 * 1024
_INCARNATION_LINE = re.compile(rb"mdcluster-life 1 ([0-9a-f-]{36}) ([!-~]{1,64})\n")
_NODE_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class LockError(MdclusterError):
    """Another process holds this node's lock file, or the lock directory is unusable."""


class ProcessLock:
    """A file lock that shows this incarnation to be alive, until `release` or the process exits."""

    def __init__(self, path: Path, fd: int, mapping: mmap.mmap | None = None) -> None:
        self.path = path
        self._fd = fd
        # The kernel waits for a dead process's AIO only when the last user of its address space,
        # which can be another process such as ps, is gone. Mapping the lock file keeps the lock
        # held until after that wait (kernel/fork.c, `__mmput`).
        self._mapping = mapping

    @classmethod
    def acquire(cls, lock_dir: Path, incarnation: Incarnation) -> ProcessLock:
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
                    f"the process lock {path} is held: "
                    f"another daemon runs as node {incarnation.node}"
                ) from None
            raise LockError(f"the process lock {path}: {error.strerror}") from None

    def release(self) -> None:
        """Unlock. Call this only when no I/O is in flight. The file stays, for others to read."""
        if self._mapping is not None:
            self._mapping.close()
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class ProcessFence:
    name = "process"
    deadline_s = DEADLINE_S

    def __init__(self, lock_dir: Path) -> None:
        self._lock_dir = lock_dir

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        return await asyncio.to_thread(confirm_by_lock, self._lock_dir, ask.incarnation)


def why_lock_unseen(lock_dir: Path, incarnation: Incarnation) -> str | None:
    """Return why this node could not see the incarnation's daemon exit, or None if it could."""
    if isinstance(opened := _open_lock_file(lock_dir, incarnation), NotConfirmed):
        return _UNSEEN_TEXT
    try:
        is_listed = (incarnation.node, incarnation.boot_id) in _read_incarnations(opened)
    except OSError:
        is_listed = False
    finally:
        os.close(opened)
    return None if is_listed else _UNSEEN_TEXT


def _open_lock_file(lock_dir: Path, incarnation: Incarnation) -> int | NotConfirmed:
    try:
        path = _lock_path(lock_dir, incarnation)
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError:
        return NotConfirmed(
            f"there is no process lock {path}: that node ran on another machine or with another "
            "lock_dir"
        )
    except (OSError, LockError) as error:
        return NotConfirmed(f"the process lock of node {incarnation.node} cannot be read: {error}")


def confirm_by_lock(lock_dir: Path, incarnation: Incarnation) -> Confirmed | NotConfirmed:
    if isinstance(fd := _open_lock_file(lock_dir, incarnation), NotConfirmed):
        return fd
    path = _lock_path(lock_dir, incarnation)
    try:
        return _evaluate_lock_file(fd, path, incarnation)
    except OSError as error:
        return NotConfirmed(f"the process lock {path} cannot be read: {error.strerror}")
    finally:
        os.close(fd)  # This also releases any shared lock that `_evaluate_lock_file` took.


def is_only_daemon(lock_dir: Path, me: NodeId) -> bool:
    """Return whether this is the only daemon on this machine. Only test clusters run several."""
    for path in lock_dir.glob("*.lock"):
        if path.stem != me and _NODE_UUID.fullmatch(path.stem):
            try:
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
            except OSError:
                continue
            try:
                if not _try_shared_lock(fd):
                    return False
            finally:
                os.close(fd)
    return True


def _evaluate_lock_file(fd: int, path: Path, incarnation: Incarnation) -> Confirmed | NotConfirmed:
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        return NotConfirmed(f"{path} is not a regular file")
    # Try the lock before reading: while this process holds it, no daemon can append to the file.
    free = _try_shared_lock(fd)
    incarnations = [Incarnation(NodeId(node), boot_id) for node, boot_id in _read_incarnations(fd)]
    if incarnation not in incarnations:
        return NotConfirmed(f"{path} does not name that incarnation of the node")
    is_last = incarnation == incarnations[-1]
    if is_last and not free:
        return NotConfirmed("its daemon is still alive; kill it, or wait until it answers")
    if why := service_locks.why_services_may_run(service_locks.lock_path(path.parent, incarnation)):
        return NotConfirmed(why, _SERVICES_RETRY_MS)
    return Confirmed("its daemon has exited" if is_last else "its daemon has restarted")


def _read_incarnations(fd: int) -> list[tuple[str, str]]:
    found = _INCARNATION_LINE.findall(os.pread(fd, _FILE_MAX_BYTES, 0))
    return [(node.decode(), boot_id.decode()) for node, boot_id in found]


def _append_incarnation(fd: int, incarnation: Incarnation) -> None:
    """Add `incarnation` to the lock file, and at times trim it to `LOCK_FILE_LINES_KEPT`."""
    line = f"mdcluster-life 1 {incarnation.node} {incarnation.boot_id}\n".encode()
    incarnations = _read_incarnations(fd)
    if len(incarnations) < 2 * LOCK_FILE_LINES_KEPT:
        os.pwrite(fd, line, os.fstat(fd).st_size)
        return
    kept = b"".join(
        f"mdcluster-life 1 {n} {b}\n".encode() for n, b in incarnations[-LOCK_FILE_LINES_KEPT:]
    )
    os.ftruncate(fd, 0)
    os.pwrite(fd, kept + line, 0)


def _try_shared_lock(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in (errno.EWOULDBLOCK, errno.EACCES):
            return False
        raise
    return True


def _lock_with_retries(fd: int) -> None:
    """Take the exclusive lock. Retry briefly, as `confirm_by_lock` may hold it for a moment."""
    for attempt in range(20):
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        except OSError as error:
            if attempt == 19 or error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                raise
            os.sched_yield()


def _lock_path(lock_dir: Path, incarnation: Incarnation) -> Path:
    """Return the lock file's path. The node UUID comes from the network, so validate it first."""
    if not _NODE_UUID.fullmatch(incarnation.node):
        raise LockError(f"{incarnation.node[:60]!r} is not a node UUID")
    return lock_dir / f"{incarnation.node}.lock"
