"""What the configuration promises: the forecast for the same cluster without hidden defects.

Nodes that are down and members that have failed stay as they are, since health reports those.
"""

from collections.abc import Set
from dataclasses import replace

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Failover, Mode
from mdcluster.core.rules.forecast.facts import NodeFacts, Situation
from mdcluster.core.rules.forecast.forecast import forecast
from mdcluster.core.rules.forecast.outcomes import Forecast, Obstacle, Outcome, Shortfall


def flawless(situation: Situation) -> Situation:
    """Return the situation without defects, drains and suspensions."""
    situation = _repaired(situation, {*situation.alive, *situation.facts})
    cluster = _without_maintenance(situation.cluster)
    failovers = tuple(_with_all_candidates(cluster, failover) for failover in cluster.failovers)
    return replace(situation, cluster=replace(cluster, failovers=failovers))


def _repaired(situation: Situation, nodes: Set[str]) -> Situation:
    """Return the situation without the defects, failed starts and failed fences of `nodes`.
    Each of them that is alive also gets every fencing method that any node has."""
    methods = {
        method.provider: replace(method, defects=())
        for _, facts in sorted(situation.facts.items())
        for method in facts.fencing
    }
    facts = {name: _without_blame(one, nodes) for name, one in situation.facts.items()}
    for name in situation.alive & nodes:
        old = facts.get(name, NodeFacts())
        facts[name] = NodeFacts(
            fencing=tuple(methods.values()), has_cable=old.has_cable, on_cable=old.on_cable
        )
    cluster = situation.cluster
    failovers = tuple(
        replace(
            failover, failed_starts=tuple(x for x in failover.failed_starts if x.node not in nodes)
        )
        for failover in cluster.failovers
    )
    fences = tuple(one for one in cluster.failed_fences if one.node not in nodes)
    cluster = replace(cluster, failovers=failovers, failed_fences=fences)
    return replace(situation, cluster=cluster, facts=facts)


def _without_blame(facts: NodeFacts, nodes: Set[str]) -> NodeFacts:
    """Return one node's `facts` without its broken links to `nodes`, and without the defects that
    keep it from fencing one of those nodes in particular."""
    methods = tuple(
        replace(method, defects=tuple(x for x in method.defects if x.target not in nodes))
        for method in facts.fencing
    )
    return replace(facts, fencing=methods, unheard=tuple(set(facts.unheard) - nodes))


def is_worse(outcome: Outcome, than: Outcome) -> bool:
    """Return whether `outcome` is worse for an array than `than`. A longer pause does not count.

    It is worse if the array stops, its fate is unknown, its failover moves without something that
    it uses now, or it loses more copies because a node has a defect.
    """
    if not outcome.survives:
        return outcome.verdict > than.verdict
    if outcome.cause and outcome.cause.obstacle is Obstacle.UNRECORDED:
        return outcome.cause != than.cause
    return outcome.cause is not None and outcome.copies < than.copies


def shortfalls(situation: Situation, actual: Forecast) -> list[Shortfall]:
    """Return the outcomes in `actual` that are worse than the configuration promises.

    A drain or a suspension can hide another defect. A shortfall may therefore carry the outcome
    that would remain after the maintenance, since that outcome names the defect.
    """
    doubtful = [loss for loss, row in actual.items() if any(one.cause for one in row.values())]
    if not doubtful:
        return []
    promised, cluster = forecast(flawless(situation), doubtful), situation.cluster
    resumed = replace(situation, cluster=_without_maintenance(cluster))
    if_resumed = actual if resumed.cluster == cluster else forecast(resumed, doubtful)
    # The defects of a drained node count as maintenance, since somebody is working on that node.
    serviced = _repaired(resumed, set(cluster.drained))
    if_serviced = forecast(serviced, doubtful) if cluster.drained else if_resumed
    found = []
    for loss in doubtful:
        for array, outcome in actual[loss].items():
            if not is_worse(outcome, best := promised[loss][array]):
                continue
            if is_worse(lasting := if_serviced[loss][array], best):
                found.append(Shortfall(loss, array, lasting, best, is_maintenance=False))
                continue
            both = dict.fromkeys((outcome, if_resumed[loss][array]))
            found += [Shortfall(loss, array, x, best, True) for x in both if is_worse(x, best)]
    return found


def _without_maintenance(cluster: ClusterState) -> ClusterState:
    failovers = tuple(
        replace(failover, mode=Mode.AUTOMATIC) if failover.mode is Mode.SUSPENDED else failover
        for failover in cluster.failovers
    )
    return replace(cluster, drained=(), failovers=failovers)


def _with_all_candidates(cluster: ClusterState, failover: Failover) -> Failover:
    """Make every voter a candidate of the failover if a listed one was renamed or removed."""
    if all(map(cluster.voter_named, failover.config.nodes)):
        return failover
    return replace(failover, config=replace(failover.config, nodes=()))
