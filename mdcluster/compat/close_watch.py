"""Notification whenever a process closes an array's device, by inotify(7)."""

import asyncio
import ctypes
import logging
import os
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from mdcluster.core.model.ids import ARRAYS_MAX
from mdcluster.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

IN_CLOSE: Final = 0x18
IN_IGNORED: Final = 0x8000
CALLBACK_DEADLINE_MS: Final = 1000
_EVENT: Final = struct.Struct("=iIII")  # struct inotify_event: wd, mask, cookie, len (always 0)
_libc = ctypes.CDLL(None, use_errno=True)


class CloseWatch:
    """Watches devices and runs a callback in a thread after a close. Closes may be coalesced."""

    def __init__(self) -> None:
        self._fd = -1
        self._callbacks: dict[int, Callable[[], None]] = {}
        self._pending_watches: set[int] = set()
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._workers = Workers(ARRAYS_MAX)

    def watch(self, path: str, callback: Callable[[], None]) -> None:
        """Run `callback` now and after each close of `path`. The callback must not open `path`."""
        if self._fd < 0:
            self._fd = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
            if self._fd >= 0:
                asyncio.get_running_loop().add_reader(self._fd, self._read)
        number = -1 if self._fd < 0 else _libc.inotify_add_watch(self._fd, path.encode(), IN_CLOSE)
        if number < 0:
            log.warning(
                "%s: its page cache may go stale (inotify: %s); run blockdev --flushbufs",
                *(path, os.strerror(ctypes.get_errno())),
            )
            return
        self._callbacks[number] = callback
        self._schedule(number)

    def close(self) -> None:
        self._pending_watches.clear()
        if self._fd >= 0:
            asyncio.get_running_loop().remove_reader(self._fd)
            os.close(self._fd)
            self._fd = -1

    def _read(self) -> None:
        with suppress(BlockingIOError):
            for number, mask, _, _ in _EVENT.iter_unpack(os.read(self._fd, 256 * _EVENT.size)):
                if mask & IN_IGNORED:
                    self._callbacks.pop(number, None)
                else:  # A watch number of -1 means that the event queue has overflowed.
                    for one in [*self._callbacks] if number < 0 else [number]:
                        self._schedule(one)

    def _schedule(self, number: int) -> None:
        self._pending_watches.add(number)
        if number not in self._tasks:
            self._tasks[number] = asyncio.create_task(self._run(number))

    async def _run(self, number: int) -> None:
        try:
            while number in self._pending_watches and (callback := self._callbacks.get(number)):
                self._pending_watches.discard(number)
                with suppress(IoTimeoutError, OSError):  # A timed-out callback keeps running.
                    await self._workers.run(f"close {number}", CALLBACK_DEADLINE_MS, callback)
        finally:
            del self._tasks[number]
