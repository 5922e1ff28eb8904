"""The schedule of background repairs. Bad sectors take priority over repairs after a crash.

After a crash (`[resync] repair_after_crash`), one array is repaired at a time. A command that needs
an idle md interrupts the repair, which stays off long enough for the command to be retried.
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
    def __init__(self, env: Env) -> None:
        self._env = env
        self._deferred_until_ms: dict[ArrayId, int] = {}
        self._busy_until_ms = 0  # no other crash repair starts before this time

    def defer(self, array: ArrayId) -> None:
        now_ms = self._env.now_ms
        waiting = {key: at for key, at in self._deferred_until_ms.items() if at > now_ms}
        self._deferred_until_ms = waiting | {array: now_ms + 2 * self._env.timing.retry_max_ms}

    def next_step(
        self, state: ArrayState, *, runs_here: bool, enabled: bool, stuck: bool = False
    ) -> BeginSync | StopLooking | CancelRepair | None:
        """Return the proposal that is due, if any. The array must have no pending change.

        `stuck` means that a recovery needs a repair to make room in the list of unreadable ranges.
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
