"""When a monitor of many arrays may skip their list, which is most of the cost of a poll."""

from collections.abc import Callable, Iterable
from typing import Final

from mdcluster.control.arrays import MdstatArray
from mdcluster.control.status import ClusterStatus

FEW_ARRAYS_MAX: Final = 64
AGE_MAX_MS: Final = 60_000
FETCHES_PER_CHANGE: Final = 2
"""The daemon announces a change before it applies it, so the first list may not show it yet."""
_Arrays = tuple[MdstatArray, ...]


class ArrayCache:
    def __init__(self, fetch: Callable[[], _Arrays]) -> None:
        self._fetch = fetch
        self._arrays: _Arrays = ()
        self._summary: object = None
        self._fetched_ms = self._fetches_due = 0

    @property
    def has_many(self) -> bool:
        return len(self._arrays) > FEW_ARRAYS_MAX

    def on_events(self, kinds: Iterable[str]) -> None:
        # Each array in use has a commit per minute. Those that matter also cause "changed".
        if set(kinds) - {"committed"}:
            self._fetches_due = FETCHES_PER_CHANGE

    def get(self, status: ClusterStatus, now_ms: int) -> _Arrays:
        summary = status.writer, status.health, {x.key for x in (*status.waiting, *status.problems)}
        is_current = (
            self.has_many
            and summary == self._summary
            and now_ms - self._fetched_ms < AGE_MAX_MS
            and not (self._fetches_due or any(array.sync for array in self._arrays))
        )
        if not is_current:
            self._arrays, self._summary, self._fetched_ms = self._fetch(), summary, now_ms
            self._fetches_due = max(self._fetches_due - 1, 0)
        return self._arrays
