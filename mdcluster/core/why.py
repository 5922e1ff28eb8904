"""The waits that `mdcadm --why` prints: each operation that is stuck, and how its wait ends.

This module only reads state. Parts with private state supply their waits through `waiting`.
"""

from collections.abc import Iterator
from typing import NamedTuple, Protocol

from mdcluster.core.env import Env
from mdcluster.core.liveness.connections import Connections
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.liveness.io_lease import IoLease
from mdcluster.core.local.departures import Departures
from mdcluster.core.local.disk_waits import DiskWaits
from mdcluster.core.local.read_lease import ReadLeases
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import CLUSTER_KEY, NodeId
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.cluster.capacity import voter_limit_refusal
from mdcluster.core.rules.cluster.votes import majority, votes_of
from mdcluster.core.ties.waiver import DeadPeerWaiver, sole_peer
from mdcluster.core.ties.witness import WitnessVoter
from mdcluster.core.upgrade import Upgrade
from mdcluster.core.writer.term import WriterTerm


class NodeComponents(Protocol):
    env: Env
    stable_state: StableState
    election: Election
    connections: Connections
    io_lease: IoLease
    upgrade: Upgrade
    suspensions: Suspensions
    replica: Replica
    departures: Departures
    disk_waits: DiskWaits
    read_leases: ReadLeases
    witness: WitnessVoter
    waiver: DeadPeerWaiver
    term: WriterTerm | None

    @property
    def liveness(self) -> Connections | FailureDetector: ...
    @property
    def role(self) -> str: ...
    def known_writer(self) -> NodeId | None: ...


def waits(node: NodeComponents) -> list[Wait]:
    out = node.term.waiting() if node.term else []
    out += [*node.departures.waiting(), *node.disk_waits.waiting(), *node.liveness.waiting()]
    writer, me = node.known_writer(), (node.env.name,)
    by = () if writer is None else (node.env.name_of(writer),)
    if why := node.io_lease.reboot_reason:
        out.append(Wait(CLUSTER_KEY, WaitCause.HUNG, why, me, "the host has restarted"))
    elif writer is None:
        out.append(no_writer_wait(node))
    out.extend(_changed_identity_waits(node))
    out.extend(_clusterips_differs(node))
    out.extend(_too_many_voters(node))
    out.extend(_stuck_windows(node, by))
    out.extend(_blocked_writes(node, by))
    out.extend(node.upgrade.waiting())
    out.extend(node.read_leases.waiting())
    if writer not in (None, node.env.me.node):
        out.extend(_not_running_waits(node, *by))
    is_held = node.io_lease.all_suspended and node.role != "spectator"
    if is_held and _has_unspared_array(node):
        text = "all writes are suspended: this node has no I/O lease"
        out.append(Wait(node.env.me.node, WaitCause.LEASE, text, by, "the writer grants one"))
    for array in node.replica.arrays_catching_up:
        text = "writes are suspended while the restarted daemon catches up"
        if writes_while_catching_up(node, array):
            text = "changes wait while the restarted daemon catches up"
        ends = "this node has applied the latest commit"
        out.append(Wait(array, WaitCause.CATCHING_UP, text, by, ends))
    for array in node.replica.unknown_arrays:
        text = "the array runs on this host but is unknown to the daemon; its writes are suspended"
        ends = "the writer sends the array's state, or you stop it with mdadm --stop"
        out.append(Wait(array, WaitCause.UNKNOWN, text, me, ends))
    return out


def writes_while_catching_up(node: NodeComponents, array: str) -> bool:
    """Return whether an inherited array takes writes, so that only changes wait for the daemon."""
    is_held = node.io_lease.all_suspended and node.role != "spectator"
    return node.replica.is_still_steady(array) and (not is_held or array in node.io_lease.spared)


def _has_unspared_array(node: NodeComponents) -> bool:
    spared = node.io_lease.spared
    return bool(set(node.replica.running).difference(spared) if spared else node.replica.states)


def no_writer_wait(node: NodeComponents) -> Wait:
    return Wait(CLUSTER_KEY, WaitCause.WRITER, *_why_no_writer(node))


def _why_no_writer(node: NodeComponents) -> tuple[str, tuple[str, ...], str]:
    """Return why there is no writer, the nodes responsible, and what would end the wait."""
    env, cluster = node.env, node.stable_state.cluster
    if node.election.ineligible_reason:
        ends = "another node is elected, or this problem is fixed"
        return node.election.ineligible_reason, (env.name,), ends
    up = {*node.connections.up, env.me.node}
    if not cluster.uuid:
        seen = {env.name_of(n) for n in up}
        if gone := tuple(v.name for v in cluster.voters if v.name not in seen):
            text = f"the first start needs every voter; unreachable: {', '.join(gone)}"
            return text, gone, "all voters are reachable"
    # As in `is_quorum`, a voter counts only if it has a recorded UUID and connects with that UUID.
    bound = [v for v in cluster.voters if v.node is not None]
    gone = tuple(v.name for v in bound if v.node not in up)
    there = len(bound) - len(gone)
    if (
        gone
        and node.waiver.peer is None
        and (short := _shortfall(env, cluster, node.witness, up)) is not None
    ):
        text = (
            f"no quorum: {there} of {len(bound)} voters reachable; unreachable: {', '.join(gone)}"
        )
        more = "another voter" if short.missing_hosts == 1 else f"{short.missing_hosts} more voters"
        ends = Hint(f"{more} can be reached", short.remedy)
        return text + short.cause, gone, ends
    if node.role == "spectator":
        text = "this spectator hears no writer: it is unreachable, or an election is in progress"
        return text, gone, "this node hears a writer"
    return "an election is in progress", (), "a writer is elected"


