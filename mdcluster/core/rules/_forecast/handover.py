"""The time that is lost when the writer's role follows a failover to its new owner.

The lost owner leaves a resync, which only a writer that runs the array can do. So the writer hands
its role over as soon as the array is active on another node (`leader/reconciler.py`).

* If that node has no quorum without the witness and cannot use it, the cluster is without a writer
  until the next election.
* The next writer begins the wait for a candidate's agent anew, for each group that is not placed.
"""

from dataclasses import dataclass
from typing import Final

from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules._failover import takeover_delay_ms
from mdcluster.core.rules._forecast.index import Index
from mdcluster.core.rules._forecast.quorum import Side, Term, has_quorum
from mdcluster.core.rules._forecast.successor import Takeover

NEW_WRITER_STAYS_MS: Final = 10_000
"""This equals the writer's `WRITER_TRANSFER_WAIT_MS`, which a rule cannot import."""


@dataclass(frozen=True, slots=True)
class Start:
    """A failover's takeover, as it would go if the writer kept its role."""

    group: ArrayId
    released_ms: int
    takeover: Takeover

    @property
    def active_ms(self) -> int:
        return self.released_ms + self.takeover.wait_ms


def has_unelectable_node(index: Index, side: Side) -> bool:
    lacks_witness = any(index.facts[name].witness_problem for name in side.nodes)
    return lacks_witness and not has_quorum(index, side, with_witness=False)


class Handover:
    def __init__(self, index: Index, term: Term, starts: list[Start]) -> None:
        self._timing = index.situation.timing
        self._earliest_ms = term.elected_ms + NEW_WRITER_STAYS_MS if term.elected_ms else 0
        self._lease_end_ms = term.elected_ms + takeover_delay_ms(self._timing)
        self._on_writer = [one for one in starts if one.takeover.node == term.writer]
        self._starts = [one for one in starts if one.takeover.node != term.writer]
        at_risk = self._starts if has_unelectable_node(index, term.side) else []
        self._failing = [one for one in at_risk if index.facts[one.takeover.node].witness_problem]

    @property
    def pause_ms(self) -> int:
        """The pause of the arrays that stay. Nobody campaigns before a lease has passed."""
        return self._timing.lease_ms if self._failing else 0

    def delay_ms(self, start: Start) -> int:
        """Return how much later the group's services start."""
        election_ms = self._timing.election_max_ms if self._awaits_election(start) else 0
        return self._repeated_ms(start) + election_ms

    def _awaits_election(self, start: Start) -> bool:
        failed_ms = self._first_ms(self._failing)
        if failed_ms is None or any(one.active_ms == failed_ms for one in self._on_writer):
            return False  # A writer that has just got a resync of its own does that one first.
        # The writer notices the end of a fence at once, but that of a lease only with a heartbeat.
        lag_ms = self._timing.heartbeat_ms if start.released_ms == self._lease_end_ms else 0
        return failed_ms <= start.active_ms + lag_ms

    def _repeated_ms(self, start: Start) -> int:
        at_ms = self._first_ms([one for one in self._starts if one.group != start.group])
        if at_ms is None:
            return 0
        absent_ms, spent_ms = start.takeover.absent_ms, max(at_ms - start.released_ms, 0)
        if abs(absent_ms - spent_ms) <= self._timing.heartbeat_ms:
            return absent_ms // 4  # It is a race, which the group wins more often than not.
        return spent_ms if spent_ms < absent_ms else 0

    def _first_ms(self, starts: list[Start]) -> int | None:
        return min((max(one.active_ms, self._earliest_ms) for one in starts), default=None)
