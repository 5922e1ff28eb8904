"""A read-only snapshot of a node's state, for status reports and the simulator's checks."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.features import LEVEL
from mdcluster.core.model.ids import ArrayId, CommitVersion, Incarnation, NodeId
from mdcluster.core.model.waits import Wait
from mdcluster.core.why import waits

if TYPE_CHECKING:
    from mdcluster.core.node import Node


@dataclass(frozen=True, slots=True)
class NodeView:
    """The state of one node at one moment. It is built only on request."""

    me: Incarnation
    name: str
    role: str  # 'follower', 'pre-candidate', 'candidate', 'writer' or 'spectator'
    term: int
    writer: NodeId | None
    ready: bool
    lease_until_ms: int
    io_lease_until_ms: int
    all_suspended: bool
    cluster: ClusterState
    entries: tuple[Entry, ...]  # the stored entries, which may not be committed yet
    applied: tuple[tuple[str, CommitVersion], ...]
    unblocked: tuple[tuple[str, CommitVersion], ...]
    states: tuple[ArrayState, ...]  # the applied states, except of arrays that the node is leaving
    suspects: frozenset[NodeId]
    fenced: tuple[Incarnation, ...]
    syncs: tuple[tuple[ArrayId, int, int], ...]  # each sync's array, position and end; writer only
    waiting: tuple[Wait, ...]
    names: tuple[tuple[NodeId, str], ...]
    up: frozenset[NodeId]
    levels: tuple[tuple[NodeId, int], ...] = ()  # the highest feature level that each node supports
    versions: tuple[tuple[NodeId, str], ...] = ()
    to_upgrade: tuple[str, ...] = ()  # the nodes that keep the feature level from rising
    witness_usable: bool = False  # the witness votes for this node's side of a partition
    witness_warning: str = ""
    waived: NodeId | None = None  # the peer that --continue-without has declared dead
    silent: frozenset[Incarnation] = (
        frozenset()
    )  # incarnations that may not be serving their arrays


def view_of(node: "Node", *, with_waits: bool = True) -> NodeView:
    """Take a snapshot between two steps. Collecting the waits costs O(arrays * nodes)."""
    stable_state, replica, election = node.stable_state, node.replica, node.election
    membership = node.membership
    return NodeView(
        me=node.env.me,
        name=node.env.name,
        role=node.role,
        term=stable_state.term,
        writer=election.writer,
        ready=election.ready,
        lease_until_ms=election.lease_until_ms,
        io_lease_until_ms=membership.io_lease_until_ms,
        all_suspended=membership.all_suspended,
        cluster=stable_state.cluster,
        entries=tuple(stable_state.entries[k] for k in sorted(stable_state.entries)),
        applied=tuple(sorted(replica.applied.items())),
        unblocked=tuple(sorted(replica.unblocked.items())),
        states=tuple(
            replica.states[k] for k in sorted(replica.states) if replica.accepts_commits(k)
        ),
        suspects=membership.suspects,
        fenced=tuple(sorted(membership.fenced)),
        syncs=tuple(
            (array, *sync.progress()) for array, sync in sorted(node.reconciler.sync_jobs.items())
        ),
        waiting=tuple(waits(node)) if with_waits else (),
        names=tuple(sorted(node.env.names.items())),
        up=frozenset(membership.up),
        witness_usable=node.witness.shows_writer_heartbeats,
        witness_warning=node.witness_setup.warning,
        waived=node.waiver.peer,
        silent=membership.silent(),
        levels=tuple(node.upgrade.levels.items()),
        versions=tuple((n, profile.version) for n, profile in node.upgrade.profiles.items()),
        to_upgrade=tuple(node.upgrade.nodes_below_level(LEVEL))
        if stable_state.cluster.level < LEVEL
        else (),
    )
