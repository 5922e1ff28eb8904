"""Work in order, per key: one task for each key that has work, none for those without."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable

from mdcluster.errors import MdclusterError

Work = Callable[[], Awaitable[None]]

QUEUE_MAX = 1024
KEYS_MAX = 16_384
BURST_MAX = 8
"""With more keys at work than this, tasks start one at a time."""


class QueueFullError(MdclusterError):
    """More work was asked for than this node may keep: what should finish does not."""


class Queues:
    """`broken` is told what work raised; work handles by itself what is foreseen."""

    def __init__(self, broken: Callable[[BaseException], None]) -> None:
        self._broken = broken
        self._work: dict[Hashable, deque[Work]] = {}
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}
        self._turnstile = asyncio.Lock()
        self._at_turnstile = 0

    def put(self, key: Hashable, work: Work) -> None:
        """Start `work` when what was put under this key before has completed.

        Raises:
            QueueFullError: too much waits already.
        """
        waiting = self._work.get(key)
        if waiting is None:
            if len(self._work) >= KEYS_MAX:
                raise QueueFullError(f"{KEYS_MAX} operations are already in progress")
            self._work[key] = deque([work])
            self._tasks[key] = asyncio.create_task(self._run(key))
        elif len(waiting) >= QUEUE_MAX:
            raise QueueFullError(f"{QUEUE_MAX} operations are queued for {key}")
        else:
            waiting.append(work)

    def busy(self, key: Hashable) -> bool:
        return key in self._work

    async def idle(self, key: Hashable) -> None:
        """Return when nothing is under way or waits under this key."""
        task = self._tasks.get(key)
        if task is not None:
            await asyncio.wait([task])

    async def _run(self, key: Hashable) -> None:
        waiting = self._work[key]
        try:
            if self._at_turnstile or len(self._work) > BURST_MAX:
                await self._wait_for_turn()
            while waiting:
                await waiting[0]()
                waiting.popleft()
        except Exception as error:  # noqa: BLE001 - handed to the owner, which ends the node
            self._broken(error)
        finally:
            del self._work[key], self._tasks[key]

    async def _wait_for_turn(self) -> None:
        """A lost lease starts work for every array. In one turn of the event loop that would hold
        up the heartbeats, and so cost the next lease too."""
        self._at_turnstile += 1
        try:
            async with self._turnstile:
                await asyncio.sleep(0)
        finally:
            self._at_turnstile -= 1

    async def close(self) -> None:
        """Cancel what is under way and wait for its end."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
