"""The schedule for syncing single-node (exclusive) arrays that no node has activated."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from mdcluster.core.backoff import doubled
from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import StartArray, StopArray
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.sync.unowned import is_sync_due
from mdcluster.core.writer.sync.writer_choice import due_sync

START_DELAY_MAX_MS: Final = 160_000
"""Longest delay before an array is started for a sync. Each unfinished sync doubles the delay."""


@dataclass(slots=True)
class _Schedule:
    start_ms: int
    delay_ms: int
    stop_requested: bool = False  # a command waits for the array to stop


class InactiveArraySyncs:
    """Starts single-node (exclusive) arrays that no node runs, to sync them, then stops them."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._schedules: dict[ArrayId, _Schedule] = {}

    def stop_for_command(self, array: ArrayId) -> None:
        """Have the array stopped, and keep it stopped long enough for a command to be retried."""
        delay_ms = self._env.config.unowned_sync_delay_ms
        until_ms = self._env.now_ms + max(delay_ms, 2 * self._env.timing.retry_max_ms)
        self._schedules[array] = _Schedule(until_ms, delay_ms, stop_requested=True)

    def forget(self, array: ArrayId) -> None:
        self._schedules.pop(array, None)

    def next_step(
        self, state: ArrayState, admit: Callable[[ArrayState], bool]
    ) -> StartArray | StopArray | None:
        """Return the start or stop that is due, if any. The array must have no pending change.
        `admit` can put off a start."""
        array, now_ms = state.uuid, self._env.now_ms
        schedule = self._schedules.get(array)
        if state.sync_only:
            wanted = schedule is not None and schedule.stop_requested and now_ms < schedule.start_ms
            if wanted or due_sync(state) is None:
                return StopArray(array, state.running[0].node)
        elif not is_sync_due(state):
            self.forget(array)
        elif schedule is None:
            delay_ms = self._env.config.unowned_sync_delay_ms
            self._schedules[array] = _Schedule(now_ms + delay_ms, delay_ms)
        elif now_ms >= schedule.start_ms and admit(state):
            delay_ms = doubled(schedule.delay_ms, START_DELAY_MAX_MS)
            self._schedules[array] = _Schedule(now_ms + delay_ms, delay_ms)
            return StartArray(array, node=self._env.me.node, sync_only=True)
        return None
