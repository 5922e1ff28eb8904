"""The choice of members to reserve, and of members on which to preempt a node that is fenced."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from mdcluster.core.messages import Propose
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailMember
from mdcluster.core.model.ids import DeviceId, Incarnation, NodeId
from mdcluster.core.rules.geometry import resync_sources
from mdcluster.core.rules.site_loss import deferred_devices

if TYPE_CHECKING:
    from mdcluster.core.node import Node


@dataclass(frozen=True, slots=True)
class PreemptionTargets:
    """The members on which a node's reservation key must be preempted to fence the node."""

    required: tuple[DeviceId, ...] = ()  # members that the node may be using
    optional: tuple[DeviceId, ...] = ()  # members where it may have registered in order to join
    obstacle: str = ""  # why no member may be reserved now
    resync_sources: frozenset[DeviceId] = frozenset()  # resync sources, which are preempted last
    deferred: tuple[DeviceId, ...] = ()  # failed members on which the node is preempted later
    arrays: tuple[frozenset[DeviceId], ...] = ()  # the required members, grouped by array

    def without(self, failed: Collection[DeviceId]) -> "PreemptionTargets":
        """Return the targets without the arrays that have a member in `failed`.

        In such an array, the node's md could drop a preempted member and then acknowledge writes
        that only a failed member has.
        """
        arrays = self.arrays or (frozenset(self.required),)
        spared = frozenset().union(*(one for one in arrays if not one.isdisjoint(failed)))
        return replace(self, required=tuple(d for d in self.required if d not in spared))

    @property
    def stages(self) -> tuple[tuple[DeviceId, ...], ...]:
        """The required members in the order of preemption. Each stage waits for the previous one.

        A reservation conflict passes the error gate, so the node's md may drop a preempted member
        and acknowledge writes that only the others have. The resync sources therefore come last.
        """
        first = tuple(device for device in self.required if device not in self.resync_sources)
        last = tuple(device for device in self.required if device in self.resync_sources)
        return tuple(stage for stage in (first, last) if stage)


def to_reserve(node: "Node") -> list[DeviceId]:
    if _reservation_obstacle(node, frozenset()):
        return []
    return [m.device for state in _states(node) if state.running for m in state.writable]


def to_refresh(node: "Node") -> list[DeviceId]:
    """Return the members to register on again, or [] if this node has lost its I/O lease."""
    # A node without a lease may have been preempted, and must not undo that.
    states = () if node.membership.all_suspended else node.replica.states.values()
    return [m.device for state in states if node.me in state.running for m in state.writable]


def to_preempt(node: "Node", incarnation: Incarnation) -> PreemptionTargets:
    arrays, others = list[frozenset[DeviceId]](), set[DeviceId]()
    for state in _states(node):
        if incarnation in state.running:
            arrays.append(frozenset(members_at_risk(node, state)))
        elif state.running:
            others |= {m.device for m in state.writable}
    if not arrays and others and incarnation in node.stable_state.cluster.writers:
        arrays.append(frozenset(others))  # a former writer is fenced for its metadata writes
    required = frozenset().union(*arrays)
    committed = (
        pipeline.committed.state
        for pipeline in node.commits.pipelines.values()
        if pipeline.committed
    )
    deferred = {
        d for s in committed if isinstance(s, ArrayState) for d in deferred_devices(s, incarnation)
    }
    obstacle = _reservation_obstacle(node, frozenset(node.membership.fencing))
    sources = frozenset(device for state in _stored(node) for device in resync_sources(state))
    return PreemptionTargets(
        tuple(sorted(required - deferred)),
        tuple(sorted(others - required)),
        obstacle,
        sources,
        tuple(sorted(deferred)),
        tuple(one - deferred for one in arrays),
    )


def members_at_risk(node: "Node", state: ArrayState) -> set[DeviceId]:
    """Return the members that a node may write to, even if it has missed a member's failure."""
    applied = node.replica.states.get(state.uuid, state)
    in_use = {m.device for m in (*state.writable, *applied.writable)}
    return in_use | node.replica.possibly_in_use(state)


def users_of(node: "Node", device: DeviceId) -> set[NodeId]:
    """Return the nodes that a reservation of this member must not lock out."""
    states = (state for state in _stored(node) if state.member(device))
    return {
        incarnation.node
        for s in states
        for incarnation in s.running
        if incarnation not in node.membership.fenced
    }


def is_failure_from_fenced_node(node: "Node", sender: Incarnation, msg: Propose) -> bool:
    """Return whether `msg` reports an I/O error of a node that an earlier writer may have fenced.

    Such a node may have lost its storage session too, and then never sees a reservation conflict.
    """
    if not (node.config.uses_reservations and isinstance(msg.change, FailMember)):
        return False
    state = node.stable_state.array(msg.change.array)
    automatic = msg.proposal.startswith(
        f"{sender.boot_id}:"
    )  # the ID format of `Proposer.propose_internal`
    return automatic and state is not None and sender not in state.running


def _states(node: "Node") -> list[ArrayState]:
    return [*_stored(node), *node.replica.states.values()]


def _stored(node: "Node") -> list[ArrayState]:
    states = (entry.state for entry in node.stable_state.entries.values())
    return [state for state in states if isinstance(state, ArrayState)]


def _reservation_obstacle(node: "Node", exempt: frozenset[Incarnation]) -> str:
    """Return why reserving is unsafe, or ''. It would lock out healthy unregistered nodes."""
    membership = node.membership
    if not (node.election.is_writer and node.election.has_lease):
        return "this node is not the writer"
    incarnations = membership.running_incarnations() | {
        membership.incarnations[peer] for peer in membership.up
    }
    for incarnation in sorted(
        incarnations - exempt - node.stable_state.unfenced - {node.me, *membership.fenced}
    ):
        report = membership.reports.get(incarnation)
        if report is None or not report.uses_reservations:
            return (
                f"{node.env.name_of(incarnation.node)} has not confirmed that it uses reservations"
            )
    return ""
