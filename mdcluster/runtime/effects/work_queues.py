"""Work queues by key. Each non-empty queue has one task, which runs its work in order."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Hashable

from mdcluster.errors import MdclusterError

Work = Callable[[], Awaitable[None]]

QUEUE_LENGTH_MAX = 1024
QUEUE_COUNT_MAX = 16_384
UNTHROTTLED_QUEUES_MAX = 8
"""If more queues than this have work, only one queue's task starts per event loop iteration."""


class QueueFullError(MdclusterError):
    """A queue has overflowed, which means that earlier work is stuck."""


class WorkQueues:
    """Serial work queues by key. An exception that work raises is passed to `on_fatal_error`."""

    def __init__(self, on_fatal_error: Callable[[BaseException], None]) -> None:
        self._on_fatal_error = on_fatal_error
        self._work: dict[Hashable, deque[Work]] = {}
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}
        self._start_lock = asyncio.Lock()
        self._waiting_to_start = 0

    def put(self, key: Hashable, work: Work) -> None:
        """Run `work` after all earlier work of this key. Raise `QueueFullError` on overflow."""
        waiting = self._work.get(key)
        if waiting is None:
            if len(self._work) >= QUEUE_COUNT_MAX:
                raise QueueFullError(f"{QUEUE_COUNT_MAX} operations are already in progress")
            self._work[key] = deque([work])
            self._tasks[key] = asyncio.create_task(self._run(key))
        elif len(waiting) >= QUEUE_LENGTH_MAX:
            raise QueueFullError(f"{QUEUE_LENGTH_MAX} operations are queued for {key}")
        else:
            waiting.append(work)

    def busy(self, key: Hashable) -> bool:
        return key in self._work

    async def wait_idle(self, key: Hashable) -> None:
        task = self._tasks.get(key)
        if task is not None:
            await asyncio.wait([task])

    async def _run(self, key: Hashable) -> None:
        waiting = self._work[key]
        try:
            if self._waiting_to_start or len(self._work) > UNTHROTTLED_QUEUES_MAX:
                await self._wait_for_turn()
            while waiting:
                await waiting[0]()
                waiting.popleft()
        except Exception as error:  # noqa: BLE001 - any error here must stop the node
            self._on_fatal_error(error)
        finally:
            del self._work[key], self._tasks[key]

    async def _wait_for_turn(self) -> None:
        """Start one task per event loop iteration. A lost I/O lease queues work for every array,
        and starting all of it at once would delay heartbeats and lose the next lease too."""
        self._waiting_to_start += 1
        try:
            async with self._start_lock:
                await asyncio.sleep(0)
        finally:
            self._waiting_to_start -= 1

    async def close(self) -> None:
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
