"""The rule for failing a member after a superblock write error (`[policy] path_retry_ms`).

Neither a short outage nor an outage of all storage may fail a member. So an unreachable member is
failed only after the reachable members have had all the data for the whole retry time.
"""

from typing import assert_never

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies import verdicts
from mdcluster.core.rules.geometry import survives_without


class SuperblockOutages:
    """Times members' outages. Without `path_retry_ms`, a write error fails a member at once."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._since_ms: dict[ArrayId, dict[DeviceId, int]] = {}  # outage start

    def within_path_retry_time(self, array: ArrayId, now_ms: int) -> bool:
        """Return whether a member has been unreachable, but for less than `path_retry_ms`."""
        since_ms = self._since_ms.get(array, {}).values()
        retry_ms = self._env.config.path_retry_ms or 0
        return any(now_ms - began_ms < retry_ms for began_ms in since_ms)

    def members_to_fail(
        self, state: ArrayState, failed: verdicts.FailedWrites, now_ms: int
    ) -> dict[DeviceId, FailureKind]:
        """Return the members to fail, given the errors of one attempt to write all superblocks."""
        before = self._since_ms.pop(state.uuid, {})
        retry_ms = self._env.config.path_retry_ms
        away: list[DeviceId] = []
        due: dict[DeviceId, FailureKind] = {}
        for device, verdict in failed:
            match verdict:
                case verdicts.Overwritten():
                    pass  # The header poll reports these together, as the array may need one.
                case verdicts.Unreachable():
                    away.append(device)
                case verdicts.Unusable() | verdicts.OwnedElsewhere() | verdicts.StillClaimed():
                    due[device] = FailureKind.NONE
                case _:
                    assert_never(verdict)
        if retry_ms is None:
            return due | dict.fromkeys(away, FailureKind.NONE)
        if away and survives_without(state, *away):
            since_ms = self._since_ms[state.uuid] = {d: before.get(d, now_ms) for d in away}
            due |= {d: FailureKind.UNREACHABLE for d in away if now_ms - since_ms[d] >= retry_ms}
        return due
