"""The waits that `mdcadm --why` prints: each operation that is stuck, and how its wait ends.

This module only reads state. Parts with private state supply their waits through `waiting`.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from mdcluster.core.cures import DEVICE, NODE, Hint, mdcadm
from mdcluster.core.leader.evaluation import state_of
from mdcluster.core.leader.preparing import Missing
from mdcluster.core.leader.sync_order import due_sync
from mdcluster.core.leader.tracks import Stage, Track
from mdcluster.core.model import CLUSTER_KEY, ArrayId, ArrayState, Life, MemberState
from mdcluster.core.quorum.explain import shortfall
from mdcluster.core.reasons import Code, reason_of
from mdcluster.core.rules.arrays import free_slots, if_last_copy_is_lost
from mdcluster.core.rules.capacity import voter_problem
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.hints import give_up
from mdcluster.core.rules.sites import misfit
from mdcluster.core.rules.snapshots import free_roles
from mdcluster.core.rules.unowned import is_sync_due
from mdcluster.core.waits import Cause, Wait

if TYPE_CHECKING:
    from mdcluster.core.node import Node

PUT_RIGHT = "this problem is fixed"


def waits(node: "Node") -> list[Wait]:
    """Return all waits that this node knows of."""
    out = [*waits_of_writer(node), *node.departures.waiting(), *node.membership.waiting()]
    writer, me = node.known_writer(), (node.env.name,)
    by = () if writer is None else (node.env.name_of(writer),)
    if node.membership.hung:
        out.append(
            Wait(CLUSTER_KEY, Cause.HUNG, node.membership.hung, me, "the host has restarted")
        )
    elif writer is None:
        out.append(no_writer(node))
    out.extend(_without_vote(node))
    out.extend(_other_files(node))
    out.extend(_too_many_voters(node))
    out.extend(_suspended(node, by))
    out.extend(_unreleased(node, by))
    out.extend(node.upgrade.waiting())
    out.extend(node.read_leases.waiting())
    if writer not in (None, node.env.me.node):
        out.extend(_not_here(node, *by))
    if node.membership.holding_all and node.replica.states and node.role != "spectator":
        text = "all writes are suspended: this node's I/O lease has expired"
        out.append(Wait(node.env.me.node, Cause.LEASE, text, by, "the writer renews the lease"))
    for array in node.replica.catching_up:
        text = "writes are suspended while the restarted daemon catches up"
        out.append(
            Wait(array, Cause.CATCHING_UP, text, by, "this node has applied the latest commit")
        )
    for array in node.replica.unknown:
        text = "runs on this host but is unknown to the daemon; its writes are suspended"
        ends = "the writer sends the array's state, or you stop it with mdadm --stop"
        out.append(Wait(array, Cause.UNKNOWN, text, me, ends))
    return out


def waits_of_writer(node: "Node") -> list[Wait]:
    """Return the waits of commits, arrays and syncs, which only the writer knows."""
    tracks = node.keeper.unsettled_tracks()
    passes = (pass_.waiting() for pass_ in node.keeper.passes.values())
    return [
        *(wait for track in tracks for wait in _of_changes(node, track)),
        *(wait for track in tracks for wait in _of_array(node, state_of(track))),
        *(wait for wait in passes if wait is not None),
        *node.deferred_fences.waiting(),
    ]


# --- the cluster ------------------------------------------------------------------------------


def no_writer(node: "Node") -> Wait:
    """Return the wait that explains why there is no writer."""
    return Wait(CLUSTER_KEY, Cause.WRITER, *_no_writer(node))


def _no_writer(node: "Node") -> tuple[str, tuple[str, ...], str]:
    """Return the `text`, `by` and `ends` fields of the wait for a writer."""
    env, cluster = node.env, node.ledger.cluster
    if node.election.broken:
        return (
            node.election.broken,
            (env.name,),
            "another node is elected, or this problem is fixed",
        )
    up = {*node.membership.up, node.me.node}
    if not cluster.uuid:
        seen = {env.name_of(n) for n in up}
        if gone := tuple(v.name for v in cluster.voters if v.name not in seen):
            text = f"the first start needs every voter; unreachable: {', '.join(gone)}"
            return text, gone, "all voters are reachable"
    # As in `is_quorum`, a voter counts only if it has a recorded UUID and connects with that UUID.
    bound = [v for v in cluster.voters if v.node is not None]
    gone = tuple(v.name for v in bound if v.node not in up)
    there = len(bound) - len(gone)
    if gone and (short := shortfall(node, up)) is not None:
        text = (
            f"no quorum: {there} of {len(bound)} voters reachable; unreachable: {', '.join(gone)}"
        )
        return (
            text + short.cause,
            gone,
            Hint(f"{short.hosts} more voter(s) can be reached", short.ends),
        )
    if node.role == "spectator":
        text = "this spectator hears no writer: it is unreachable, or an election is in progress"
        return text, gone, "this node hears a writer"
    return "an election is in progress", (), "a writer is elected"


def _without_vote(node: "Node") -> Iterator[Wait]:
    """Yield a wait for each node with a voter's name but a new UUID, as after a reinstallation."""
    cluster = node.ledger.cluster
    for other in sorted(node.membership.up | {node.env.me.node}):
        name = node.env.name_of(other)
        voter = cluster.named(name)
        if voter is None or voter.node in (None, other) or cluster.voter(other) is not None:
            continue
        text = f"{name} has no vote: its identity differs from the one on record ({voter.node})"
        ends = Hint("you admit the new identity: ", mdcadm("--admit", name))
        yield Wait(other, Cause.VOTE, text, (name,), ends)


