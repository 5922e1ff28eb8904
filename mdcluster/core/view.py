"""A read-only snapshot of a node's state, for status reports and the simulator's checks."""

from dataclasses import dataclass
from typing import Protocol

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.ids import ArrayId, CommitVersion, Incarnation, NodeId
from mdcluster.core.model.waits import Wait
from mdcluster.core.ties.witness_setup import WitnessSetup
from mdcluster.core.why import NodeComponents, waits, writes_while_catching_up


@dataclass(frozen=True, slots=True)
class NodeView:
    me: Incarnation
    name: str
    role: str  # 'follower', 'pre-candidate', 'candidate', 'writer' or 'spectator'
    term: int
    writer: NodeId | None
    ready: bool  # this node is the writer, and has every commit
    lease_until_ms: int
    io_lease_until_ms: int
    all_suspended: bool  # all writes are suspended, for lack of an I/O lease
    cluster: ClusterState
    entries: tuple[Entry, ...]  # the stored entries, which may not be committed yet
    applied: tuple[tuple[str, CommitVersion], ...]  # the commit version applied, by entry key
    unblocked: tuple[tuple[str, CommitVersion], ...]  # the version up to which writes may run
    states: tuple[ArrayState, ...]  # the applied states, without arrays being stopped locally
    suspects: frozenset[NodeId]  # the nodes that the writer suspects to be dead
    fenced: tuple[Incarnation, ...]
    syncs: tuple[tuple[ArrayId, int, int], ...]  # each sync's array, position and end; writer only
    waiting: tuple[Wait, ...]
    names: tuple[tuple[NodeId, str], ...]
    up: frozenset[NodeId]  # the connected peers
    levels: tuple[tuple[NodeId, int], ...] = ()  # the highest feature level that each node supports
    versions: tuple[tuple[NodeId, str], ...] = ()  # each node's program version
    to_upgrade: tuple[str, ...] = ()  # the nodes that keep the feature level from rising
    witness_usable: bool = False  # this node sees the writer's heartbeats on the witness
    witness_warning: str = ""
    waived: NodeId | None = None  # the peer that --continue-without has declared dead
    silent: frozenset[Incarnation] = frozenset()  # unreachable peers, which may not be serving I/O
    replaced: frozenset[Incarnation] = frozenset()  # these run arrays, but their node has restarted
    re_add_delay_ms: int | None = None  # as in `NodeConfig`, like the next field
    re_add_only_after_site_loss: bool = False
    level_held_by: tuple[str, ...] = ()  # those of `to_upgrade` that set `feature_level_max`
    steady_arrays: tuple[str, ...] = ()  # these take writes while the restarted daemon catches up


class ViewableNode(NodeComponents, Protocol):
    witness_setup: WitnessSetup


def view_of(node: ViewableNode, *, with_waits: bool = True) -> NodeView:
    """Copy the node's state between two steps. `with_waits` costs O(arrays * nodes)."""
    stable_state, replica, election = node.stable_state, node.replica, node.election
    jobs = node.term.syncs.jobs if node.term else {}
    others = stable_state.running_incarnations - {node.env.me}
    up, is_connected = node.connections.up | {node.env.me.node}, node.connections.is_connected
    upgrade, may_rise = node.upgrade, stable_state.cluster.level < MAX_FEATURE_LEVEL
    behind = upgrade.nodes_below_level(MAX_FEATURE_LEVEL) if may_rise else []
    holders = upgrade.holders_below(MAX_FEATURE_LEVEL)
    return NodeView(
        me=node.env.me,
        name=node.env.name,
        role=node.role,
        term=stable_state.term,
        writer=election.writer,
        ready=election.ready,
        lease_until_ms=election.lease_until_ms,
        io_lease_until_ms=node.io_lease.until_ms,
        all_suspended=node.io_lease.all_suspended,
        cluster=stable_state.cluster,
        entries=tuple(stable_state.entries[k] for k in sorted(stable_state.entries)),
        applied=tuple(sorted(replica.applied.items())),
        unblocked=tuple(sorted(replica.unblocked_versions.items())),
        states=tuple(
            replica.states[k] for k in sorted(replica.states) if replica.accepts_commits(k)
        ),
        suspects=node.connections.suspects,
        fenced=tuple(sorted(node.term.detector.fenced)) if node.term else (),
        syncs=tuple((array, *sync.progress()) for array, sync in sorted(jobs.items())),
        waiting=tuple(waits(node)) if with_waits else (),
        names=tuple(sorted(node.env.names.items())),
        up=frozenset(node.connections.up),
        witness_usable=node.witness.sees_writer_heartbeats,
        witness_warning=node.witness_setup.warning or "",
        waived=node.waiver.peer,
        silent=frozenset(filter(node.liveness.is_silent, others)),
        replaced=frozenset(x for x in others if x.node in up and not is_connected(x)),
        re_add_delay_ms=node.env.config.re_add_delay_ms,
        re_add_only_after_site_loss=node.env.config.re_add_only_after_site_loss,
        levels=tuple(node.upgrade.feature_levels.items()),
        versions=tuple((n, profile.version) for n, profile in node.upgrade.profiles.items()),
        to_upgrade=tuple(behind),
        level_held_by=tuple(name for name in behind if name in holders),
        steady_arrays=tuple(
            array for array in replica.arrays_catching_up if writes_while_catching_up(node, array)
        ),
    )
