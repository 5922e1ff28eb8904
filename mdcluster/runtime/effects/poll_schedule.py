"""The choice of the arrays whose members the header poll reads in each tick.

* An array with application I/O is read every `IN_USE_TICKS`, whatever that costs.
* All arrays are also read in turn. These turns slow down to stay within `CPU_SHARE`. Only the
  poll's own CPU time counts, so a busy array does not delay them.
"""

import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from mdcluster.core.model.ids import ArrayId
from mdcluster.runtime.poll_budget import CPU_SHARE

IN_USE_TICKS: Final = 3
TURN_TICKS_MAX: Final = 10


class PollSchedule:
    """`was_used` tells whether an array has had requests since the previous call for it."""

    def __init__(
        self, tick_s: float, arrays_per_turn: int, was_used: Callable[[ArrayId], bool]
    ) -> None:
        self._tick_s, self._arrays_per_turn, self._was_used = tick_s, arrays_per_turn, was_used
        self._tick = 0
        self._considered_at: dict[ArrayId, int] = {}  # when each was last read, or found idle
        self._waiting_for_turn: list[ArrayId] = []
        self._costs_s: deque[float] = deque()
        self._share_of_turn = 0.0  # of the arrays that the last tick has read
        self._debt_ticks = 0.0

    @contextmanager
    def counting_cost(self) -> Iterator[None]:
        """Charge this thread's CPU time to the poll. The block must not await."""
        began_s = time.thread_time()
        try:
            yield
        finally:
            self._costs_s.append(time.thread_time() - began_s)

    def next_batch(self, arrays: Collection[ArrayId], failing: Sequence[ArrayId]) -> list[ArrayId]:
        """Begin a tick, and return the arrays to read. Every turn includes `failing` arrays."""
        self._tick += 1
        turn = self._next_turn(arrays, failing) if self._can_afford_turn() else []
        considered = {array: self._considered_at.get(array, 0) for array in arrays}
        considered |= dict.fromkeys(turn, self._tick)
        stale = [array for array, tick in considered.items() if self._tick - tick >= IN_USE_TICKS]
        self._considered_at = considered | dict.fromkeys(stale, self._tick)
        batch = [*filter(self._was_used, stale), *turn]
        self._share_of_turn = len(turn) / len(batch) if batch else 0
        return batch

    def _can_afford_turn(self) -> bool:
        cost_s = sum(self._costs_s.popleft() for _ in range(len(self._costs_s)))
        cost_ticks = cost_s * self._share_of_turn / CPU_SHARE / self._tick_s
        self._debt_ticks = max(self._debt_ticks + min(cost_ticks, TURN_TICKS_MAX) - 1, 0)
        return self._debt_ticks < 1

    def _next_turn(self, arrays: Collection[ArrayId], failing: Sequence[ArrayId]) -> list[ArrayId]:
        due, count = self._waiting_for_turn or list(arrays), self._arrays_per_turn
        self._waiting_for_turn = due[count:]
        return [one for one in dict.fromkeys((*due[:count], *failing[:count])) if one in arrays]
