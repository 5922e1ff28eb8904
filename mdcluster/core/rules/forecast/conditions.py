"""A node's facts in the terms of the fitness rule (`failover/fitness.py`).

The daemon gives its core the same `Checks`, so a forecast and a real tie have the same input.
"""

from collections.abc import Mapping, Set
from dataclasses import replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.feature_table import Feature
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.failover import room
from mdcluster.core.rules.failover.fitness import Condition, doubtful_failovers
from mdcluster.core.rules.forecast.facts import FenceDefect, FenceMethod, Flaw, NodeFacts, Provider

_REFUSE_START = (Flaw.TWIN, Flaw.READ_ONLY)
_FAIL_PROBE = (Flaw.UNREACHABLE, Flaw.OLD_COPY, Flaw.READ_ONLY)


def with_failed_fences(cluster: ClusterState, facts: NodeFacts) -> NodeFacts:
    """Add each failed fence that the cluster remembers to the defects of that method in `facts`.
    It does not matter which node attempted the fence."""

    def with_failures(method: FenceMethod) -> FenceMethod:
        failed = (one for one in cluster.failed_fences if one.provider == method.provider)
        seen = (FenceDefect(one.node, one.detail, was_seen=True) for one in failed)
        return replace(method, defects=(*method.defects, *seen))

    if not cluster.failed_fences:
        return facts
    return replace(facts, fencing=tuple(map(with_failures, facts.fencing)))


def checks_of(
    cluster: ClusterState, arrays: Mapping[ArrayId, ArrayState], facts: NodeFacts
) -> Checks:
    refused = {one.device for one in facts.members if one.flaw in _REFUSE_START}
    failing = {one.group for one in facts.failing}
    for failover in cluster.failovers if refused else ():
        states = (arrays[array] for array in failover.arrays if array in arrays)
        if any(member.device in refused for state in states for member in state.writable):
            failing.add(failover.key)
    # The process lock does not count, because it fences only a node whose daemon has died.
    methods = with_failed_fences(cluster, facts).fencing
    methods = tuple(one for one in methods if one.provider is not Provider.PROCESS)
    unfenceable = (
        voter.name
        for voter in cluster.voters
        if all(any(x.target in ("", voter.name) for x in method.defects) for method in methods)
    )
    can_store, can_start = not facts.journal_problem, not facts.driver_problem
    return Checks(
        can_store, can_start, tuple(sorted(failing)), tuple(unfenceable), _cramped(cluster, facts)
    )


def _cramped(cluster: ClusterState, facts: NodeFacts) -> tuple[ArrayId, ...]:
    """Only the winner of a tie between two hosts must have the memory for all guests alone."""
    if len(cluster.voters) > 2 or not facts.memory_mib:
        return ()
    return tuple(x.key for x in cluster.failovers if room.too_small(x, {"": facts.memory_mib}))


def condition_in_tie(
    cluster: ClusterState, node: str, facts: NodeFacts, checks: Checks, lost: Set[DeviceId]
) -> Condition:
    """Return the node's own view of its ability to serve failovers, if it were cut off from its
    peers and from the disks in `lost`.

    In a tie, where two sets of nodes compete for the witness's vote, these views help to choose the
    winner.
    """
    return Condition(
        is_ready=checks.can_start and not facts.agent_problem,
        doubtful=doubtful_failovers(cluster, node, checks, [one.group for one in facts.unfit]),
        unreached=frozenset(lost).union(x.device for x in facts.members if x.flaw in _FAIL_PROBE),
        can_store=checks.can_store,
    )


def reported_condition(
    cluster: ClusterState, node: str, facts: NodeFacts, checks: Checks
) -> Condition:
    """Return the condition that the writer would derive from the node's `ServiceReport`: whether
    the node is ready for a failover, and which failovers it does not expect to serve."""
    if not cluster.supports(Feature.FITNESS_IN_TIES):
        return Condition()
    failing = tuple(x.key for x in cluster.failovers if checks.expects_failure(x.key))
    unfit = [one.group for one in facts.unfit]
    doubtful = doubtful_failovers(cluster, node, Checks(failing=failing), unfit)
    return Condition(not facts.agent_problem, doubtful)
