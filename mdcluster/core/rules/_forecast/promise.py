"""What the configuration promises: the forecast for the same cluster without hidden defects.

Nodes that are down and members that have failed stay as they are, since health reports those.
"""

from dataclasses import replace

from mdcluster.core.model._failover import Group, Mode
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.rules._forecast.facts import NodeFacts, Situation
from mdcluster.core.rules._forecast.forecast import forecast
from mdcluster.core.rules._forecast.outcomes import Forecast, Outcome, Shortfall


def flawless(situation: Situation) -> Situation:
    """Return the situation without defects. A fencing method of any node works on all nodes."""
    methods = {
        method.provider: replace(method, defects=())
        for _, facts in sorted(situation.facts.items())
        for method in facts.fencing
    }
    facts = dict.fromkeys(situation.alive, NodeFacts(fencing=tuple(methods.values())))
    cluster = _without_maintenance(situation.cluster)
    groups = tuple(_with_all_candidates(cluster, group) for group in cluster.failovers)
    return replace(situation, cluster=replace(cluster, failovers=groups), facts=facts)


def is_worse(outcome: Outcome, than: Outcome) -> bool:
    """Return whether the array's survival or a copy is at stake. A longer pause does not count."""
    if not outcome.survives:
        return outcome.verdict > than.verdict
    return outcome.cause is not None and outcome.copies < than.copies


def shortfalls(situation: Situation, actual: Forecast) -> list[Shortfall]:
    doubtful = [loss for loss, row in actual.items() if any(one.cause for one in row.values())]
    if not doubtful:
        return []
    promised, cluster = forecast(flawless(situation), doubtful), situation.cluster
    resumed = replace(situation, cluster=_without_maintenance(cluster))
    afterwards = actual if resumed.cluster == cluster else forecast(resumed, doubtful)
    return [
        Shortfall(loss, array, outcome, best, not is_worse(afterwards[loss][array], best))
        for loss in doubtful
        for array, outcome in actual[loss].items()
        if is_worse(outcome, best := promised[loss][array])
    ]


def _without_maintenance(cluster: ClusterState) -> ClusterState:
    groups = tuple(
        replace(group, mode=Mode.AUTOMATIC) if group.mode is Mode.SUSPENDED else group
        for group in cluster.failovers
    )
    return replace(cluster, drained=(), failovers=groups)


def _with_all_candidates(cluster: ClusterState, group: Group) -> Group:
    """Let any voter stand in for a candidate that has been renamed or removed."""
    if all(map(cluster.voter_named, group.config.nodes)):
        return group
    return replace(group, config=replace(group.config, nodes=()))
