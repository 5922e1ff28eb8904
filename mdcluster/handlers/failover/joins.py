"""The failovers that this node is about to hold beside other hosts.

LVM sees a volume group as soon as its arrays run, which is before the agent has an order for them.
So the agent locks the group before this node agrees to start an array, and keeps that lock for as
long as the plan lists the join.
"""

from collections.abc import Callable, Mapping

from mdcluster.core.model.failover import Duty, Failover, LayerKind, Services
from mdcluster.core.model.ids import NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover import places
from mdcluster.failover.model.records import Assignment, Job, Join, Spec


def pending_joins(
    node: Node, jobs: Mapping[str, Job], spec_of: Callable[[Services], Spec]
) -> tuple[Join, ...]:
    if not node.config.arrays_outlive_daemon:  # LVM cannot use an embedded array.
        return ()
    me, name_of = node.env.me.node, node.env.name_of
    return tuple(
        Join(
            one.key,
            spec_of(one.config.services),
            Assignment(duty=Duty.SHARE, share=places.share_of(one, me, name_of)),
        )
        for one in node.stable_state.cluster.failovers
        if _is_joining(one, me, jobs.get(one.key))
    )


def _is_joining(failover: Failover, me: NodeId, job: Job | None) -> bool:
    holders = places.holder_nodes(failover)
    has_groups = any(layer.kind is LayerKind.LVM for layer in failover.config.services.layers)
    if not (has_groups and me in holders and len(holders) > 1):
        return False
    ownership = places.as_seen_by(failover, me).ownership
    # A job that began with an order to stop does not name the groups.
    return not (ownership and job and job.epoch == ownership.epoch and job.spec.layers)
