"""The choice of members for persistent reservations, and for preempting a node to fence it."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Protocol

from mdcluster.core.env import Env
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.local.replica import Replica
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId, Incarnation, NodeId
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.copies.reads import sync_sources
from mdcluster.core.rules.failover.lifecycle import is_candidate
from mdcluster.core.rules.site_loss import unfenced_devices
from mdcluster.core.writer.current_term import WriterState


@dataclass(frozen=True, slots=True)
class PreemptionTargets:
    """The members on which a node's reservation key must be preempted to fence the node."""

    required: tuple[DeviceId, ...] = ()  # members that the node may be using
    optional: tuple[DeviceId, ...] = ()  # members of arrays that the node may be about to join
    obstacle: str = ""  # why no member may be reserved now
    resync_sources: frozenset[DeviceId] = frozenset()  # these members are preempted last
    deferred: tuple[DeviceId, ...] = ()  # failed members on which the node is preempted later
    arrays: tuple[frozenset[DeviceId], ...] = ()  # the required members, grouped by array

    def without_arrays_of(self, failed: Collection[DeviceId]) -> PreemptionTargets:
        """Return the targets without the arrays that have a member in `failed`. There, the fenced
        node could drop a preempted member and acknowledge writes that only a failed member has."""
        arrays = self.arrays or (frozenset(self.required),)
        spared = frozenset().union(*(one for one in arrays if not one.isdisjoint(failed)))
        return replace(self, required=tuple(d for d in self.required if d not in spared))

    @property
    def preemption_stages(self) -> tuple[tuple[DeviceId, ...], ...]:
        """The required members in the order of preemption. Each stage waits for the previous one.

        An error gate does not pause on a reservation conflict, so the node's md may drop a
        preempted member and complete writes on the others alone. So resync sources come last."""
        first = tuple(device for device in self.required if device not in self.resync_sources)
        last = tuple(device for device in self.required if device in self.resync_sources)
        return tuple(stage for stage in (first, last) if stage)


class ReservationContext(Protocol):
    env: Env
    stable_state: StableState
    election: Election
    io_lease: IoLease
    replica: Replica

    @property
    def term(self) -> WriterState | None: ...


def members_to_reserve(node: ReservationContext) -> list[DeviceId]:
    if _why_not_reserve(node, frozenset()):
        return []
    return [
        m.device
        for state in _stored_and_applied_states(node)
        if state.running
        for m in state.writable
    ]


def members_to_reregister(node: ReservationContext) -> list[DeviceId]:
    """Return the members to register this node's reservation key on again."""
    # A node without an I/O lease may have been preempted, so it must not register its key again.
    states = () if node.io_lease.all_suspended else node.replica.states.values()
    return [m.device for state in states if node.env.me in state.running for m in state.writable]


def standby_members(node: ReservationContext) -> set[DeviceId]:
    """Return the members on which this node needs its key in order to take over a failover."""
    states = () if node.io_lease.all_suspended else _arrays_to_take_over(node, node.env.me.node)
    return {member.device for state in states for member in state.writable}


def _arrays_to_take_over(node: ReservationContext, candidate: NodeId) -> list[ArrayState]:
    cluster, name = node.stable_state.cluster, node.env.name_of(candidate)
    failovers = (
        failover for failover in cluster.failovers if is_candidate(cluster, failover, name)
    )
    return [
        state for x in failovers for array in x.arrays if (state := node.stable_state.array(array))
    ]


def preemption_targets(node: ReservationContext, incarnation: Incarnation) -> PreemptionTargets:
    arrays, others = list[frozenset[DeviceId]](), set[DeviceId]()
    for state in _stored_and_applied_states(node):
        if incarnation in state.running:
            arrays.append(frozenset(members_at_risk(node.replica, state)))
        elif state.running:
            others |= {m.device for m in state.writable}
    if not arrays and others and incarnation in node.stable_state.cluster.writers:
        arrays.append(frozenset(others))  # a former writer is fenced for its metadata writes
    required = frozenset().union(*arrays)
    committed = node.term.commits.committed_arrays() if node.term else []
    deferred = {d for _, state in committed for d in unfenced_devices(state, incarnation)}
    obstacle = _why_not_reserve(node, frozenset(node.term.detector.fencing if node.term else ()))
    sources = frozenset(device for state in _stored_states(node) for device in sync_sources(state))
    return PreemptionTargets(
        tuple(sorted(required - deferred)),
        tuple(sorted(others - required)),
        obstacle or "",
        sources,
        tuple(sorted(deferred)),
        tuple(one - deferred for one in arrays),
    )


def members_at_risk(replica: Replica, state: ArrayState) -> set[DeviceId]:
    """Return the members that a node may write to, even if it has missed a member's failure."""
    applied = replica.states.get(state.uuid, state)
    in_use = {m.device for m in (*state.writable, *applied.writable)}
    return in_use | replica.failed_but_maybe_in_use(state)


def users_of(node: ReservationContext, device: DeviceId) -> set[NodeId]:
    """Return the nodes that a reservation of this member must not lock out."""
    states = (state for state in _stored_states(node) if state.member(device))
    fenced = node.term.detector.fenced if node.term else {}
    users = {x.node for state in states for x in state.running if x not in fenced}
    for live in node.term.detector.candidates() if node.term else ():
        if any(state.member(device) for state in _arrays_to_take_over(node, live.node)):
            users.add(live.node)
    return users


def _stored_and_applied_states(node: ReservationContext) -> list[ArrayState]:
    return [*_stored_states(node), *node.replica.states.values()]


def _stored_states(node: ReservationContext) -> list[ArrayState]:
    states = (entry.state for entry in node.stable_state.entries.values())
    return [state for state in states if isinstance(state, ArrayState)]


def _why_not_reserve(node: ReservationContext, exempt: frozenset[Incarnation]) -> str | None:
    """Return why reserving members now could lock out a healthy node that has no key, or None."""
    if not (node.term and node.election.has_lease):
        return "this node is not the writer"
    detector = node.term.detector
    incarnations = detector.running_incarnations() | {
        detector.incarnations[peer] for peer in detector.up
    }
    for incarnation in sorted(
        incarnations
        - exempt
        - node.stable_state.with_deferred_fence
        - {node.env.me, *detector.fenced}
    ):
        report = detector.reports.get(incarnation)
        if report is None or not report.uses_reservations:
            return (
                f"{node.env.name_of(incarnation.node)} has not confirmed that it uses reservations"
            )
    return None