def _other_files(node: "Node") -> Iterator[Wait]:
    """Yield a wait if clusterips differs between nodes, which delays changes of the voters."""
    others = tuple(
        node.env.name_of(other)
        for other, peer in sorted(node.membership.peers.items())
        if node.membership.alive(other) and peer.file_digest != node.lines_digest
    )
    if others:
        text = f"clusterips on {node.env.name} differs from that on: {', '.join(others)}"
        ends = Hint("the file is the same on all nodes and each has run ", mdcadm("--reload"))
        yield Wait(CLUSTER_KEY, Cause.FILES, text, others, ends)


def _too_many_voters(node: "Node") -> Iterator[Wait]:
    cluster = node.ledger.cluster
    new = tuple(x.name for x in node.lines if not x.spectator and cluster.named(x.name) is None)
    if new and (why := voter_problem(len(cluster.voters) + 1, len(node.ledger.entries) - 1)):
        text = f"cannot add {', '.join(new)}: {why}"
        yield Wait(CLUSTER_KEY, Cause.FILES, text, new, "the cluster has room for another voter")


def _not_here(node: "Node", writer: str) -> Iterator[Wait]:
    """Yield a wait for each array that should run here but runs only on other nodes."""
    me, left = node.env.me, node.departures.left
    if node.ledger.cluster.voter(me.node) is None:
        return
    text = f"is not running on {node.env.name}; the writer {writer} knows the cause"
    for state in node.replica.states.values():
        absent = state.is_started_on(me.node) and me not in state.running
        if state.running and absent and state.uuid not in left:
            yield Wait(
                state.uuid, Cause.RUNNER, text, (node.env.name,), "this node has joined the array"
            )


# --- changes ----------------------------------------------------------------------------------


def _of_changes(node: "Node", track: Track) -> Iterator[Wait]:
    state = state_of(track)
    if track.stage is not Stage.IDLE:
        yield _in_stage(node, track)
    for device, why in track.unwritten if isinstance(state, ArrayState) and state.running else ():
        text = f"the writer {node.env.name} cannot write the superblock of {device}: {why}"
        transfer = mdcadm("--transfer", NODE)
        ends = Hint("the writer can access the member, or you move the role: ", transfer)
        if reason_of(why).code == Code.UNAVAILABLE:
            yield Wait(track.key, Cause.SUPERBLOCKS, text, (node.env.name, device), ends)
    if isinstance(state, ArrayState) and state.released:
        yield _of_release(state)
    for commit in track.open[:1]:
        yield from node.commits.applied.waits(track, commit)


