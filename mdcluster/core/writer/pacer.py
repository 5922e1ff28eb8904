"""A limit on the arrays for which the writer begins a re-add, or a sync, at once.

When a storage box returns, every array needs both. Begun all together, their steps would take turns
in the daemons. Rounds would then miss their deadlines, and each array's writes would stay suspended
until all the others had finished too. Work counts only for a while, so that a long sync or a hung
disk delays no other array. Places go to the waiting arrays in order, so that arrays which keep
trying in vain cannot starve the rest. An array that no longer asks loses its turn.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.ids import ArrayId

SYNCS_MAX: Final = 4
RE_ADDS_MAX: Final = 8
COUNTS_FOR_MS: Final = 3000
_KEEPS_TURN_HEARTBEATS: Final = 2  # The reconciler asks for a waiting array at each heartbeat.


class Pacer:
    def __init__(self, env: Env, places: int) -> None:
        self._env, self._places = env, places
        self._began_ms: dict[ArrayId, int] = {}
        self._waiting: dict[ArrayId, int] = {}  # when each last asked, in order of arrival

    def admit(self, array: ArrayId) -> bool:
        since_ms = self._env.now_ms - COUNTS_FOR_MS
        self._began_ms = {x: at_ms for x, at_ms in self._began_ms.items() if at_ms > since_ms}
        if array in self._began_ms:
            return True
        self._waiting[array] = self._env.now_ms
        if array not in islice(self._still_waiting(), self._places - len(self._began_ms)):
            return False
        self._began_ms[array] = self._waiting.pop(array)
        return True

    def _still_waiting(self) -> Iterator[ArrayId]:
        since_ms = self._env.now_ms - _KEEPS_TURN_HEARTBEATS * self._env.timing.heartbeat_ms
        return (array for array, asked_ms in self._waiting.items() if asked_ms >= since_ms)

    def release(self, array: ArrayId) -> ArrayId | None:
        """Free the array's place, if it has one. Return the array that should get it."""
        if self._began_ms.pop(array, None) is None:
            return None
        self._waiting = {x: self._waiting[x] for x in self._still_waiting()}
        return next(iter(self._waiting), None)