class _MissingVotes(NamedTuple):
    """How many more hosts a quorum needs, with text for `mdcadm --why` on cause and remedy."""

    missing_hosts: int
    cause: str = ""
    remedy: str = ""


def _shortfall(
    env: Env, cluster: ClusterState, witness_voter: WitnessVoter, up: set[NodeId]
) -> _MissingVotes | None:
    """Return the shortfall of votes, or None if the nodes in `up` can elect a writer."""
    votes, witness = votes_of(cluster), cluster.witness
    hosts = majority(len(votes)) - sum(vote in up for vote in votes)
    if hosts <= 0:
        return None
    if peer := sole_peer(cluster, env.me.node):
        name = next(voter.name for voter in cluster.voters if voter.node == peer)
        cure = mdcadm("--continue-without", name, node=env.name, risky=True)
        ends: str = Hint(f"; if {name} is powered off: ", cure)
        return _MissingVotes(hosts, "; two nodes without a witness need each other", ends)
    if witness is None or not witness.votes:
        return _MissingVotes(hosts)
    if problem := witness_voter.problem:
        ends = ", or the witness is back" if witness.votes >= hosts else ""
        return _MissingVotes(hosts, f"; the witness cannot be used: {problem}", ends)
    if holder := witness_voter.lease_holder:
        return _MissingVotes(hosts, f"; {holder} holds the lease on the witness")
    return _MissingVotes(hosts - witness.votes) if hosts > witness.votes else None


def _changed_identity_waits(node: NodeComponents) -> Iterator[Wait]:
    """Yield a wait for each node with a voter's name but a new UUID, as after a reinstallation."""
    cluster = node.stable_state.cluster
    for other in sorted(node.connections.up | {node.env.me.node}):
        name = node.env.name_of(other)
        voter = cluster.voter_named(name)
        if voter is None or voter.node in (None, other) or cluster.voter(other) is not None:
            continue
        text = f"{name} has no vote: its identity differs from the one on record"
        ends = Hint("you admit the new identity: ", mdcadm("--admit", name))
        yield Wait(other, WaitCause.VOTE, text, (name,), ends)


def _clusterips_differs(node: NodeComponents) -> Iterator[Wait]:
    """Yield a wait if clusterips differs between nodes, which delays changes of the voters."""
    if node.term is None:
        return
    others = tuple(
        node.env.name_of(other)
        for other, peer in sorted(node.term.detector.peers.items())
        if node.term.detector.alive(other)
        and peer.clusterips_digest != node.env.config.clusterips_digest
    )
    if others:
        text = f"clusterips on {node.env.name} differs from that on: {', '.join(others)}"
        ends = Hint("the file is the same on all nodes and each has run ", mdcadm("--reload"))
        yield Wait(CLUSTER_KEY, WaitCause.CLUSTERIPS, text, others, ends)


def _too_many_voters(node: NodeComponents) -> Iterator[Wait]:
    cluster = node.stable_state.cluster
    new = tuple(
        x.name
        for x in node.env.config.node_specs
        if not x.spectator and cluster.voter_named(x.name) is None
    )
    if new and (
        why := voter_limit_refusal(len(cluster.voters) + 1, len(node.stable_state.entries) - 1)
    ):
        text = f"cannot add {', '.join(new)}: {why}"
        ends = "the cluster has room for another voter"
        yield Wait(CLUSTER_KEY, WaitCause.CLUSTERIPS, text, new, ends)


def _not_running_waits(node: NodeComponents, writer: str) -> Iterator[Wait]:
    me, left = node.env.me, node.departures.left
    if node.stable_state.cluster.voter(me.node) is None:
        return
    text = f"the array is not running on {node.env.name}; the writer {writer} knows the cause"
    for state in node.replica.states.values():
        absent = state.is_started_on(me.node) and me not in state.running
        if state.running and absent and state.uuid not in left:
            ends = "this node has joined the array"
            yield Wait(state.uuid, WaitCause.NOT_RUNNING, text, (node.env.name,), ends)


def _stuck_windows(node: NodeComponents, writer: tuple[str, ...]) -> Iterator[Wait]:
    """Yield a wait for each stuck resync window. A moving window delays writes only briefly."""
    for array, lo, hi, age_ms in node.suspensions.suspended_ranges():
        state = node.stable_state.array(array)
        if state is None or age_ms <= node.env.timing.suspect_ms:
            continue
        silent = node.liveness.possibly_dead & {incarnation.node for incarnation in state.running}
        names = tuple(sorted(map(node.env.name_of, silent)))
        ends = "the writer has copied this range"
        if names:
            ends = f"{', '.join(names)} has answered or is fenced, and {ends}"
        elif not writer:
            ends = "a writer is elected and has copied this range"
        text = f"writes to sectors {lo} to {hi - 1} are suspended for a resync"
        yield Wait(array, WaitCause.SUSPENDED, text, names or writer, ends, age_ms)


def _blocked_writes(node: NodeComponents, writer: tuple[str, ...]) -> Iterator[Wait]:
    for array, age_ms in node.replica.blocked_arrays():
        if age_ms > node.env.timing.suspect_ms:
            text = f"writes on {node.env.name} wait after a start or a member's failure"
            ends = "every node that runs the array has applied that change or is fenced"
            yield Wait(array, WaitCause.WRITES_BLOCKED, text, writer, ends, age_ms)
