"""Tells a blocking call that is slow, as on an overloaded host, from one that hangs."""

import re
import threading
from collections.abc import Callable
from pathlib import Path


class WatchedCall[T]:
    """A thread that hangs sleeps without waking. Its CPU time would be no proof of that, since a
    starved thread gets none either, and some kernels count it only in whole ticks."""

    def __init__(self, call: Callable[[], T]) -> None:
        self._call = call
        self._status: Path | None = None
        self._switches: list[bytes] = []

    def __call__(self) -> T:
        self._status = Path(f"/proc/self/task/{threading.get_native_id()}/status")
        return self._call()

    def is_working(self) -> bool:
        """Return whether the call waits for a CPU, or has had one since the previous question."""
        if self._status is None:
            return True
        try:
            status = self._status.read_bytes()
        except OSError:  # The thread has ended, so the result is on its way.
            return True
        before, self._switches = self._switches, re.findall(rb"ctxt_switches:\t(\d+)", status)
        return self._switches != before or b"State:\tR" in status
