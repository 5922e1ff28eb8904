"""The failed starts and fences that the cluster entry remembers.

No check can foresee every failure, so one that was seen counts until the same step has succeeded on
the same node, the node has left the cluster, or an administrator clears it. Time does not end it.
Neither does a change of a failover's services, which may have nothing to do with the cause.

A guest's failed start lasts until that very guest has run on the node, or has left the failover.

Only voters have entries, and each has at most one per failover and one per fencing method.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from mdcluster.core.model.changes import ClearFailures, RecordFence
from mdcluster.core.model.cluster import ClusterState, FailedFence
from mdcluster.core.model.failover import Failover, Failure, GuestStatus
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.failover.guests import failed_guests, guest_names, guests_failure
from mdcluster.core.rules.failover.lifecycle import clipped, unknown_node

DETAILED_STARTS_MAX: Final = 4
"""A failover keeps the details of only this many failed starts, so that the cluster entry stays
small. The older ones keep their nodes, because a forgotten node would count as able."""
NO_DETAIL: Final = "see its log"


def with_failed_start(failover: Failover, node: str, detail: str) -> Failover:
    return _with_start(failover, replace(_start_on(failover, node), detail=clipped(detail)))


def without_failed_start(failover: Failover, node: str) -> Failover:
    """Return the failover after its services have started on the node. That proves nothing about
    a guest that has failed there."""
    return _with_failed_guests(failover, node, failed_guests(failover, _start_on(failover, node)))


def with_failed_guests(failover: Failover, node: str, failed: Sequence[GuestStatus]) -> Failover:
    """Return the failover with the guests added that the node reports as unable to start."""
    known = failed_guests(failover, _start_on(failover, node))
    failed = [one for one in failed if one.name in guest_names(failover)]
    start = guests_failure(failover, node, {*known, *(one.name for one in failed)})
    if not (failed and start):
        return failover
    detail = f"the guest {failed[0].name} did not start: {failed[0].detail or NO_DETAIL}"
    return _with_start(failover, replace(start, detail=clipped(detail)))


def without_failed_guests(failover: Failover, node: str, started: Collection[str]) -> Failover:
    known = failed_guests(failover, _start_on(failover, node))
    left = [name for name in known if name not in started]
    return failover if len(left) == len(known) else _with_failed_guests(failover, node, left)


def _start_on(failover: Failover, node: str) -> Failure:
    return next((one for one in failover.failed_starts if one.node == node), Failure(node, ""))


def _with_failed_guests(failover: Failover, node: str, names: Collection[str]) -> Failover:
    start = guests_failure(failover, node, names)
    return _with_start(failover, start) if start else _without_start(failover, node)


def _with_start(failover: Failover, start: Failure) -> Failover:
    starts = (*_without_start(failover, start.node).failed_starts, start)
    older = (replace(one, detail=NO_DETAIL) for one in starts[:-DETAILED_STARTS_MAX])
    return replace(failover, failed_starts=(*older, *starts[-DETAILED_STARTS_MAX:]))


def _without_start(failover: Failover, node: str) -> Failover:
    return replace(
        failover, failed_starts=tuple(x for x in failover.failed_starts if x.node != node)
    )


def has_failed_fence(cluster: ClusterState, node: str, provider: str) -> bool:
    return any((one.node, one.provider) == (node, provider) for one in cluster.failed_fences)


def without_node(cluster: ClusterState, node: str) -> ClusterState:
    return replace(
        cluster,
        failovers=tuple(_without_start(failover, node) for failover in cluster.failovers),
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
