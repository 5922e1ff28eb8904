"""Whether a node could serve a failover. Ties, placements and the forecast all use this rule.

The answer has two sources. The committed state says who runs a failover, who may take it, and where
its start has failed. The node's `Condition` adds what only that node can know.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from enum import IntEnum

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Failover, Mode, Stage
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.failover.guests import guests_off
from mdcluster.core.rules.failover.lifecycle import is_candidate
from mdcluster.core.rules.failover.places import node_of, places_by_name
from mdcluster.core.rules.geometry import survives_without


class Fitness(IntEnum):
    UNABLE = 0  # the node reaches no full copy, or the writer would not give it the failover
    DOUBTFUL = 1  # the node may try, but something is known to be wrong there
    FIT = 2


@dataclass(frozen=True, slots=True)
class Condition:
    is_ready: bool = True  # the node could begin to run a failover
    doubtful: frozenset[ArrayId] = frozenset()  # the failovers that it does not expect to serve
    unreached: frozenset[DeviceId] = frozenset()
    can_store: bool = True  # the node can write its journal


def owner_name(cluster: ClusterState, failover: Failover) -> str:
    """Return the node that has the failover's services, or ''."""
    ownership = failover.ownership
    is_owned = ownership is not None and ownership.stage is not Stage.RELEASING
    voter = cluster.voter(ownership.owner.node) if ownership and is_owned else None
    return voter.name if voter else ""


def loads(cluster: ClusterState, failover: Failover) -> dict[str, int]:
    """Return how much would have to restart without each node that serves the failover, by name.

    Each guest counts unless it is off. A failover whose guests have no places counts once.
    """
    if not (owner := owner_name(cluster, failover)):
        return {}
    if failover.places is None:
        return {owner: 1}
    found, off = {owner: 0}, guests_off(failover)
    for name, place in places_by_name(failover).items():
        node = node_of(failover, place)
        if node and name not in off and (voter := cluster.voter(node)):
            found[voter.name] = found.get(voter.name, 0) + 1
    return found


def doubtful_failovers(
    cluster: ClusterState, node: str, checks: Checks, unfit: Collection[ArrayId]
) -> frozenset[ArrayId]:
    """Return the failovers that a node would not serve if it lost contact with all others.

    `unfit` has those whose clients it cannot reach. A node needs neither a start nor a fence for
    what it runs already.
    """

    def is_doubtful(failover: Failover) -> bool:
        if (hosts := loads(cluster, failover).keys()) == {node}:
            return False
        can_start = failover.key not in (*checks.failing, *checks.cramped)
        return not can_start or not (hosts - {node}).isdisjoint(checks.unfenceable)

    return frozenset(x.key for x in cluster.failovers if x.key in unfit or is_doubtful(x))


def reaches_copy(state: ArrayState, unreached: Collection[DeviceId]) -> bool:
    missing = [member.device for member in state.in_sync if member.device in unreached]
    return not missing or survives_without(state, *missing)


def has_doubts(failover: Failover, node: str, condition: Condition) -> bool:
    """Return whether the writer tries this node only after the others."""
    return failover.key in condition.doubtful or any(
        one.node == node for one in failover.failed_starts
    )


def fitness(
    cluster: ClusterState,
    failover: Failover,
    states: Iterable[ArrayState],
    node: str,
    condition: Condition,
) -> Fitness:
    """`states` are the failover's arrays. A holder keeps its share even if it is drained."""
    may_take = (
        failover.mode is Mode.AUTOMATIC
        and condition.is_ready
        and is_candidate(cluster, failover, node)
    )
    is_wanted = failover.mode in (Mode.AUTOMATIC, Mode.SUSPENDED)
    may_keep = is_wanted and node in loads(cluster, failover)
    has_storage = all(reaches_copy(state, condition.unreached) for state in states)
    if not (has_storage and (may_take or may_keep)):
        return Fitness.UNABLE
    if may_keep:  # One guest that cannot start is no reason to cut the power of those that run.
        starts = tuple(one for one in failover.failed_starts if not one.guest_bits)
        failover = replace(failover, failed_starts=starts)
    return Fitness.DOUBTFUL if has_doubts(failover, node, condition) else Fitness.FIT
