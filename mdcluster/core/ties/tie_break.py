"""The writer's decision to leave the witness to a node that it no longer hears.

A node that lacks only the witness's vote writes a `Bid` there, again and again. The writer steps
down if the bidder has the greater standing (`rules/standing.py`), and an election follows.

* Safety does not depend on bids. A bid claims no term and no lease, and a writer may always resign.
* A dead node does not bid, so the writer never waits for one, not even when it has no carrier.
* The two never fence each other: the writer stays once a provider may have acted on the bidder.
* The decision lasts. Once a takeover is possible, only a long lack of carrier reverses it.
* A bidder that cannot win costs one election: the writer yields once per loss of contact. A writer
  that could serve nothing yields a few times, since it may be elected again by bad luck.
* Both sides probe their storage. The bidder counts only the members that have answered, and the
  writer all that have not failed yet. So it never yields because its own probes began later.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.events import CarrierChanged
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.model.witness import Bid, WitnessRecord
from mdcluster.core.quorum.election import Election, Role
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.failover.fitness import Condition
from mdcluster.core.rules.failover.lifecycle import takeover_delay_ms
from mdcluster.core.rules.standing import (
    Party,
    SiteRank,
    Standing,
    backers,
    may_bid,
    may_try_to_win,
    may_yield,
    site_ranks,
    standing,
    surveyed_arrays,
)
from mdcluster.core.ties.storage_survey import StorageSurvey

CARRIER_PATIENCE_MS: Final = 30_000
"""How long only the bidder must have a carrier to reverse a decision. The ports of a switch that
has restarted come up one by one."""
USELESS_YIELDS_MAX: Final = 3

_Reported = Callable[[Incarnation], Condition]


class TieBreak:
    """`condition` returns this node's condition, to which the survey adds its storage."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        condition: Callable[[], Condition],
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._condition = condition
        self.survey = StorageSurvey(env)
        self._has_carrier = True
        self._yielded_to: dict[Incarnation, int] = {}  # how often, in this loss of contact
        # For each bidder that has a carrier while this node has none: its first and last such bid.
        self._carrier_bids_ms: dict[NodeId, tuple[int, int]] = {}

    def on_carrier_changed(self, ev: CarrierChanged) -> None:
        self._has_carrier = ev.has_carrier

    def on_writer_seen(self) -> None:
        """Probe the storage if the writer, which has renewed its lease on the witness, is silent.
        The probes begin before the campaign, so that the first bid can have their results."""
        heard_ms, timing = self._election.writer_heard_ms, self._env.timing
        silent_ms = 0 if heard_ms is None else self._env.now_ms - heard_ms
        if timing.suspect_ms < silent_ms < timing.election_max_ms or self._could_win:
            self.survey.update(self._surveyed())

    @property
    def _could_win(self) -> bool:
        """Whether the witness's vote would make this node the writer."""
        cluster, election = self._stable_state.cluster, self._election
        assert cluster.witness is not None
        is_campaigning = election.role is Role.PRE_CANDIDATE and not election.ineligible_reason
        return (
            is_campaigning
            and election.could_win(cluster, cluster.witness.id)
            and cluster.supports(Feature.TIE_BREAK_BIDS)
            and may_try_to_win(cluster, self._env.name, self._condition())
        )

    def bid(self) -> Bid | None:
        if not self._could_win:
            return None
        bid, states = Bid(self._env.me.boot_id, self._has_carrier), self._surveyed()
        unreached = {m.device for state in states for m in state.in_sync} - self.survey.reached
        cluster = self._stable_state.cluster
        if not cluster.supports(Feature.FITNESS_IN_TIES):
            return bid if may_bid(cluster, states, unreached) else None
        condition = self._condition()
        everything = (failover.key for failover in cluster.failovers)
        return replace(
            bid,
            is_ready=condition.is_ready,
            doubtful=tuple(sorted(condition.doubtful if condition.can_store else everything)),
            unreached=tuple(sorted(unreached)),
        )

    def judge(
        self, renewed: Iterable[WitnessRecord], detector: FailureDetector, reported: _Reported
    ) -> None:
        """Step down if a record that has changed since the last access has a winning bid."""
        self._yielded_to = {x: n for x, n in self._yielded_to.items() if not detector.alive(x.node)}
        for record in renewed:
            if record.bid is None:
                continue
            bidder = Incarnation(record.node, record.bid.boot_id)
            if not self._may_yield_to(bidder, detector):
                continue
            ours, theirs = self._standings(record.name, record.bid, detector, reported)
            is_overdue = theirs.has_carrier > ours.has_carrier and self._note_carrier_bid(bidder)
            is_useless = theirs.able > ours.able == 0 or theirs.arrays > ours.arrays == 0
            yields = self._yielded_to.get(bidder, 0)
            if yields >= (USELESS_YIELDS_MAX if is_useless else 1):
                continue
            if theirs > ours and (is_overdue or self._is_undecided(bidder, detector)):
                self._yielded_to[bidder] = yields + 1
                why = _advantage(theirs, ours)
                self._election.step_down(f"it has lost contact with {record.name}, which {why}")
                return

    def _may_yield_to(self, bidder: Incarnation, detector: FailureDetector) -> bool:
        env, cluster = self._env, self._stable_state.cluster
        voter = cluster.voter(bidder.node)
        return (
            self._election.may_open_gate
            and voter is not None
            and voter.name not in env.config.revoked
            and may_yield(cluster, len(detector.candidates()))
            and not detector.alive(bidder.node)
            and env.now_ms - detector.last_request_ms(bidder) > env.timing.suspect_ms
            and not detector.may_have_been_hit(bidder)
        )

    def _is_undecided(self, bidder: Incarnation, detector: FailureDetector) -> bool:
        silent_ms = self._env.now_ms - detector.last_request_ms(bidder)
        return silent_ms < takeover_delay_ms(self._env.timing)

    def _note_carrier_bid(self, bidder: Incarnation) -> bool:
        """Record that only the bidder has a carrier, and return whether that has long been so."""
        now_ms = self._env.now_ms
        first_ms, last_ms = self._carrier_bids_ms.get(bidder.node, (now_ms, now_ms))
        if now_ms - last_ms > self._env.timing.witness_lease_ms:
            first_ms = now_ms
        self._carrier_bids_ms[bidder.node] = first_ms, now_ms
        return now_ms - first_ms >= CARRIER_PATIENCE_MS

    def _states(self) -> dict[ArrayId, ArrayState]:
        stored = self._stable_state
        return {state.uuid: state for state in filter(None, map(stored.array, stored.entries))}

    def _surveyed(self) -> list[ArrayState]:
        return surveyed_arrays(self._stable_state.cluster, self._states())

    def _standings(
        self, name: str, bid: Bid, detector: FailureDetector, reported: _Reported
    ) -> list[Standing]:
        """Return the standing of this writer's side, and that of the bidder."""
        env, cluster, surveyed = self._env, self._stable_state.cluster, self._surveyed()
        own, others = Condition(), detector.candidates() - {env.me}
        side = {env.name_of(one.node): Condition() for one in others}
        if cluster.supports(Feature.FITNESS_IN_TIES):
            self.survey.update(surveyed)
            own = replace(self._condition(), unreached=self.survey.lost)
            side = {env.name_of(one.node): reported(one) for one in others}
        ranks = site_ranks(env.config.node_specs, self._states().values())
        told = Condition(bid.is_ready, frozenset(bid.doubtful), frozenset(bid.unreached))
        behind = backers(cluster, {env.name, *side})
        parties = (
            Party(env.name, side, ranks.get(env.name, SiteRank.ORDINARY), self._has_carrier, own),
            Party(name, {}, ranks.get(name, SiteRank.ORDINARY), bid.has_carrier, told, behind),
        )
        return [standing(cluster, surveyed, party) for party in parties]


def _advantage(theirs: Standing, ours: Standing) -> str:
    if theirs.arrays > ours.arrays:
        return "reaches more of the storage"
    if (theirs.fit, theirs.able) != (ours.fit, ours.able):
        return "could serve more failovers"
    if not ours.can_store:
        return "can write its journal"
    if theirs.has_carrier != ours.has_carrier:
        return "still has a network link"
    if theirs.site is ours.site:
        return "runs more guests and failovers"
    if ours.site is SiteRank.LACKS_DATA:
        return "is at a site with a full copy"
    return "is at the preferred site"