def _in_stage(node: "Node", track: Track) -> Wait:
    me = (node.env.name,)
    if track.stage is Stage.REPLICATING:
        have = {node.env.name_of(voter) for voter in track.acks}
        voters = node.commits.deciders(track).voters
        without = tuple(v.name for v in voters if v.name not in have and v.node not in track.acks)
        text = f"{track.stage}: stored by {len(track.acks)}"
        return Wait(track.key, Cause.QUORUM, text, without, "a quorum has stored the change")
    if track.stage is Stage.PROJECTING:
        if track.refused:
            text = f"{track.stage}: {track.refused}"
            return Wait(track.key, Cause.SUPERBLOCKS, text, me, PUT_RIGHT)
        ends = "the superblocks are written, or the unwritable members are set faulty"
        return Wait(track.key, Cause.SUPERBLOCKS, str(track.stage), me, ends)
    by = tuple(node.rounds.awaited(track.key)) or me
    ends = "the nodes answer; after a timeout the change is refused or retried"
    return Wait(track.key, Cause.PREPARE, str(track.stage), by, ends)


def _of_release(state: ArrayState) -> Wait:
    """Return the wait of a released array whose superblocks are not all plain md yet."""
    devices = tuple(m.device for m in state.writable)
    return Wait(
        state.uuid,
        Cause.RELEASE,
        "is being released: converting its superblocks to plain md",
        devices,
        Hint(
            "all superblocks are written; if a member is lost for good, ",
            mdcadm(state.name, "--fail", "detached"),
            "; if all are, ",
            mdcadm("--forget", state.name, risky=True),
        ),
    )


# --- arrays -----------------------------------------------------------------------------------


def _of_array(node: "Node", state: object) -> Iterator[Wait]:
    if not isinstance(state, ArrayState):
        return
    for life in state.running:
        if not node.membership.answered(life):
            yield _silent(node, state.uuid, life)
    absence, there = node.keeper.absent.get(state.uuid), node.preparing.candidates()
    there = {life for life in there if state.is_started_on(life.node) or not state.active}
    for life, missing in sorted(absence.by_life.items()) if absence else ():
        if life in there:  # skip older incarnations, since the current one may find the members
            yield from _misses(state, node.env.name_of(life.node), missing)
    for life, why in sorted(node.keeper.unable.get(state.uuid, {}).items()):
        if life in there:
            name = node.env.name_of(life.node)
            yield Wait(
                state.uuid, Cause.RUNNER, f"{name} cannot run the array: {why}", (name,), PUT_RIGHT
            )
    yield from _sync_elsewhere(node, state)
    yield from _idle_spares(state)
    if state.running and not free_slots(state):
        yield from _slotless(node, state)
    if state.active and not state.running:
        ends = "a node can access enough members to start it"
        yield Wait(state.uuid, Cause.RUNNER, "is not running on any node", (), ends)


def _sync_elsewhere(node: "Node", state: ArrayState) -> Iterator[Wait]:
    """Yield a wait for a due sync that the writer cannot run, as the array is stopped here."""
    if state.is_started_on(node.me.node) or not (kind := due_sync(state)):
        return
    if names := tuple(sorted(node.env.name_of(life.node) for life in state.running)):
        text = f"a sync ({kind}) is queued: the writer {node.env.name} does not run this array"
        ends = f"the writer role has moved to {' or '.join(names)}, which is automatic"
        yield Wait(state.uuid, Cause.PASS, text, names, ends)
    elif is_sync_due(state, node.ledger.cluster.level):
        text = f"a sync ({kind}) is due, and no node has activated this exclusive array"
        ends = f"the writer {node.env.name} has started it for the sync, which is automatic"
        yield Wait(state.uuid, Cause.PASS, text, (node.env.name,), ends)
    elif state.exclusive:
        text = f"a sync ({kind}) is due, but no node has activated this exclusive array"
        activate = Hint("you run ", mdcadm("--activate", state.name))
        yield Wait(state.uuid, Cause.RUNNER, text, (), activate)


