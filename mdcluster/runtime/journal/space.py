"""Preallocation of disk space for the journal, and a warning when its file system is full."""

import ctypes
import logging
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.waits import WaitCause
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.tasks import every
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

RESERVE_BYTES: Final = 4 << 20
CHECK_INTERVAL_S: Final = 2.0
_FALLOC_FL_KEEP_SIZE: Final = 1
_LIBC: Final = ctypes.CDLL(None)


def preallocate(fd: int, length_bytes: int) -> None:
    """Preallocate `length_bytes` without changing the file's size. Errors are ignored."""
    _LIBC.fallocate64(fd, _FALLOC_FL_KEEP_SIZE, ctypes.c_int64(0), ctypes.c_int64(length_bytes))


class FreeSpaceMonitor:
    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir
        self._workers = Workers(urgency=Urgency.BACKGROUND)
        self._full = False

    async def run(self) -> None:
        async for _ in every(CHECK_INTERVAL_S, at_once=True):
            with suppress(OSError, IoTimeoutError):  # A failing disk shows in journal writes.
                call = partial(os.statvfs, self._path)
                found = await self._workers.run(str(self._path), int(CHECK_INTERVAL_S * 1000), call)
                full = found.f_bavail * found.f_frsize < RESERVE_BYTES and found.f_blocks > 0
                if full and not self._full:
                    log.warning("%s", self._warning_text)
                self._full = full

    @property
    def _warning_text(self) -> str:
        return f"the file system of {self._path} is full; the journal is using its reserve"

    def waiting(self, node: str) -> tuple[WaitInfo, ...]:
        if not self._full:
            return ()
        cause = WaitCause.STATE_DIRECTORY.value
        return (WaitInfo(node, self._warning_text, 0, cause, (node,), "you free space there"),)
