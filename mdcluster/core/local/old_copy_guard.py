"""Stopping this node's I/O to an array when it finds an old copy (`rules/copies/views.py`)."""

from dataclasses import dataclass

from mdcluster.core.env import Env
from mdcluster.core.events import MembersOverwritten
from mdcluster.core.local.departures import Departures, Rejoin
from mdcluster.core.local.proposer import Proposer
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.local.replica import Replica
from mdcluster.core.model.foreign_writes import ForeignWriteKind
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.copies import views


@dataclass(frozen=True, slots=True)
class OldCopyGuard:
    env: Env
    replica: Replica
    departures: Departures
    proposer: Proposer
    read_leases: ReadLeases

    def on_members_overwritten(self, ev: MembersOverwritten) -> None:
        state, found = self.replica.newest_state(ev.array), ev.verdicts()
        old = frozenset(x for x, one in found.items() if one.kind is ForeignWriteKind.OLD_COPY)
        self.read_leases.note_old_copies(ev.array, old)
        if state is not None and (needed := views.must_stop(state, found)):
            self.leave(ev.array, needed.text)
        else:
            self.departures.members_overwritten(ev)

    def leave(self, array: ArrayId, why: str) -> None:
        """Leave without failing a member. The writer refuses a join while the copy is old."""
        state = self.replica.newest_state(array)
        if state is not None and self.env.me in state.running and array not in self.departures.left:
            self.proposer.fail_starts(array, f"{state.name} cannot run on {self.env.name}: {why}")
            self.departures.leave(array, why, rejoin=Rejoin.AT_ONCE)
