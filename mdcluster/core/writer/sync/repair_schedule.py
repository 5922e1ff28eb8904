"""The schedule of background repairs. Bad sectors take priority over repairs after a crash.

After a crash, one array is repaired at a time. A command that md refuses during a sync
interrupts the repair for long enough that the command can be retried.
"""

from collections.abc import Callable

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.changes import BeginSync, CancelRepair, CancelScrub
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.sync import scrubs
from mdcluster.core.rules.sync.bad_sectors import may_repair_range, range_in_repair
from mdcluster.core.rules.sync.crash_repair import is_repairing, may_start_crash_repair


class RepairScheduler:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._deferred_until_ms: dict[ArrayId, int] = {}
        self._next_crash_repair_ms = 0  # until then, no other array starts its repair after a crash

    def defer(self, array: ArrayId) -> None:
        now_ms = self._env.now_ms
        waiting = {key: at for key, at in self._deferred_until_ms.items() if at > now_ms}
        self._deferred_until_ms = waiting | {array: now_ms + 2 * self._env.timing.retry_max_ms}

    def is_deferred(self, array: ArrayId) -> bool:
        return self._env.now_ms < self._deferred_until_ms.get(array, 0)

    def next_step(
        self,
        state: ArrayState,
        *,
        runs_here: bool,
        enabled: bool,
        stuck: bool = False,
        yields_turn: bool = False,
        is_turn_taken: Callable[[], bool],
    ) -> BeginSync | CancelScrub | CancelRepair | None:
        """Return the proposal that is due, if any. The array must have no pending change. `stuck`
        means that a recovery needs a repair to make room in `ArrayState.unreadable`.
        `yields_turn` means that the array's sync makes no progress, so other arrays go ahead.
        `is_turn_taken` finds a repair even if pending changes keep its array from being asked."""
        if self.is_deferred(state.uuid) and scrubs.running(state) and scrubs.gives_way(state):
            return CancelScrub(state.uuid, background=True)
        if state.repair_sectors is None and not state.suspect_ranges:
            return None
        if not enabled and state.repair_sectors is not None:
            return CancelRepair(state.uuid)
        now_ms = self._env.now_ms
        cancel = CancelScrub(state.uuid, background=bool(state.scrub or state.lasting_trust))
        interruption = cancel if is_repairing(state) else None
        if self.is_deferred(state.uuid):
            return interruption
        if (
            runs_here
            and may_repair_range(state, during_recovery=stuck)
            and not range_in_repair(state)
        ):
            if state.sync is None or stuck:
                return BeginSync(state.uuid, SyncKind.REPAIR, background=True, ranged=True)
            return interruption
        if scrubs.may_resume(state):  # A command goes before the repair after a crash.
            return None if range_in_repair(state) else interruption
        begins = (
            runs_here and may_start_crash_repair(state) and now_ms >= self._next_crash_repair_ms
        )
        if begins or (runs_here and is_repairing(state) and not yields_turn):
            self._next_crash_repair_ms = now_ms + 4 * self._env.timing.heartbeat_ms
        if begins and not is_turn_taken():
            return BeginSync(state.uuid, SyncKind.REPAIR, background=True)
        return None
