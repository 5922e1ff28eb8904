"""A limit on the arrays that this node starts at once.

A start is mostly the kernel's work, which the scheduler does not count. Dozens of them would take
turns there, so that all ended late and other calls missed their deadlines. A turn lapses after a
while, so that a hung disk delays other arrays only briefly. A queue of starts counts as a rush,
which puts off the costly periodic checks.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from typing import Final

from mdcluster.scheduling.scheduler import SCHEDULER

STARTS_MAX: Final = 4
TURN_MAX_S: Final = 5.0


class StartTurns:
    def __init__(self) -> None:
        self._free = asyncio.Semaphore(STARTS_MAX)

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        must_wait = self._free.locked()
        await self._free.acquire()
        if must_wait:
            SCHEDULER.note_rush(TURN_MAX_S)
        with ExitStack() as held:
            held.callback(self._free.release)
            held.callback(asyncio.get_running_loop().call_later(TURN_MAX_S, held.close).cancel)
            yield
