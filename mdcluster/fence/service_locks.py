"""Locks that show that a failover's services have outlasted the embedded daemon that started them.

The failover agent holds an incarnation's lock until that incarnation's services are down. Until
then, the end of its daemon is no fence.
"""

import fcntl
import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

from mdcluster.core.model.ids import Incarnation

log = logging.getLogger(__name__)

_OPEN_FLAGS: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK


def lock_path(lock_dir: Path, incarnation: Incarnation) -> Path:
    return lock_dir / quote(f"{incarnation.node}.{incarnation.boot_id}.services", safe="")


def is_held(path: Path) -> bool:
    try:
        fd = os.open(path, _OPEN_FLAGS)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False


class ServiceLocks:
    def __init__(self) -> None:
        self._fds: dict[str, int] = {}
        self._wanted: set[str] = set()

    def hold_only(self, paths: set[str]) -> None:
        """Release all other locks. The next call tries again to take one that has failed."""
        for path in self._fds.keys() - paths:
            with suppress(OSError):
                os.unlink(path)
            os.close(self._fds.pop(path))
        for path in paths - self._fds.keys():
            try:
                self._fds[path] = _lock(path)
            except OSError as error:
                if path not in self._wanted:
                    log.error("cannot lock %s: %s; check [paths] lock_dir", path, error.strerror)
        self._wanted = paths


def _lock(path: str) -> int:
    fd = os.open(path, _OPEN_FLAGS | os.O_CREAT, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(fd)
        raise
    return fd
