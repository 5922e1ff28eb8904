"""Whether a host is meant only to vote, so that the doctor need not miss its disks."""

from collections.abc import Container, Iterable

from mdcluster.core.model.array import ArrayState
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView

ADVICE = (
    "this host sees no member of any array, so it only votes; if it should run arrays, map their "
    "disks to it and check [driver] members"
)


def only_votes(
    view: NodeView, states: Iterable[ArrayState], readable: Container[str], lost: Container[str]
) -> bool:
    """Return whether this voter reads no member, and nothing expects it to run an array.
    `lost` has the members that it has seen before, and no longer finds."""
    if view.cluster.voter(view.me.node) is None:
        return False
    return not any(
        any(member.device in readable for member in state.members) or _may_run(view, state, lost)
        for state in states
    )


def _may_run(view: NodeView, state: ArrayState, lost: Container[str]) -> bool:
    me = view.me.node
    if state.is_started_on(me) or any(one.node == me for one in state.running):
        return True
    if failover := failover_of(view.cluster, state.uuid):
        return view.name in (failover.config.nodes or (view.name,))
    # Nothing lists the standbys of other arrays. A host that has had their disks may be one.
    return any(member.device in lost for member in state.members)
