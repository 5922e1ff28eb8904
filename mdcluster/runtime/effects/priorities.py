"""The urgency of each effect's blocking work.

All work of one array shares a `Priority`, which is that of its most urgent unfinished effect. The
array's work runs in order, so a member failure also speeds up whatever is queued ahead of it.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from mdcluster.core import effects
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId
from mdcluster.scheduling.scheduler import PRIORITIES, Priority, Urgency

_HOLDING_WRITES: Final = (
    effects.Fence,
    effects.ReadLeaveRecords,
    effects.ProbeMember,
    effects.FailEarly,
    effects.UnblockMembers,
    effects.SampleMemberStates,
    effects.ResumeWrites,
    effects.SuspendAllWrites,
    effects.SetSuspendedRange,
    effects.LimitSync,
    effects.StopSync,
    effects.AllowReads,
    effects.LeaveArray,
)
_PREPARING_SYNC: Final = (effects.SetBits, effects.MergeBits, effects.ZeroSlot)


@dataclass(slots=True)
class _ArrayWork:
    priority: Priority = field(default_factory=lambda: Priority(Urgency.BACKGROUND))
    unfinished: Counter[Urgency] = field(default_factory=Counter)


@dataclass(frozen=True, slots=True)
class WorkOrigin:
    """The effect that some work is for."""

    array: ArrayId | None
    urgency: Urgency


class Priorities:
    def __init__(self) -> None:
        self._work: dict[ArrayId, _ArrayWork] = {}
        self._states: dict[tuple[type, ArrayId], ArrayState] = {}  # as last written and applied
        self._suspended: set[ArrayId] = set()  # A commit may end these arrays' suspended range.

    def cause_of(self, effect: effects.Effect) -> WorkOrigin:
        if isinstance(effect, effects.Apply | effects.WriteSuperblocks):
            state = effect.entry.state
            before = self._states.pop((type(effect), state.uuid), None)
            before = before or self._states.get((effects.Apply, state.uuid))
            if not state.released:
                self._states[type(effect), state.uuid] = state
            if state.uuid in self._suspended:
                return WorkOrigin(state.uuid, Urgency.WRITES)
            return WorkOrigin(state.uuid, urgency_of_commit(before, state))
        if isinstance(effect, effects.AllowReads) and not effect.until_ms:
            return WorkOrigin(
                None, Urgency.LEASE
            )  # A spectator serves stale reads until this has run.
        array: ArrayId | None = getattr(effect, "array", None)
        if isinstance(effect, effects.SetSuspendedRange | effects.LeaveArray):
            self._suspended.discard(effect.array)
        if isinstance(effect, effects.SetSuspendedRange) and effect.lo_sectors < effect.hi_sectors:
            self._suspended.add(effect.array)
        if isinstance(effect, _HOLDING_WRITES):
            return WorkOrigin(array, Urgency.WRITES)
        is_repair = isinstance(effect, _PREPARING_SYNC) or self._is_re_add(effect)
        return WorkOrigin(array, Urgency.REPAIR if is_repair else Urgency.START)

    def _is_re_add(self, effect: effects.Effect) -> bool:
        if isinstance(effect, effects.WriteNonces):
            devices = [member.device for member in effect.members]
        elif isinstance(effect, effects.PrepareDevices):
            devices = [claim.device for claim in effect.claims if claim.nonce]
        else:
            return False
        state = self._states.get((effects.Apply, effect.array))
        return state is not None and any(map(state.member, devices))

    def begin(self, cause: WorkOrigin) -> tuple[Priority, Callable[[], None]]:
        """Note queued work. Return its priority, and a function to call when it has ended."""
        array, urgency = cause.array, cause.urgency
        if array is None:
            return PRIORITIES[urgency], lambda: None
        work = self._work.setdefault(array, _ArrayWork())

        def count(change: int) -> None:
            work.unfinished[urgency] += change
            work.priority.urgency = min(+work.unfinished, default=Urgency.BACKGROUND)
            if not work.unfinished.total():
                del self._work[array]

        count(1)
        return work.priority, lambda: count(-1)


def urgency_of_commit(before: ArrayState | None, after: ArrayState) -> Urgency:
    if before is None:
        return Urgency.START
    drops_member = not {m.device for m in before.writable} <= {m.device for m in after.writable}
    ends_sync = before.sync is not None and after.sync is None
    if drops_member or ends_sync:
        return Urgency.WRITES
    if before == after:  # A new writer repeats the commit, and may have a failure to finish.
        return Urgency.START if after.degraded else Urgency.REPAIR
    is_repair = before.degraded or after.sync is not None
    return Urgency.REPAIR if is_repair and before.running == after.running else Urgency.START
