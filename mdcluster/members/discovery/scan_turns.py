"""The turns of the callers that want to scan all disks. One scan runs at a time."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

from mdcluster.scheduling.scheduler import Priority, Urgency, after_rush, current_priority

REST_PER_SCAN: Final = 8
"""Background callers leave this many scan times between two scans, and then share the next one."""
REST_MAX_S: Final = 10.0


def rest_after_s(scan_s: float) -> float:
    return min(REST_PER_SCAN * scan_s, REST_MAX_S)


class ScanTurns:
    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._urgencies: list[Urgency] = []
        # A scan is as urgent as the most urgent caller that waits for it.
        self._priority = Priority(Urgency.BACKGROUND)
        self._rest_until_s = 0.0

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        urgency = current_priority.get().urgency
        if urgency is Urgency.BACKGROUND:
            await asyncio.sleep(max(self._rest_until_s - time.monotonic(), 0))
            await after_rush()
        with self._waiting_with(urgency):
            async with self._lock:
                yield

    @contextmanager
    def scanning(self) -> Iterator[None]:
        began_s, token = time.monotonic(), current_priority.set(self._priority)
        try:
            yield
        finally:
            current_priority.reset(token)
            now_s = time.monotonic()
            self._rest_until_s = now_s + rest_after_s(now_s - began_s)

    @contextmanager
    def _waiting_with(self, urgency: Urgency) -> Iterator[None]:
        self._urgencies.append(urgency)
        self._priority.urgency = min(self._urgencies)
        try:
            yield
        finally:
            self._urgencies.remove(urgency)
            self._priority.urgency = min(self._urgencies, default=Urgency.BACKGROUND)
