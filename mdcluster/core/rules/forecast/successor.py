"""The fourth question: which node would serve a failover after its owner.

The candidates are tried in the writer's order, because an attempt that fails can still cost a
member that the next candidate needs.
"""

from collections.abc import Collection, Set
from dataclasses import dataclass, replace

from mdcluster.core.model import failover as model
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.core.rules.failover import lifecycle as rules
from mdcluster.core.rules.failover import retries as policy
from mdcluster.core.rules.failover.fitness import has_doubts
from mdcluster.core.rules.forecast import copies
from mdcluster.core.rules.forecast.index import Index
from mdcluster.core.rules.forecast.outcomes import Obstacle, OutcomeCause
from mdcluster.core.rules.forecast.quorum import Side, unstorable


@dataclass(frozen=True, slots=True)
class Takeover:
    node: str
    wait_ms: int  # from the release of the arrays until the node begins to start the services
    failed: frozenset[DeviceId]
    costs: tuple[
        OutcomeCause, ...
    ]  # the members that fail only because a candidate cannot reach them


class Succession:
    """Predicts which node the writer would choose for a failover that has lost its owner.
    `failed` has the members that have failed by then, so a start does not wait for them.
    The `small` nodes lack the memory for all guests."""

    def __init__(
        self,
        index: Index,
        failover: model.Failover,
        side: Side,
        failed: Set[DeviceId],
        small: Collection[str] = (),
    ) -> None:
        self._small = small
        self._index = index
        self._failover = replace(failover, ownership=None)
        self._states = [index.situation.arrays[array] for array in failover.arrays]
        self._side = side
        self._failed = {*failed, *side.given_up}
        self._wait_ms = 0
        self._costs: list[OutcomeCause] = []

    def among(self, nodes: Set[str], *, is_new_term: bool = False) -> Takeover | OutcomeCause:
        index, situation = self._index, self._index.situation
        eligible = policy.eligible_nodes(situation.cluster, self._failover, sorted(nodes))
        ready = [name for name in eligible if not index.facts[name].agent_problem]
        # A node that cannot store the new term never reports, and the writer waits for that report.
        awaits_report = is_new_term and unstorable(index, eligible) is not None
        refusals: dict[str, OutcomeCause] = {}
        while not policy.gives_up(self._failover):
            left = [name for name in ready if name not in refusals]
            if all(unfitness(index, self._failover, name) for name in left):
                break
            node = self._best(left)
            if refusal := self.admit(node):
                refusals[node] = refusal
                continue
            awaits_agent = ready != eligible and policy.awaits_agents(self._failover)
            absent_ms = situation.timing.evict_ms if awaits_agent or awaits_report else 0
            self._wait_ms += max(policy.pause_ms(self._failover, situation.timing), absent_ms)
            if not (unfit := unfitness(index, self._failover, node)):
                return self.takeover(node)
            failed = policy.with_failure(self._failover, node, unfit.detail)
            cause = model.Cause.SERVICE_FAILED
            self._failover = replace(failed, cause=cause, former_owner=node, target="")
        causes = (refusals.get(x) or unfitness(index, self._failover, x) for x in eligible)
        return next(filter(None, causes), None) or self._why_no_candidate(nodes)

    def admit(self, node: str) -> OutcomeCause | None:
        """Simulate the activation of the arrays on the node, and return why it would fail."""
        if refusal := self._activate(node):
            return refusal
        if why := self._index.facts[node].driver_problem:
            self._wait_ms += self._index.situation.timing.apply_deadline_ms
            return OutcomeCause(Obstacle.UNFIT, (node,), (), why)
        return None

    def takeover(self, node: str) -> Takeover:
        """Return the time and the members that the activations so far have cost."""
        return Takeover(node, self._wait_ms, frozenset(self._failed), tuple(self._costs))

    def _best(self, names: list[str]) -> str:
        index, key = self._index, self._failover.key
        unfit = [x for x in names if any(one.group == key for one in index.facts[x].unfit)]
        doubted = [name for name in names if has_doubts(self._failover, name, index.reported(name))]
        doubted += self._small
        nodes = {name: Incarnation(index.ids[name], "") for name in names}
        states = [copies.with_failed(state, self._failed) for state in self._states]
        return rules.best_node(self._failover, nodes, states, index.sites, unfit, doubted)

    def _activate(self, node: str) -> OutcomeCause | None:
        """Simulate the start of each array on the node, and return the first refusal, if any.
        Members that are missing there count as failed from then on, also for later candidates."""
        for state in self._states:
            gone = self._failed | self._side.lost
            if refusal := copies.start_refusal(self._index, node, state, gone, self._side.nodes):
                return refusal
            missing = {one for one in copies.devices_left(state, self._failed) if one in gone}
            if cost := copies.unreachable(self._index, node, state, gone):
                self._costs.append(cost)
                missing.update(cost.devices)
            if missing:
                self._failed |= missing
                self._wait_ms += self._index.situation.degraded_wait_ms
        return None

    def _why_no_candidate(self, nodes: Set[str]) -> OutcomeCause:
        index, cluster = self._index, self._index.situation.cluster
        listed = self._failover.config.nodes or tuple(index.ids)
        if drained := tuple(x for x in listed if x in cluster.drained and x in nodes):
            return OutcomeCause(Obstacle.DRAINED, drained)
        if unknown := tuple(x for x in listed if cluster.voter_named(x) is None):
            return OutcomeCause(Obstacle.NOT_A_VOTER, unknown)
        return OutcomeCause(Obstacle.NO_CANDIDATE, tuple(x for x in listed if x not in index.alive))


def unfitness(index: Index, failover: model.Failover, node: str) -> OutcomeCause | None:
    """Return a defect, apart from its access to the members, that keeps the node from serving the
    failover, or None.

    The defect can be in its journal, its failover agent, its driver or the services, or be an
    earlier failed start. Whether the node is drained, or is a candidate, is not checked.
    """
    facts = index.facts[node]
    if cause := unstorable(index, [node]):
        return cause
    details = [one for one in (facts.agent_problem, facts.driver_problem) if one]
    details += [one.detail for one in (*facts.failing, *facts.unfit) if one.group == failover.key]
    if details:
        return OutcomeCause(Obstacle.UNFIT, (node,), (), details[0])
    seen = (one.detail for one in failover.failed_starts if one.node == node)
    return next(
        (OutcomeCause(Obstacle.UNFIT, (node,), (), why, was_seen=True) for why in seen), None
    )


def obstacle_by_hand(index: Index, state: ArrayState, side: Side) -> OutcomeCause | None:
    """Return why even a manual start of the array would fail on every node of the side, or None if
    some node could start it."""
    causes = []
    for node in sorted(side.nodes):
        why = index.facts[node].driver_problem
        refusal = copies.start_refusal(index, node, state, side.lost, side.nodes)
        causes.append(refusal or (OutcomeCause(Obstacle.UNFIT, (node,), (), why) if why else None))
    return causes[0] if all(causes) else None
