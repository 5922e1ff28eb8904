"""The members that a host's md may have dropped by itself, without a commit.

md drops a member if a bitmap write fails, and acknowledges the writes in flight without it. A gate
holds that error, unless the member rejects the flush before the write. If the host then crashes,
such a write may have no bit on any member. A failure that was never sent to the host therefore does
not prove that the member has all acknowledged writes. The member gets a full recovery if:

* there are no error gates, so that any lost path can make md drop it;
* the host has not answered this writer, and may have run a release without error gates;
* the host has reported an error on it that no error gate held;
* this writer may have preempted the host on it, because a reservation conflict passes the gate.
  A member whose fence is deferred before that is preempted last, when the host can no longer write;
* an earlier writer may have done so, since no record of a preemption outlasts its term.

The writer cannot learn of a rejection that the host never reported (RISKS.md).
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.core.rules.sync.crash_repair import with_full_recovery


@dataclass(slots=True)
class DroppedMembers:
    """What the writer has learnt in this term about one array."""

    _known: set[tuple[Incarnation, DeviceId]] = field(default_factory=set)
    # The targets of each fence attempt that has not been found harmless.
    _attempts: dict[Incarnation, frozenset[DeviceId]] = field(default_factory=dict)

    def of(self, incarnation: Incarnation) -> frozenset[DeviceId]:
        known = frozenset(device for one, device in self._known if one == incarnation)
        return known | self._attempts.get(incarnation, frozenset())

    def on_failure_reported(self, sender: Incarnation, change: FailMember) -> None:
        if change.io_error and not change.unreachable:
            self._known.add((sender, change.device))

    def on_preemption_started(self, incarnation: Incarnation, targets: Iterable[DeviceId]) -> None:
        self.on_fence_pending(incarnation, ())
        self._attempts[incarnation] = frozenset(targets)

    def on_fence_pending(self, incarnation: Incarnation, unreachable: Collection[DeviceId]) -> None:
        """End an attempt. It has spared the whole array if one of its targets was unreachable."""
        targets = self._attempts.pop(incarnation, frozenset())
        if targets.isdisjoint(unreachable):
            self._known.update((incarnation, device) for device in targets)

    def on_committed(self, state: ArrayState, added: Collection[DeviceId]) -> None:
        """Forget the hosts that have left, and the members that md attaches anew."""
        self._known = {(x, d) for x, d in self._known if x in state.running and d not in added}
        self._attempts = {x: found for x, found in self._attempts.items() if x in state.running}


def with_full_recoveries(state: ArrayState, devices: Collection[DeviceId]) -> ArrayState:
    def judged(members: tuple[Member, ...]) -> tuple[Member, ...]:
        return tuple(with_full_recovery(m) if m.device in devices else m for m in members)

    return replace(state, members=judged(state.members), removed=judged(state.removed))
