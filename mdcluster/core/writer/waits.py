"""The reasons, for `mdcadm --why`, why commits, arrays and syncs are stuck on the writer."""

from collections.abc import Container, Iterator
from dataclasses import replace

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.cures import DEVICE, NODE, Hint, mdcadm
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.arrays import unused_slot_indexes
from mdcluster.core.rules.copies import overwritten, verdicts, views
from mdcluster.core.rules.copies.older import with_way_back
from mdcluster.core.rules.geometry import has_redundancy, survives_without
from mdcluster.core.rules.site_placement import site_conflict
from mdcluster.core.rules.snapshots import assignable_roles
from mdcluster.core.rules.sync.unowned import is_sync_due
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.evaluation import committed_state
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline
from mdcluster.core.writer.commit.round_planner import MissingDevices
from mdcluster.core.writer.commit.rounds import Rounds
from mdcluster.core.writer.joins import Joins
from mdcluster.core.writer.reconciler import Reconciler
from mdcluster.core.writer.sync.runner import SyncRunner
from mdcluster.core.writer.sync.writer_choice import due_sync

ENDS_WHEN_FIXED_TEXT = "this problem is fixed"


class WriterWaits:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        commits: Commits,
        rounds: Rounds,
        reconciler: Reconciler,
        joins: Joins,
        syncs: SyncRunner,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._commits = commits
        self._rounds = rounds
        self._reconciler = reconciler
        self._joins = joins
        self._syncs = syncs

    def waits(self) -> list[Wait]:
        pipelines = self._reconciler.unsettled_pipelines()
        syncs = (sync.waiting() for sync in self._syncs.jobs.values())
        return [
            *(wait for pipeline in pipelines for wait in self._change_waits(pipeline)),
            *(
                wait
                for pipeline in pipelines
                for wait in self._array_waits(committed_state(pipeline))
            ),
            *(wait for wait in syncs if wait is not None),
        ]

    def _change_waits(self, pipeline: Pipeline) -> Iterator[Wait]:
        state = committed_state(pipeline)
        if pipeline.stage is not CommitStage.IDLE:
            yield self._stage_wait(pipeline)
        for device, verdict in (
            pipeline.superblock_errors if isinstance(state, ArrayState) and state.running else ()
        ):
            why = verdict.message
            text = f"the writer {self._env.name} cannot write the superblock of {device}: {why}"
            transfer = mdcadm("--transfer", NODE)
            ends = Hint("the writer can access the member, or you move the role: ", transfer)
            if isinstance(verdict, verdicts.Unreachable):
                yield Wait(
                    pipeline.key, WaitCause.SUPERBLOCKS, text, (self._env.name, device), ends
                )
        if isinstance(state, ArrayState) and state.released:
            yield _release_wait(state)
        for commit in pipeline.unapplied[:1]:
            yield from self._commits.applied.waits(pipeline, commit)

    def _stage_wait(self, pipeline: Pipeline) -> Wait:
        me = (self._env.name,)
        if pipeline.stage is CommitStage.REPLICATING:
            have = {self._env.name_of(voter) for voter in pipeline.acks}
            voters = self._commits.previous_voters(pipeline).voters
            without = tuple(
                v.name for v in voters if v.name not in have and v.node not in pipeline.acks
            )
            text = (
                f"{pipeline.stage}: it is on {len(voters) - len(without)} of {len(voters)} voters"
            )
            return Wait(
                pipeline.key, WaitCause.QUORUM, text, without, "a quorum has stored the change"
            )
        if pipeline.stage is CommitStage.WRITING_SUPERBLOCKS:
            if pipeline.stall_reason:
                text = f"{pipeline.stage}: {pipeline.stall_reason}"
                return Wait(pipeline.key, WaitCause.SUPERBLOCKS, text, me, ENDS_WHEN_FIXED_TEXT)
            ends = "the superblocks are written, or the unwritable members are set faulty"
            return Wait(pipeline.key, WaitCause.SUPERBLOCKS, str(pipeline.stage), me, ends)
        by = tuple(self._rounds.awaited_node_names(pipeline.key)) or me
        ends = "the nodes answer; after a timeout the change is refused or retried"
        return Wait(pipeline.key, WaitCause.PREPARE, str(pipeline.stage), by, ends)

    def _array_waits(self, state: object) -> Iterator[Wait]:
        if not isinstance(state, ArrayState):
            return
        for incarnation in state.running:
            if not self._detector.has_reported(incarnation):
                yield self._silent_node_wait(state.uuid, incarnation)
            elif not self._reconciler.has_finished_earlier_io(incarnation, state.uuid):
                name = self._env.name_of(incarnation.node)
                text = f"{name} has not finished its earlier I/O on this array; a member may hang"
                ends = f"the member answers or fails its requests; see the kernel log on {name}"
                yield Wait(state.uuid, WaitCause.ANSWER, text, (name,), ends)
        members, there = self._joins.missing_members.get(state.uuid), self._detector.candidates()
        there = {x for x in there if state.is_started_on(x.node) or not state.active}
        old_copies = members.old_copies if members else {}
        for incarnation, missing in sorted(members.by_incarnation.items()) if members else ():
            if incarnation in there:  # ignore reports from nodes that have since left or restarted
                name, old = self._env.name_of(incarnation.node), old_copies.get(incarnation, ())
                yield from _missing_member_waits(state, name, missing, old)
        for incarnation, why in sorted(self._joins.errors.get(state.uuid, {}).items()):
            if incarnation in there:
                name = self._env.name_of(incarnation.node)
                text = f"{name} cannot run the array: {why}"
                yield Wait(state.uuid, WaitCause.NOT_RUNNING, text, (name,), ENDS_WHEN_FIXED_TEXT)
        yield from self._pending_sync_waits(state)
        yield from _idle_spare_waits(state)
        if state.running and not unused_slot_indexes(state):
            yield from self._bitmap_slot_waits(state)
        if state.active and not state.running:
            ends = "a node can access enough members to start it"
            text = "the array is not running on any node"
            yield Wait(state.uuid, WaitCause.NOT_RUNNING, text, (), ends)

    def _pending_sync_waits(self, state: ArrayState) -> Iterator[Wait]:
        """Yield a wait for a due sync that the writer has put off, or cannot run."""
        if not (kind := due_sync(state)):
            return
        sync = sync_label(kind)
        if state.running and self._reconciler.yields_to_starts(state):
            text = f"a {sync} is queued: {self._env.name} is starting arrays or failovers"
            ends = "those have started, or after two minutes"
            yield Wait(state.uuid, WaitCause.SYNC, text, (self._env.name,), ends)
        elif state.is_started_on(self._env.me.node):
            return
        elif names := tuple(
            sorted(self._env.name_of(incarnation.node) for incarnation in state.running)
        ):
            text = f"a {sync} is queued: the writer {self._env.name} does not run this array"
            ends = f"the writer role has moved to {' or '.join(names)}, which is automatic"
            yield Wait(state.uuid, WaitCause.SYNC, text, names, ends)
        elif is_sync_due(state):
            text = f"a {sync} is due, and no node has activated this exclusive array"
            ends = f"the writer {self._env.name} has started it for the sync, which is automatic"
            yield Wait(state.uuid, WaitCause.SYNC, text, (self._env.name,), ends)
        elif state.exclusive and (has_redundancy(state) or state.writable != state.in_sync):
            # An array with only one member gets no such advice, as its sync would copy nothing.
            text = f"a {sync} is due, but no node has activated this exclusive array"
            activate = Hint("you run ", mdcadm("--activate", state.name))
            yield Wait(state.uuid, WaitCause.NOT_RUNNING, text, (), activate)

    def _bitmap_slot_waits(self, state: ArrayState) -> Iterator[Wait]:
        listed = {incarnation.node for incarnation in state.running}
        there = (x.node for x in self._detector.candidates() if state.is_started_on(x.node))
        out = tuple(sorted(self._env.name_of(x) for x in there if x not in listed))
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

    def _silent_node_wait(self, array: ArrayId, incarnation: Incarnation) -> Wait:
        name = self._env.name_of(incarnation.node)
        why = self._detector.fencing.get(incarnation)
        if self._detector.is_replaced(incarnation):
            text, hint = restarted_node_texts(name)
            cause = WaitCause.ANSWER if why is None else WaitCause.FENCING
            return Wait(array, cause, f"{text}: {why}" if why else text, (name,), hint)
        if why is None:
            gone = self._detector.is_silent(incarnation)
            ends = fencing_hint(name) if gone else "the node answers or is fenced"
            return Wait(
                array,
                WaitCause.ANSWER,
                f"{name} has not answered the current writer",
                (name,),
                ends,
            )
        text = f"{name} is not fenced yet: {why}"
        return Wait(array, WaitCause.FENCING, text, (name,), fencing_hint(name))


