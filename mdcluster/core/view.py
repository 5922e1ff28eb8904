"""A read-only snapshot of a node's state, for status reports and the simulator's checks."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from mdcluster.core.features import LEVEL
from mdcluster.core.model import (
    ArrayId,
    ArrayState,
    ClusterState,
    Entry,
    Life,
    NodeId,
    Stamp,
)
from mdcluster.core.waits import Wait
from mdcluster.core.why import waits

if TYPE_CHECKING:
    from mdcluster.core.node import Node


@dataclass(frozen=True, slots=True)
class NodeView:
    """The state of one node at one moment. It is built only on request."""

    me: Life
    name: str
    role: str  # 'follower', 'pre-candidate', 'candidate', 'writer' or 'spectator'
    term: int
    writer: NodeId | None
    ready: bool
    lease_until_ms: int
    io_lease_until_ms: int
    holding_all: bool
    cluster: ClusterState
    entries: tuple[Entry, ...]  # the stored entries, which may not be committed yet
    applied: tuple[tuple[str, Stamp], ...]
    released: tuple[tuple[str, Stamp], ...]
    states: tuple[ArrayState, ...]  # the applied states, except of arrays that the node is leaving
    suspects: frozenset[NodeId]
    fenced: tuple[Life, ...]
    passes: tuple[tuple[ArrayId, int, int], ...]  # each sync's array, position and end; writer only
    waiting: tuple[Wait, ...]
    names: tuple[tuple[NodeId, str], ...]
    up: frozenset[NodeId]
    levels: tuple[tuple[NodeId, int], ...] = ()  # the highest feature level that each node supports
    versions: tuple[tuple[NodeId, str], ...] = ()
    to_upgrade: tuple[str, ...] = ()  # the nodes that keep the feature level from rising
    witness_usable: bool = False  # the witness votes for this node's side of a partition
    witness_warning: str = ""
    waived: NodeId | None = None  # the peer that --continue-without has declared dead
    silent: frozenset[Life] = frozenset()  # incarnations that may not be serving their arrays


def view_of(node: "Node", *, with_waits: bool = True) -> NodeView:
    """Take a snapshot between two steps. Collecting the waits costs O(arrays * nodes)."""
    ledger, replica, election = node.ledger, node.replica, node.election
    membership = node.membership
    return NodeView(
        me=node.env.me,
        name=node.env.name,
        role=node.role,
        term=ledger.term,
        writer=election.writer,
        ready=election.ready,
        lease_until_ms=election.lease_until_ms,
        io_lease_until_ms=membership.io_lease_until_ms,
        holding_all=membership.holding_all,
        cluster=ledger.cluster,
        entries=tuple(ledger.entries[k] for k in sorted(ledger.entries)),
        applied=tuple(sorted(replica.applied.items())),
        released=tuple(sorted(replica.released.items())),
        states=tuple(replica.states[k] for k in sorted(replica.states) if replica.follows(k)),
        suspects=membership.suspects,
        fenced=tuple(sorted(membership.fenced)),
        passes=tuple(
            (array, *pass_.progress()) for array, pass_ in sorted(node.keeper.passes.items())
        ),
        waiting=tuple(waits(node)) if with_waits else (),
        names=tuple(sorted(node.env.names.items())),
        up=frozenset(membership.up),
        witness_usable=node.witness.shows_writer,
        witness_warning=node.witness_setup.warning,
        waived=node.waiver.peer,
        silent=membership.silent(),
        levels=tuple(node.upgrade.levels.items()),
        versions=tuple((n, profile.version) for n, profile in node.upgrade.profiles.items()),
        to_upgrade=tuple(node.upgrade.behind(LEVEL)) if ledger.cluster.level < LEVEL else (),
    )
