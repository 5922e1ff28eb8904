"""The waits that `mdcadm --why` prints: each operation that is stuck, and how its wait ends.

This module only reads state. Parts with private state supply their waits through `waiting`.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from mdcluster.core.leader.commit.evaluation import committed_state
from mdcluster.core.leader.commit.pipeline import Pipeline, Stage
from mdcluster.core.leader.commit.round_planner import MissingDevices
from mdcluster.core.leader.sync.writer_choice import due_sync
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.cures import DEVICE, NODE, Hint, mdcadm
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, Incarnation
from mdcluster.core.model.reasons import Code, reason_of
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.explain import shortfall
from mdcluster.core.rules.arrays import free_slots, last_copy_lost_hint
from mdcluster.core.rules.cluster.capacity import voter_problem
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.hints import forget_command
from mdcluster.core.rules.site_placement import site_conflict
from mdcluster.core.rules.snapshots import free_roles
from mdcluster.core.rules.sync.unowned import is_sync_due

if TYPE_CHECKING:
    from mdcluster.core.node import Node

WHEN_FIXED = "this problem is fixed"


def waits(node: "Node") -> list[Wait]:
    """Return all waits that this node knows of."""
    out = [*waits_of_writer(node), *node.departures.waiting(), *node.membership.waiting()]
    writer, me = node.known_writer(), (node.env.name,)
    by = () if writer is None else (node.env.name_of(writer),)
    if node.membership.reboot_reason:
        out.append(
            Wait(
                CLUSTER_KEY,
                WaitCause.HUNG,
                node.membership.reboot_reason,
                me,
                "the host has restarted",
            )
        )
    elif writer is None:
        out.append(no_writer(node))
    out.extend(_without_vote(node))
    out.extend(_clusterips_differs(node))
    out.extend(_too_many_voters(node))
    out.extend(_suspended(node, by))
    out.extend(_blocked_writes(node, by))
    out.extend(node.upgrade.waiting())
    out.extend(node.read_leases.waiting())
    if writer not in (None, node.env.me.node):
        out.extend(_not_running_here(node, *by))
    if node.membership.all_suspended and node.replica.states and node.role != "spectator":
        text = "all writes are suspended: this node's I/O lease has expired"
        out.append(Wait(node.env.me.node, WaitCause.LEASE, text, by, "the writer renews the lease"))
    for array in node.replica.catching_up:
        text = "writes are suspended while the restarted daemon catches up"
        out.append(
            Wait(array, WaitCause.CATCHING_UP, text, by, "this node has applied the latest commit")
        )
    for array in node.replica.unknown:
        text = "runs on this host but is unknown to the daemon; its writes are suspended"
        ends = "the writer sends the array's state, or you stop it with mdadm --stop"
        out.append(Wait(array, WaitCause.UNKNOWN, text, me, ends))
    return out


def waits_of_writer(node: "Node") -> list[Wait]:
    """Return the waits of commits, arrays and syncs, which only the writer knows."""
    pipelines = node.reconciler.unsettled_pipelines()
    passes = (sync.waiting() for sync in node.reconciler.sync_jobs.values())
    return [
        *(wait for pipeline in pipelines for wait in _change_waits(node, pipeline)),
        *(wait for pipeline in pipelines for wait in _array_waits(node, committed_state(pipeline))),
        *(wait for wait in passes if wait is not None),
        *node.deferred_fences.waiting(),
    ]


# --- the cluster ------------------------------------------------------------------------------


def no_writer(node: "Node") -> Wait:
    """Return the wait that explains why there is no writer."""
    return Wait(CLUSTER_KEY, WaitCause.WRITER, *_no_writer(node))


def _no_writer(node: "Node") -> tuple[str, tuple[str, ...], str]:
    """Return the `text`, `by` and `ends` fields of the wait for a writer."""
    env, cluster = node.env, node.stable_state.cluster
    if node.election.ineligible_reason:
        return (
            node.election.ineligible_reason,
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
    cluster = node.stable_state.cluster
    for other in sorted(node.membership.up | {node.env.me.node}):
        name = node.env.name_of(other)
        voter = cluster.voter_named(name)
        if voter is None or voter.node in (None, other) or cluster.voter(other) is not None:
            continue
        text = f"{name} has no vote: its identity differs from the one on record ({voter.node})"
        ends = Hint("you admit the new identity: ", mdcadm("--admit", name))
        yield Wait(other, WaitCause.VOTE, text, (name,), ends)


def _clusterips_differs(node: "Node") -> Iterator[Wait]:
    """Yield a wait if clusterips differs between nodes, which delays changes of the voters."""
    others = tuple(
        node.env.name_of(other)
        for other, peer in sorted(node.membership.peers.items())
        if node.membership.alive(other) and peer.clusterips_digest != node.config.clusterips_digest
    )
    if others:
        text = f"clusterips on {node.env.name} differs from that on: {', '.join(others)}"
        ends = Hint("the file is the same on all nodes and each has run ", mdcadm("--reload"))
        yield Wait(CLUSTER_KEY, WaitCause.CLUSTERIPS, text, others, ends)


def _too_many_voters(node: "Node") -> Iterator[Wait]:
    cluster = node.stable_state.cluster
    new = tuple(
        x.name
        for x in node.config.node_specs
        if not x.spectator and cluster.voter_named(x.name) is None
    )
    if new and (why := voter_problem(len(cluster.voters) + 1, len(node.stable_state.entries) - 1)):
        text = f"cannot add {', '.join(new)}: {why}"
        yield Wait(
            CLUSTER_KEY, WaitCause.CLUSTERIPS, text, new, "the cluster has room for another voter"
        )


def _not_running_here(node: "Node", writer: str) -> Iterator[Wait]:
    """Yield a wait for each array that should run here but runs only on other nodes."""
    me, left = node.env.me, node.departures.left
    if node.stable_state.cluster.voter(me.node) is None:
        return
    text = f"is not running on {node.env.name}; the writer {writer} knows the cause"
    for state in node.replica.states.values():
        absent = state.is_started_on(me.node) and me not in state.running
        if state.running and absent and state.uuid not in left:
            yield Wait(
                state.uuid,
                WaitCause.NOT_RUNNING,
                text,
                (node.env.name,),
                "this node has joined the array",
            )


# --- changes ----------------------------------------------------------------------------------


def _change_waits(node: "Node", pipeline: Pipeline) -> Iterator[Wait]:
    state = committed_state(pipeline)
    if pipeline.stage is not Stage.IDLE:
        yield _stage_wait(node, pipeline)
    for device, why in (
        pipeline.superblock_errors if isinstance(state, ArrayState) and state.running else ()
    ):
        text = f"the writer {node.env.name} cannot write the superblock of {device}: {why}"
        transfer = mdcadm("--transfer", NODE)
        ends = Hint("the writer can access the member, or you move the role: ", transfer)
        if reason_of(why).code == Code.UNAVAILABLE:
            yield Wait(pipeline.key, WaitCause.SUPERBLOCKS, text, (node.env.name, device), ends)
    if isinstance(state, ArrayState) and state.released:
        yield _release_wait(state)
    for commit in pipeline.unapplied[:1]:
        yield from node.commits.applied.waits(pipeline, commit)


def _stage_wait(node: "Node", pipeline: Pipeline) -> Wait:
    me = (node.env.name,)
    if pipeline.stage is Stage.REPLICATING:
        have = {node.env.name_of(voter) for voter in pipeline.acks}
        voters = node.commits.previous_voters(pipeline).voters
        without = tuple(
            v.name for v in voters if v.name not in have and v.node not in pipeline.acks
        )
        text = f"{pipeline.stage}: stored by {len(pipeline.acks)}"
        return Wait(pipeline.key, WaitCause.QUORUM, text, without, "a quorum has stored the change")
    if pipeline.stage is Stage.WRITING_SUPERBLOCKS:
        if pipeline.stall_reason:
            text = f"{pipeline.stage}: {pipeline.stall_reason}"
            return Wait(pipeline.key, WaitCause.SUPERBLOCKS, text, me, WHEN_FIXED)
        ends = "the superblocks are written, or the unwritable members are set faulty"
        return Wait(pipeline.key, WaitCause.SUPERBLOCKS, str(pipeline.stage), me, ends)
    by = tuple(node.rounds.awaited(pipeline.key)) or me
    ends = "the nodes answer; after a timeout the change is refused or retried"
    return Wait(pipeline.key, WaitCause.PREPARE, str(pipeline.stage), by, ends)


def _release_wait(state: ArrayState) -> Wait:
    """Return the wait of a released array whose superblocks are not all plain md yet."""
    devices = tuple(m.device for m in state.writable)
    return Wait(
        state.uuid,
        WaitCause.RELEASE,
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


def _array_waits(node: "Node", state: object) -> Iterator[Wait]:
    if not isinstance(state, ArrayState):
        return
    for incarnation in state.running:
        if not node.membership.has_reported(incarnation):
            yield _silent(node, state.uuid, incarnation)
    members, there = node.reconciler.missing_members.get(state.uuid), node.preparing.candidates()
    there = {
        incarnation
        for incarnation in there
        if state.is_started_on(incarnation.node) or not state.active
    }
    for incarnation, missing in sorted(members.by_incarnation.items()) if members else ():
        if (
            incarnation in there
        ):  # skip older incarnations, since the current one may find the members
            yield from _missing_members(state, node.env.name_of(incarnation.node), missing)
    for incarnation, why in sorted(node.reconciler.join_errors.get(state.uuid, {}).items()):
        if incarnation in there:
            name = node.env.name_of(incarnation.node)
            yield Wait(
                state.uuid,
                WaitCause.NOT_RUNNING,
                f"{name} cannot run the array: {why}",
                (name,),
                WHEN_FIXED,
            )
    yield from _sync_elsewhere(node, state)
    yield from _idle_spares(state)
    if state.running and not free_slots(state):
        yield from _no_free_slot(node, state)
    if state.active and not state.running:
        ends = "a node can access enough members to start it"
        yield Wait(state.uuid, WaitCause.NOT_RUNNING, "is not running on any node", (), ends)


def _sync_elsewhere(node: "Node", state: ArrayState) -> Iterator[Wait]:
    """Yield a wait for a due sync that the writer cannot run, as the array is stopped here."""
    if state.is_started_on(node.me.node) or not (kind := due_sync(state)):
        return
    if names := tuple(sorted(node.env.name_of(incarnation.node) for incarnation in state.running)):
        text = f"a sync ({kind}) is queued: the writer {node.env.name} does not run this array"
        ends = f"the writer role has moved to {' or '.join(names)}, which is automatic"
        yield Wait(state.uuid, WaitCause.SYNC, text, names, ends)
    elif is_sync_due(state, node.stable_state.cluster.level):
        text = f"a sync ({kind}) is due, and no node has activated this exclusive array"
        ends = f"the writer {node.env.name} has started it for the sync, which is automatic"
        yield Wait(state.uuid, WaitCause.SYNC, text, (node.env.name,), ends)
    elif state.exclusive:
        text = f"a sync ({kind}) is due, but no node has activated this exclusive array"
        activate = Hint("you run ", mdcadm("--activate", state.name))
        yield Wait(state.uuid, WaitCause.NOT_RUNNING, text, (), activate)


def _idle_spares(state: ArrayState) -> Iterator[Wait]:
    spares = [m for m in state.members if m.state is MemberState.SPARE and m.site]
    for role in free_roles(state) if spares else ():
        if why := site_conflict(state, replace(spares[0], role=role)):
            ends = Hint(
                "that site's member returns, or you add a disk there: ",
                mdcadm(state.name, "--add", DEVICE),
                "; to give up the site, run ",
                mdcadm(state.name, "--remove", "failed"),
            )
            yield Wait(state.uuid, WaitCause.MEMBER, f"spare {why}", (spares[0].device,), ends)


def _suspended(node: "Node", writer: tuple[str, ...]) -> Iterator[Wait]:
    """Yield a wait for each stuck resync window. A moving window delays writes only briefly."""
    for array, lo, hi, age_ms in node.suspensions.suspended():
        state = node.stable_state.array(array)
        if state is None or age_ms <= node.env.timing.suspect_ms:
            continue
        silent = node.membership.possibly_dead & {incarnation.node for incarnation in state.running}
        names = tuple(sorted(map(node.env.name_of, silent)))
        ends = "the writer has copied this range"
        if names:
            ends = f"{', '.join(names)} has answered or is fenced, and {ends}"
        elif not writer:
            ends = "a writer is elected and has copied this range"
        text = f"writes to sectors {lo} to {hi - 1} are suspended for a resync"
        yield Wait(array, WaitCause.SUSPENDED, text, names or writer, ends, age_ms)


def _blocked_writes(node: "Node", writer: tuple[str, ...]) -> Iterator[Wait]:
    for array, age_ms in node.replica.blocked_arrays():
        if age_ms > node.env.timing.suspect_ms:
            text = f"writes on {node.env.name} wait after a start or a member's failure"
            ends = "every node that runs the array has applied that change or is fenced"
            yield Wait(array, WaitCause.WRITES_BLOCKED, text, writer, ends, age_ms)


def _no_free_slot(node: "Node", state: ArrayState) -> Iterator[Wait]:
    """Yield a wait for the nodes that cannot join because no bitmap slot is free."""
    listed = {incarnation.node for incarnation in state.running}
    there = (x.node for x in node.preparing.candidates() if state.is_started_on(x.node))
    out = tuple(sorted(node.env.name_of(x) for x in there if x not in listed))
    if not out:
        return
    text = f"no bitmap slot is free for {', '.join(out)}"
    ends = "another node leaves the array"
    if any(slot.dirty for slot in state.slots):
        ends = "the bitmaps of failed nodes are resynced"
        if state.sync_blocked:
            option = "--resume" if state.paused_since_s else "--readwrite"
            ends = Hint(ends, ", which needs ", mdcadm(option, state.name))
    elif state.reserved_slots:
        ends = "the re-added member is in sync"
    yield Wait(state.uuid, WaitCause.NOT_RUNNING, text, out, ends)


def _silent(node: "Node", array: ArrayId, incarnation: Incarnation) -> Wait:
    name = node.env.name_of(incarnation.node)
    why = node.membership.fencing.get(incarnation)
    if why is None:
        gone = node.membership.is_silent(incarnation)
        ends = fencing_hint(name) if gone else "the node answers or is fenced"
        return Wait(
            array, WaitCause.ANSWER, f"{name}: has not answered the current writer", (name,), ends
        )
    return Wait(array, WaitCause.FENCING, f"{name}: {why}", (name,), fencing_hint(name))


def fencing_hint(name: str) -> str:
    return Hint(
        "the node answers or is fenced; only if its host is powered off (or data may be "
        "corrupted): ",
        mdcadm("--fence-ack", name, risky=True),
    )


def _missing_members(state: ArrayState, name: str, missing: MissingDevices) -> Iterator[Wait]:
    found = sorted({m.device for m in state.writable} & set(missing))
    for device in found:
        fail = mdcadm(state.name, "--fail", device)
        ends: str = Hint("the node can access the member, or you set it faulty: ", fail)
        if state.running:  # other nodes use the member, so the fault lies with this one node
            ends = "the node can access the member; other nodes can, so check its path to the disk"
        elif not survives_without(state, device):
            ends = Hint(
                "the node can access the member, which has the last copy of some data; ",
                last_copy_lost_hint(state.name),
            )
        elif not survives_without(state, *found):
            ends = Hint(
                "the node can access enough members; if they are permanently lost, run ",
                forget_command(state.name),
            )
        text = f"{name} is missing {device}: {missing[device]}"
        yield Wait(state.uuid, WaitCause.MEMBER, text, (name, device), ends)
