"""The failed starts and fences that the cluster entry remembers.

No check can foresee every failure, so one that was seen counts until the same step has succeeded on
the same node, the node has left the cluster, or an administrator clears it. Time does not end it.
Neither does a change of a failover's services, which may have nothing to do with the cause.

Only voters have entries, and each has at most one per failover and one per fencing method.
"""

from dataclasses import replace
from typing import Final

from mdcluster.core.model.changes import ClearFailures, RecordFence
from mdcluster.core.model.cluster import ClusterState, FailedFence
from mdcluster.core.model.failover import Failover, Failure
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.failover.lifecycle import clipped, unknown_node

DETAILED_STARTS_MAX: Final = 4
"""A failover keeps the details of only this many failed starts, so that the cluster entry stays
small. The older ones keep their nodes, because a forgotten node would count as able."""
NO_DETAIL: Final = "see its log"


def with_failed_start(failover: Failover, node: str, detail: str) -> Failover:
    starts = (*without_failed_start(failover, node).failed_starts, Failure(node, clipped(detail)))
    older = (Failure(one.node, NO_DETAIL) for one in starts[:-DETAILED_STARTS_MAX])
    return replace(failover, failed_starts=(*older, *starts[-DETAILED_STARTS_MAX:]))


def without_failed_start(failover: Failover, node: str) -> Failover:
    return replace(
        failover, failed_starts=tuple(x for x in failover.failed_starts if x.node != node)
    )


def has_failed_fence(cluster: ClusterState, node: str, provider: str) -> bool:
    return any((one.node, one.provider) == (node, provider) for one in cluster.failed_fences)


def without_node(cluster: ClusterState, node: str) -> ClusterState:
    return replace(
        cluster,
        failovers=tuple(without_failed_start(failover, node) for failover in cluster.failovers),
        failed_fences=tuple(one for one in cluster.failed_fences if one.node != node),
    )


def change_failures(
    cluster: ClusterState, change: RecordFence | ClearFailures
) -> ClusterState | Refusal:
    if cluster.voter_named(change.node) is None:
        return unknown_node(cluster, change.node)
    if isinstance(change, ClearFailures):
        return without_node(cluster, change.node)
    key = change.node, change.provider
    fences = [one for one in cluster.failed_fences if (one.node, one.provider) != key]
    if change.failure:
        fences.append(FailedFence(change.node, change.provider, clipped(change.failure)))
    return replace(cluster, failed_fences=tuple(fences))
