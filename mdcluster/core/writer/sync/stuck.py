"""The syncs for which the writer should not keep its role, since they make no progress."""

from collections.abc import Iterable, Mapping
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.sync import scrubs
from mdcluster.core.rules.sync.crash_repair import may_start_crash_repair
from mdcluster.core.writer.sync.job import SyncJob
from mdcluster.core.writer.sync.writer_choice import due_sync

HELD_MAX_MS: Final = 30_000
"""A sync is also stuck if a change of its array has kept it from copying for this long."""
STALLED_MAX_MS: Final = 10_000
"""The same for a sync whose disk does not answer. A shorter stall may be a change of paths."""


class StuckSyncs:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._held_since_ms: dict[tuple[ArrayId, int, int], int] = {}  # by array, serial, position

    def find(self, states: Iterable[ArrayState], jobs: Mapping[ArrayId, SyncJob]) -> set[ArrayId]:
        """Return the arrays on this node whose sync is stuck."""
        now_ms, earlier = self._env.now_ms, self._held_since_ms
        self._held_since_ms, stuck = {}, set()
        for state in states:
            job = jobs.get(state.uuid)
            if self._env.me not in state.running or due_sync(state) is None:
                continue
            is_stalled = job is not None and job.is_stalled
            if job is not None and job.keeps_failing:
                stuck.add(state.uuid)
            elif is_stalled or (job.awaits_change if job else not _awaits_repair_turn(state)):
                key = state.uuid, state.last_sync_serial, job.progress()[0] if job else 0
                self._held_since_ms[key] = earlier.get(key, now_ms)
                limit_ms = STALLED_MAX_MS if is_stalled else HELD_MAX_MS
                if now_ms - self._held_since_ms[key] >= limit_ms:
                    stuck.add(state.uuid)
        return stuck


def _awaits_repair_turn(state: ArrayState) -> bool:
    """Repairs after a crash run one at a time. Another writer would have to wait as well."""
    return may_start_crash_repair(state) and not scrubs.may_resume(state)