def fencing_hint(name: str) -> str:
    return Hint(
        "the node answers or is fenced; only if its host is powered off (or data may be "
        "corrupted): ",
        mdcadm("--fence-ack", name, risky=True),
    )


def restarted_node_texts(name: str) -> tuple[str, str]:
    """Return the reason and the end of a wait for the earlier incarnation of a running node."""
    return f"{name} has restarted, and its earlier incarnation is not fenced yet", Hint(
        "the writer has fenced it; only if it can no longer write (or data may be corrupted), "
        f"on a node other than {name}: ",
        mdcadm("--fence-ack", name, risky=True),
    )


def _release_wait(state: ArrayState) -> Wait:
    devices = tuple(m.device for m in state.writable)
    text = "the array is being released: converting its superblocks to plain md"
    ends = Hint(
        "all superblocks are written; if a member is lost for good, ",
        mdcadm(state.name, "--fail", "detached"),
        "; if all are, ",
        mdcadm("--forget", state.name, risky=True),
    )
    return Wait(state.uuid, WaitCause.RELEASE, text, devices, ends)


def _idle_spare_waits(state: ArrayState) -> Iterator[Wait]:
    spares = [m for m in state.members if m.state is MemberState.SPARE and m.site]
    for role in assignable_roles(state) if spares else ():
        if why := site_conflict(state, replace(spares[0], role=role)):
            ends = Hint(
                "that site's member returns, or you add a disk there: ",
                mdcadm(state.name, "--add", DEVICE),
            )
            working = tuple(m for m in state.members if m.state is not MemberState.FAULTY)
            if not site_conflict(replace(state, members=working), replace(spares[0], role=role)):
                give_up = mdcadm(state.name, "--remove", "failed")
                ends = Hint(ends, "; to give up the site, run ", give_up)
            yield Wait(state.uuid, WaitCause.MEMBER, f"spare {why}", (spares[0].device,), ends)


def _missing_member_waits(
    state: ArrayState, name: str, missing: MissingDevices, old_copies: Container[DeviceId]
) -> Iterator[Wait]:
    found = sorted({m.device for m in state.writable} & set(missing))
    for device in found:
        fail = mdcadm(state.name, "--fail", device)
        ends: str = Hint("the node can access the member, or you set it faulty: ", fail)
        is_old = device in old_copies
        if state.running and is_old:
            ends = f"you {views.REMAP_ADVICE}; the nodes that run the array have the current disk"
        elif state.running:  # other nodes use the member, so the fault lies with this one node
            ends = "the node can access the member; other nodes can, so check its path to the disk"
        elif not survives_without(state, device):
            ends = "the node can access the member, which has the last copy of some data"
            ends = with_way_back(f"{ends}; {overwritten.SEE_MANUAL}", state, copy_seen=is_old)
        elif not survives_without(state, *found):
            ends = "the node can access enough members; check the storage and the paths to it"
            ends = with_way_back(ends, state, copy_seen=is_old)
        text = f"{name} is missing {device}: {missing[device]}"
        yield Wait(state.uuid, WaitCause.MEMBER, text, (name, device), ends)
