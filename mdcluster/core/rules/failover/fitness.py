"""Whether a node could serve a failover. Ties, placements and the forecast all use this rule.

The answer has two sources. The committed state says who owns a failover, who may take it, and where
its start has failed. The node's `Condition` adds what only that node can know.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import IntEnum

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Group, Mode, Stage
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.failover.lifecycle import is_candidate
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


def owner_name(cluster: ClusterState, group: Group) -> str:
    """Return the node that has the group's services, or ''."""
    ownership = group.ownership
    is_owned = ownership is not None and ownership.stage is not Stage.RELEASING
    voter = cluster.voter(ownership.owner.node) if ownership and is_owned else None
    return voter.name if voter else ""


def doubtful_groups(
    cluster: ClusterState, node: str, checks: Checks, unfit: Collection[ArrayId]
) -> frozenset[ArrayId]:
    """Return the failovers that a node would not serve if it lost contact with all others.

    `unfit` has those whose clients it cannot reach. An owner needs neither a start nor a fence.
    """
    return frozenset(
        group.key
        for group in cluster.failovers
        if group.key in unfit
        or (
            (owner := owner_name(cluster, group)) != node
            and (group.key in checks.failing or owner in checks.unfenceable)
        )
    )


def reaches_copy(state: ArrayState, unreached: Collection[DeviceId]) -> bool:
    missing = [member.device for member in state.in_sync if member.device in unreached]
    return not missing or survives_without(state, *missing)


def has_doubts(group: Group, node: str, condition: Condition) -> bool:
    """Return whether the writer tries this node only after the others."""
    return group.key in condition.doubtful or any(one.node == node for one in group.failed_starts)


def fitness(
    cluster: ClusterState,
    group: Group,
    states: Iterable[ArrayState],
    node: str,
    condition: Condition,
) -> Fitness:
    """`states` are the group's arrays. An owner keeps its group even if it is drained."""
    may_take = (
        group.mode is Mode.AUTOMATIC and condition.is_ready and is_candidate(cluster, group, node)
    )
    may_keep = group.mode in (Mode.AUTOMATIC, Mode.SUSPENDED) and owner_name(cluster, group) == node
    has_storage = all(reaches_copy(state, condition.unreached) for state in states)
    if not (has_storage and (may_take or may_keep)):
        return Fitness.UNABLE
    return Fitness.DOUBTFUL if has_doubts(group, node, condition) else Fitness.FIT
