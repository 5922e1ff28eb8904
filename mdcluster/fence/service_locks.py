"""Locks that show that a failover's services have outlasted the embedded daemon that started them.

The failover agent holds an incarnation's lock until that incarnation's services are down. Until
then, the end of its daemon is no fence. The services also outlast an agent that crashes or is being
replaced, so only the removal of the lock's file shows that they are down. The file names the
kernel's boot, because it may lie on a disk, and no service outlasts a reboot.
"""

import fcntl
import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

from mdcluster.core.model.ids import Incarnation
from mdcluster.host.boot import read_boot_id

log = logging.getLogger(__name__)

_OPEN_FLAGS: Final = os.O_NOFOLLOW | os.O_NONBLOCK


def lock_path(lock_dir: Path, incarnation: Incarnation) -> Path:
    return lock_dir / quote(f"{incarnation.node}.{incarnation.boot_id}.services", safe="")


def why_services_may_run(path: Path) -> str | None:
    """Return the reason and its cure, or None if the services of this lock are down."""
    try:
        fd = os.open(path, _OPEN_FLAGS | os.O_RDONLY)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        if os.read(fd, 64) not in (b"", read_boot_id().encode()):
            return None
    except BlockingIOError:
        return "the services of its failover have not stopped; see the log of its failover agent"
    finally:
        os.close(fd)
    return (
        "the services of its failover have not stopped, and no failover agent runs; "
        f"start its daemon, or stop the services and remove {path}"
    )


class ServiceLocks:
    def __init__(self, inherited: set[str]) -> None:
        """`inherited` are the locks whose files the previous agent may have left."""
        self._fds: dict[str, int] = {}
        self._wanted = inherited
        self._reported: set[str] = set()

    def hold_only(self, paths: set[str]) -> None:
        """Release all other locks. The next call tries again to take one that has failed."""
        for path in self._wanted - paths:
            with suppress(OSError):
                os.unlink(path)
            if path in self._fds:
                os.close(self._fds.pop(path))
        for path in paths - self._fds.keys():
            try:
                self._fds[path] = _lock(path)
            except OSError as error:
                if path not in self._reported:
                    log.error("cannot lock %s: %s; check [paths] lock_dir", path, error.strerror)
        self._wanted = self._reported = paths


def _lock(path: str) -> int:
    fd = os.open(path, _OPEN_FLAGS | os.O_WRONLY | os.O_CREAT | os.O_SYNC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.write(fd, read_boot_id().encode())
    except OSError:
        os.close(fd)
        raise
    return fd
