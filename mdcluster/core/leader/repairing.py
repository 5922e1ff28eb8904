"""When the writer repairs in the background: at bad sectors first, and after a crash.

After a crash (`[resync] repair_after_crash`), one array is repaired at a time. A command that needs
md to be idle interrupts a repair, which then waits until its proposer has had time to ask again.
"""

from mdcluster.core.env import Env
from mdcluster.core.model import (
    ArrayId,
    ArrayState,
    BeginSync,
    CancelRepair,
    StopLooking,
    SyncKind,
)
from mdcluster.core.rules.bad_sectors import may_repair_range, span_of
from mdcluster.core.rules.crash_repair import is_repairing, may_repair


class RepairScheduler:
    """Schedules the repairs of all arrays."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._deferred_until_ms: dict[ArrayId, int] = {}
        self._busy_until_ms = 0  # renewed while some array is being repaired

    def defer(self, array: ArrayId) -> None:
        now_ms = self._env.now_ms
        waiting = {key: at for key, at in self._deferred_until_ms.items() if at > now_ms}
        self._deferred_until_ms = waiting | {array: now_ms + 2 * self._env.timing.retry_max_ms}

    def next_step(
        self, state: ArrayState, *, runs_here: bool, enabled: bool, stuck: bool = False
    ) -> BeginSync | StopLooking | CancelRepair | None:
        """The proposal that is due for an array with no other change pending.

        stuck: a recovery waits for room in the list of unreadable ranges. Only a repair makes room.
        """
        if state.repair_sectors is None and not state.suspect:
            return None
        if not enabled and state.repair_sectors is not None:
            return CancelRepair(state.uuid)
        now_ms = self._env.now_ms
        if now_ms < self._deferred_until_ms.get(state.uuid, 0):
            return StopLooking(state.uuid) if is_repairing(state) else None
        if runs_here and may_repair_range(state, beside_recovery=stuck) and not span_of(state):
            if state.sync is None or stuck:
                return BeginSync(state.uuid, SyncKind.REPAIR, background=True, ranged=True)
            return StopLooking(state.uuid) if is_repairing(state) else None
        begins = runs_here and may_repair(state) and now_ms >= self._busy_until_ms
        if begins or (runs_here and is_repairing(state)):
            self._busy_until_ms = now_ms + 4 * self._env.timing.heartbeat_ms
        return BeginSync(state.uuid, SyncKind.REPAIR, background=True) if begins else None