def _idle_spares(state: ArrayState) -> Iterator[Wait]:
    spares = [m for m in state.members if m.state is MemberState.SPARE and m.site]
    for role in free_roles(state) if spares else ():
        if why := misfit(state, replace(spares[0], role=role)):
            ends = Hint(
                "that site's member returns, or you add a disk there: ",
                mdcadm(state.name, "--add", DEVICE),
                "; to give up the site, run ",
                mdcadm(state.name, "--remove", "failed"),
            )
            yield Wait(state.uuid, Cause.MEMBER, f"spare {why}", (spares[0].device,), ends)


def _suspended(node: "Node", writer: tuple[str, ...]) -> Iterator[Wait]:
    """Yield a wait for each stuck resync window. A moving window delays writes only briefly."""
    for array, lo, hi, age_ms in node.holds.suspended():
        state = node.ledger.array(array)
        if state is None or age_ms <= node.env.timing.suspect_ms:
            continue
        silent = node.membership.unsettled & {life.node for life in state.running}
        names = tuple(sorted(map(node.env.name_of, silent)))
        ends = "the writer has copied this range"
        if names:
            ends = f"{', '.join(names)} has answered or is fenced, and {ends}"
        elif not writer:
            ends = "a writer is elected and has copied this range"
        text = f"writes to sectors {lo} to {hi - 1} are suspended for a resync"
        yield Wait(array, Cause.SUSPENDED, text, names or writer, ends, age_ms)


def _unreleased(node: "Node", writer: tuple[str, ...]) -> Iterator[Wait]:
    for array, age_ms in node.replica.unreleased():
        if age_ms > node.env.timing.suspect_ms:
            text = f"writes on {node.env.name} wait after a start or a member's failure"
            ends = "every node that runs the array has applied that change or is fenced"
            yield Wait(array, Cause.UNRELEASED, text, writer, ends, age_ms)


def _slotless(node: "Node", state: ArrayState) -> Iterator[Wait]:
    """Yield a wait for the nodes that cannot join because no bitmap slot is free."""
    listed = {life.node for life in state.running}
    there = (x.node for x in node.preparing.candidates() if state.is_started_on(x.node))
    out = tuple(sorted(node.env.name_of(x) for x in there if x not in listed))
    if not out:
        return
    text = f"no bitmap slot is free for {', '.join(out)}"
    ends = "another node leaves the array"
    if any(slot.dirty for slot in state.slots):
        ends = "the bitmaps of failed nodes are resynced"
        if state.still:
            option = "--resume" if state.paused_s else "--readwrite"
            ends = Hint(ends, ", which needs ", mdcadm(option, state.name))
    elif state.kept_slots:
        ends = "the re-added member is in sync"
    yield Wait(state.uuid, Cause.RUNNER, text, out, ends)


def _silent(node: "Node", array: ArrayId, life: Life) -> Wait:
    name = node.env.name_of(life.node)
    why = node.membership.fencing.get(life)
    if why is None:
        gone = node.membership.is_silent(life)
        ends = fencing_ends(name) if gone else "the node answers or is fenced"
        return Wait(
            array, Cause.ANSWER, f"{name}: has not answered the current writer", (name,), ends
        )
    return Wait(array, Cause.FENCING, f"{name}: {why}", (name,), fencing_ends(name))


def fencing_ends(name: str) -> str:
    return Hint(
        "the node answers or is fenced; only if its host is powered off (or data may be "
        "corrupted): ",
        mdcadm("--fence-ack", name, risky=True),
    )


def _misses(state: ArrayState, name: str, missing: Missing) -> Iterator[Wait]:
    found = sorted({m.device for m in state.writable} & set(missing))
    for device in found:
        fail = mdcadm(state.name, "--fail", device)
        ends: str = Hint("the node can access the member, or you set it faulty: ", fail)
        if state.running:  # other nodes use the member, so the fault lies with this one node
            ends = "the node can access the member; other nodes can, so check its path to the disk"
        elif not survives_without(state, device):
            ends = Hint(
                "the node can access the member, which has the last copy of some data; ",
                if_last_copy_is_lost(state.name),
            )
        elif not survives_without(state, *found):
            ends = Hint(
                "the node can access enough members; if they are permanently lost, run ",
                give_up(state.name),
            )
        text = f"{name} is missing {device}: {missing[device]}"
        yield Wait(state.uuid, Cause.MEMBER, text, (name, device), ends)
