"""A limit on the arrays for which the writer begins a re-add, or a sync, at once.

When a storage box returns, every array needs both. Begun all together, their steps would take turns
in the daemons. Rounds would then miss their deadlines, and each array's writes would stay suspended
until all the others had finished too. Work counts only for a while, so that a long sync or a hung
disk delays no other array.
"""

from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.ids import ArrayId

SYNCS_MAX: Final = 4
RE_ADDS_MAX: Final = 8
COUNTS_FOR_MS: Final = 3000


class Pacer:
    def __init__(self, env: Env, places: int) -> None:
        self._env, self._places = env, places
        self._began_ms: dict[ArrayId, int] = {}
        self._waiting: dict[ArrayId, None] = {}  # in order of arrival

    def admit(self, array: ArrayId) -> bool:
        since_ms = self._env.now_ms - COUNTS_FOR_MS
        self._began_ms = {x: at_ms for x, at_ms in self._began_ms.items() if at_ms > since_ms}
        if array not in self._began_ms and len(self._began_ms) >= self._places:
            self._waiting[array] = None
            return False
        self._waiting.pop(array, None)
        self._began_ms.setdefault(array, self._env.now_ms)
        return True

    def release(self, array: ArrayId) -> ArrayId | None:
        """Free the array's place, if it has one. Return the array that should get it."""
        if self._began_ms.pop(array, None) is None or not self._waiting:
            return None
        del self._waiting[successor := next(iter(self._waiting))]
        return successor
