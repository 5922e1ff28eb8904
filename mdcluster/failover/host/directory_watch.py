"""Calls back when a file in some directories changes. It can miss one, so callers poll too."""

import asyncio
import ctypes
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

_IN_MODIFY, _IN_MOVE, _IN_CREATE, _IN_DELETE = 0x2, 0xC0, 0x100, 0x200
_EVENTS: Final = _IN_MODIFY | _IN_MOVE | _IN_CREATE | _IN_DELETE


class DirectoryWatch:
    def __init__(self, on_change: Callable[[], None]) -> None:
        self._libc, self._on_change = ctypes.CDLL(None), on_change
        self._fd: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._last_number = 0
        if self._fd >= 0:
            asyncio.get_running_loop().add_reader(self._fd, self._on_readable)

    def add(self, directories: Iterable[Path]) -> None:
        """A missing directory is passed over. A new one counts as changed, since it may have
        changed after the caller has last read it."""
        for directory in directories:
            number = self._libc.inotify_add_watch(self._fd, bytes(directory), _EVENTS)
            if number > self._last_number:
                self._last_number = number
                self._on_change()

    def close(self) -> None:
        if self._fd >= 0:
            asyncio.get_running_loop().remove_reader(self._fd)
            os.close(self._fd)

    def _on_readable(self) -> None:
        os.read(self._fd, 1 << 16)
        self._on_change()
