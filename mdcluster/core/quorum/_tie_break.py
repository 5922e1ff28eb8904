"""The writer's decision to leave the witness to a node that it no longer hears.

A node that lacks only the witness's vote writes a `Bid` there, again and again. The writer steps
down if the bidder has the greater standing (`rules/_standing.py`), and an election follows.

* Safety does not depend on bids. A bid claims no term and no lease, and a writer may always resign.
* A dead node does not bid, so the writer never waits for one, not even when it has no carrier.
* The two never fence each other: the writer stays once a provider may have acted on the bidder.
* The decision lasts. Once a takeover is possible, only a long lack of carrier reverses it.
* A bidder that cannot win costs one election: the writer yields once per loss of contact.
"""

from collections.abc import Iterable
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.events import CarrierChanged
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model._feature_table import Feature
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.witness import Bid, WitnessRecord
from mdcluster.core.quorum.election import Election, Role
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules._failover import takeover_delay_ms
from mdcluster.core.rules._standing import SiteRank, Standing, may_yield, site_ranks, standing

CARRIER_PATIENCE_MS: Final = 30_000
"""How long only the bidder must have a carrier to reverse a decision. The ports of a switch that
has restarted come up one by one."""


class TieBreak:
    def __init__(self, env: Env, stable_state: StableState, election: Election) -> None:
        self._env = env
        self._stable_state = stable_state
        self._election = election
        self._has_carrier = True
        self._yielded_to: dict[NodeId, Incarnation] = {}
        # For each bidder that has a carrier while this node has none: its first and last such bid.
        self._carrier_bids_ms: dict[NodeId, tuple[int, int]] = {}

    def on_carrier_changed(self, ev: CarrierChanged) -> None:
        self._has_carrier = ev.has_carrier

    def bid(self) -> Bid | None:
        """Return this node's bid, if the witness's vote would make it the writer."""
        cluster, election = self._stable_state.cluster, self._election
        assert cluster.witness is not None
        is_campaigning = election.role is Role.PRE_CANDIDATE and not election.ineligible_reason
        could_win = is_campaigning and election.could_win(cluster, cluster.witness.id)
        if not could_win or not cluster.supports(Feature.TIE_BREAK_BIDS):
            return None
        return Bid(self._env.me.boot_id, self._has_carrier)

    def judge(self, renewed: Iterable[WitnessRecord], detector: FailureDetector) -> None:
        """Step down if a record that has changed since the last access has a winning bid."""
        self._yielded_to = {n: x for n, x in self._yielded_to.items() if not detector.alive(n)}
        for record in renewed:
            if record.bid is None:
                continue
            bidder = Incarnation(record.node, record.bid.boot_id)
            if not self._may_yield_to(bidder, detector):
                continue
            ours = self._standing(self._env.name, detector.candidates(), self._has_carrier)
            theirs = self._standing(record.name, {bidder}, record.bid.has_carrier)
            is_overdue = theirs.has_carrier > ours.has_carrier and self._note_carrier_bid(bidder)
            if theirs > ours and (is_overdue or self._is_undecided(bidder, detector)):
                self._yielded_to[bidder.node] = bidder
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
            and self._yielded_to.get(bidder.node) != bidder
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

    def _standing(self, name: str, side: set[Incarnation], has_carrier: bool) -> Standing:
        stored = self._stable_state
        states = filter(None, map(stored.array, stored.entries))
        site = site_ranks(self._env.config.node_specs, states).get(name, SiteRank.ORDINARY)
        return standing(stored.cluster, side, site, has_carrier=has_carrier)


def _advantage(theirs: Standing, ours: Standing) -> str:
    if theirs.has_carrier != ours.has_carrier:
        return "still has a network link"
    if theirs.site is ours.site:
        return "runs more failovers"
    if ours.site is SiteRank.LACKS_DATA:
        return "is at a site with a full copy"
    return "is at the preferred site"
