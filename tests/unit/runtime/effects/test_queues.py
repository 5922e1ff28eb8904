"""Work queues, which spread a burst so that the event loop can still serve sockets and timers."""

import asyncio
from collections import Counter
from functools import partial

from mdcluster.runtime.effects.work_queues import UNTHROTTLED_QUEUES_MAX, WorkQueues


class Burst:
    """Work queues that record the iteration of the event loop in which each job starts."""

    def __init__(self):
        self.errors, self.started, self.turn = [], {}, 0
        self.queues = WorkQueues(self.errors.append)
        self.release = asyncio.Event()

    def put(self, keys):
        for key in keys:
            self.queues.put(key, partial(self._work, key))

    async def _work(self, key):
        self.started[key] = self.turn
        await self.release.wait()

    async def spin(self, turns):
        for _ in range(turns):
            await asyncio.sleep(0)
            self.turn += 1


async def test_many_start_in_order_one_per_turn_although_none_ends():
    burst = Burst()
    burst.put(range(128))
    await burst.spin(50)
    burst.put(range(128, 140))
    await burst.spin(500)
    assert list(burst.started) == list(range(140))
    assert set(Counter(burst.started.values()).values()) == {1}
    await burst.queues.close()
    assert not burst.errors


async def test_a_few_start_at_once():
    burst = Burst()
    burst.put(range(UNTHROTTLED_QUEUES_MAX))
    await burst.spin(1)
    assert len(burst.started) == UNTHROTTLED_QUEUES_MAX
    await burst.queues.close()


async def test_close_drops_queued_work():
    burst = Burst()
    burst.put(range(128))
    await burst.spin(10)
    await burst.queues.close()
    await burst.spin(500)
    assert 0 < len(burst.started) < 10
    assert not any(map(burst.queues.busy, range(128)))
