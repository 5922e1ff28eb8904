"""The reply data and the changes of the failed starts and fences that the cluster remembers."""

from collections.abc import Iterator

from mdcluster.control.remembered import FailedFenceInfo, FailedStartInfo
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.cures import Cure, mdcadm
from mdcluster.core.model.failover import Failover
from mdcluster.core.rules.failover.guests import failed_guests
from mdcluster.core.rules.failover.remembered import has_failed_fence


def clearing_cure(node: str) -> Cure:
    return mdcadm("--clear-failures", node)


def failed_starts(failover: Failover) -> tuple[FailedStartInfo, ...]:
    return tuple(
        FailedStartInfo(
            one.node, one.detail, (clearing_cure(one.node),), failed_guests(failover, one)
        )
        for one in failover.failed_starts
    )


def failed_fences(cluster: ClusterState) -> tuple[FailedFenceInfo, ...]:
    return tuple(
        FailedFenceInfo(one.node, one.provider, one.detail, (clearing_cure(one.node),))
        for one in cluster.failed_fences
    )


def start_differences(
    before: tuple[FailedStartInfo, ...], after: tuple[FailedStartInfo, ...]
) -> Iterator[str]:
    old, new = ({one.node for one in starts} for starts in (before, after))
    for node in sorted(old ^ new):
        yield f"the failed start on {node} {'is remembered' if node in new else 'is forgotten'}"


def fence_differences(before: ClusterState, after: ClusterState) -> Iterator[str]:
    for one in after.failed_fences:
        if not has_failed_fence(before, one.node, one.provider):
            yield f"fencing {one.node} by {one.provider} has failed: {one.detail}"
    for one in before.failed_fences:
        if not has_failed_fence(after, one.node, one.provider):
            yield f"the failure to fence {one.node} by {one.provider} is forgotten"
