"""The writer's automatic proposals for arrays.

* `EndIncarnation` is proposed only for a fenced incarnation, which can no longer write.
* A sync starts or resumes only after every incarnation that runs the array has reported on
  it in this term or been fenced, because a former writer's kernel may still be copying.
* A resize is completed once every node has the new size, and before any sync starts.
"""

from collections import deque
from collections.abc import Container

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.replica import Replica
from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState, BitmapMode
from mdcluster.core.model.failover import Mode
from mdcluster.core.model.ids import (
    ARRAYS_PER_MESSAGE_MAX,
    CLUSTER_KEY,
    ArrayId,
    DeviceId,
    Incarnation,
)
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.copies import returns
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.rules.re_add import may_compact_roles, must_compact_roles
from mdcluster.core.rules.sync import scrubs
from mdcluster.core.rules.sync.crash_repair import is_repairing
from mdcluster.core.rules.sync.unowned import is_unowned
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline
from mdcluster.core.writer.failover.reconciler import FailoverReconciler
from mdcluster.core.writer.joins import Joins
from mdcluster.core.writer.memory import WriterMemory
from mdcluster.core.writer.pacer import RE_ADDS_MAX, SYNCS_MAX, Pacer
from mdcluster.core.writer.sync.runner import SyncRunner
from mdcluster.core.writer.sync.stuck import StuckSyncs
from mdcluster.core.writer.sync.writer_choice import (
    SYNC_TIME_SLICE_MS,
    due_sync,
    writers_for_urgent_sync,
)

WRITER_TRANSFER_WAIT_MS = 10_000
"""How long a new writer keeps its role although it does not run an array that needs a sync."""


class Reconciler:
    """Proposes the changes that arrays need without a command, such as the start of a sync."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        commits: Commits,
        replica: Replica,
        joins: Joins,
        syncs: SyncRunner,
        memory: WriterMemory,
        *,
        failovers: FailoverReconciler | None = None,
    ) -> None:
        self._failovers = failovers
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._commits = commits
        self._replica = replica
        self._joins = joins
        self._syncs = syncs
        self._memory = memory
        self._next_transfer_ms = env.now_ms + WRITER_TRANSFER_WAIT_MS
        self._next_writer_search_ms = 0
        self._transfer_due_ms: int | None = None
        self._sync_starts, self._re_adds = Pacer(env, SYNCS_MAX), Pacer(env, RE_ADDS_MAX)
        self._stuck_syncs = StuckSyncs(env)
        # These arrays need no action until their state or the set of nodes changes.
        self._settled_arrays: dict[str, ArrayState] = {}
        self._last_node_sets: tuple[set[Incarnation], ...] = ()

    def recheck(self, array: str | None = None) -> None:
        """Make the next `reconcile` examine this array, or all arrays, even if unchanged."""
        if array is None:
            self._settled_arrays = {}
        else:
            self._settled_arrays.pop(array, None)

    def reconcile(self, key: str = CLUSTER_KEY) -> None:
        """Propose the due changes for the array `key`. `CLUSTER_KEY` means all."""
        able = self._detector.candidates()
        if self._last_node_sets != (nodes := self._current_node_sets(able)):
            self._settled_arrays, self._last_node_sets = {}, nodes
            self._read_fenced_slots()
        one = self._commits.pipelines.get(key)
        due = deque(self._pipelines_to_check() if key == CLUSTER_KEY else filter(None, [one]))
        while due:
            pipeline = due.popleft()
            state = pipeline.committed.state if pipeline.committed else None
            if isinstance(state, ArrayState):
                self._settled_arrays.pop(pipeline.key, None)
                self._reconcile_array(pipeline, state, able)
                if self._needs_no_action(state, able):
                    self._settled_arrays[pipeline.key] = state
                due.extend(self._pass_on_places(pipeline, state))

    def _pass_on_places(self, pipeline: Pipeline, state: ArrayState) -> list[Pipeline]:
        """Return the arrays that may begin, now that this one has finished its re-add or sync."""
        successors = []
        if not self._commits.has_pending(pipeline, changes.ReAddMember):
            successors.append(self._re_adds.release(state.uuid))
        is_starting = self._commits.has_pending(pipeline, changes.StartArray)
        if not (state.sync or needs_sync(state) or pipeline.unapplied or is_starting):
            successors.append(self._sync_starts.release(state.uuid))
        pipelines = self._commits.pipelines
        return [
            pipelines[array] for array in successors if array is not None and array in pipelines
        ]

    def _pipelines_to_check(self) -> list[Pipeline]:
        """Return the pipelines to check. Large clusters skip those with a commit in flight."""
        pipelines = self.unsettled_pipelines()
        if len(pipelines) <= ARRAYS_PER_MESSAGE_MAX + 1:
            return pipelines
        return [pipeline for pipeline in pipelines if pipeline.stage is CommitStage.IDLE]

    def unsettled_pipelines(self) -> list[Pipeline]:  # all but idle, healthy arrays
        steady = (
            self._settled_arrays
            if self._last_node_sets == self._current_node_sets(self._detector.candidates())
            else {}
        )
        return [
            pipeline
            for key, pipeline in self._commits.pipelines.items()
            if pipeline.committed is None
            or steady.get(key) is not pipeline.committed.state
            or pipeline.unapplied
            or pipeline.proposal
            or pipeline.entry
            or pipeline.superblock_errors
        ]

    def _current_node_sets(self, able: set[Incarnation]) -> tuple[set[Incarnation], ...]:
        return able, set(self._detector.reports), set(self._detector.fenced)

    def _needs_no_action(self, state: ArrayState, able: set[Incarnation]) -> bool:
        return (
            self._syncs.has_no_sync_work(state.uuid)
            and self._joins.has_no_join_problem(state.uuid)
            and not (state.released or state.is_splitting)
            and not state.sync_only
            and len(state.writable) == len(state.members)
            and state.active == bool(state.running)
            and (state.sync, state.old_size_sectors, needs_sync(state)) == (None, None, None)
            and state.bitmap is not BitmapMode.PENDING
            and (state.repair_sectors, state.suspect_ranges) == (None, ())
            and not scrubs.is_due(state)
            and set(state.running) == {x for x in able if state.is_started_on(x.node)}
            and self._may_sync(state)
        )

    def has_finished_earlier_io(self, incarnation: Incarnation, array: ArrayId) -> bool:
        """Return whether the node's writes of earlier terms have ended. The writer sends itself no
        report, but may have had the role before."""
        if incarnation == self._env.me:
            return array not in self._memory.gated_writes.of_earlier_terms
        return self._detector.has_reported_on(incarnation, array)

    def _may_sync(self, state: ArrayState) -> bool:
        me, array = self._env.me, state.uuid
        is_done_here = me not in state.running or self.has_finished_earlier_io(me, array)
        return is_done_here and self._detector.all_reported(state)

    def _reconcile_array(
        self, pipeline: Pipeline, state: ArrayState, able: set[Incarnation]
    ) -> None:
        if state.exclusive:
            self._syncs.check_quiesced(state.uuid)  # `--activate` may be waiting for a sync to end
        if state.released and pipeline.committed is not None:
            self._syncs.drop_job(state.uuid)
            forget = changes.ForgetArray(
                state.uuid, pipeline.committed.version, state.last_sync_serial
            )
            if self._commits.evaluator.may_forget(forget):
                self._commits.propose_internal(forget)
        if not self._end_fenced_nodes(state):
            return
        if state.active:
            self._joins.reconcile(state, able)
        if not self._may_sync(state) or self._syncs.awaits_own_range(state.uuid):
            return
        if pipeline.stage is not CommitStage.IDLE or pipeline.unapplied or pipeline.queue:
            return
        unwritten = dict(pipeline.superblock_errors)
        if takeover := self._memory.re_adder.next_takeover(state, unwritten):
            self._commits.propose_internal(takeover)
            return
        self._transfer_writer_for_spare(state, unwritten)
        self._syncs.resume(state.uuid)
        if not self._syncs.stopping and not self._syncs.end_leftover_suspensions(state):
            if self._awaits_takeover(state):
                self._memory.unowned_syncs.forget(state.uuid)
            elif step := self._memory.unowned_syncs.next_step(state, self._admit_unowned):
                self._commits.propose_internal(step)
                return
            self._propose_reshape_or_sync(state)
            if attempt := self._memory.re_adder.next_attempt(
                state, unowned=is_unowned(state), admit=self._re_adds.admit
            ):
                self._commits.propose_internal(attempt)

    def _read_fenced_slots(self) -> None:
        """Begin these reads even for the arrays that `_pipelines_to_check` skips."""
        for _, state in self._commits.committed_arrays():
            for incarnation in filter(self._detector.fenced.__contains__, state.running):
                self._commits.blank_slots.awaits_read(state, incarnation)

    def _end_fenced_nodes(self, state: ArrayState) -> bool:
        """Propose the end of each fenced node. Return False while their slots are being read."""
        fenced = [x for x in state.running if x in self._detector.fenced]
        unread = [x for x in fenced if self._commits.blank_slots.awaits_read(state, x)]
        for incarnation in () if unread else fenced:
            self._commits.propose_internal(changes.EndIncarnation(state.uuid, incarnation))
        return not unread

    def _propose_reshape_or_sync(self, state: ArrayState) -> None:
        """Propose the next reshape or sync step. Call this only when all commits are applied."""
        if state.old_size_sectors is not None:
            self._commits.propose_internal(changes.CompleteResize(state.uuid))
            return
        if state.bitmap is BitmapMode.PENDING:
            self._commits.propose_internal(changes.TrustBitmap(state.uuid))
            return
        if state.snapshot is not None and state.is_splitting:
            self._commits.propose_internal(changes.CompleteSplit(state.uuid, state.snapshot.uuid))
        if must_compact_roles(state):
            self._memory.repairs.defer(state.uuid)
            if may_compact_roles(state) and self._env.now_ms >= self._memory.next_compact_roles_ms:
                self._memory.next_compact_roles_ms = (
                    self._env.now_ms + self._env.timing.heartbeat_ms
                )
                self._commits.propose_internal(changes.CompactRoles(state.uuid))
                return
        self._propose_sync(state)

    def _propose_sync(self, state: ArrayState) -> None:
        if self.yields_to_starts(state):
            return
        kind, runs_here = needs_sync(state), self._replica.runs(state)
        enabled = state.name not in self._env.config.limits.skip_crash_repair
        sync = self._syncs.jobs.get(state.uuid)
        stuck = sync is not None and sync.unreadable_list_full
        step = self._memory.repairs.next_step(
            state,
            runs_here=runs_here,
            enabled=enabled,
            stuck=stuck,
            yields_turn=self._makes_no_progress(state.uuid),
            is_turn_taken=self._is_repair_under_way,
        )
        if step:
            self._commits.propose_internal(step)
            return
        if not runs_here:
            if due_sync(state) is not None:
                self._transfer_writer_for_sync(state)
            return
        if state.sync is None and kind is not None and state.active and not state.sync_blocked:
            if not self._sync_starts.admit(state.uuid):
                return
            self._syncs.begun.add((state.uuid, state.last_sync_serial + 1))
            self._commits.propose_internal(changes.BeginSync(state.uuid, kind))
        elif state.sync is None and scrubs.may_resume(state):
            if not self._memory.repairs.is_deferred(state.uuid):
                self._commits.propose_internal(changes.ResumeScrub(state.uuid))
        elif state.sync is not None and state.uuid not in self._syncs.jobs:
            self._syncs.start(state)

    def _makes_no_progress(self, array: ArrayId) -> bool:
        job = self._syncs.jobs.get(array)
        return job is not None and (job.keeps_failing or job.is_stalled)

    def _is_repair_under_way(self) -> bool:
        states = (state for _, state in self._commits.committed_arrays())
        repairing = (x.uuid for x in states if is_repairing(x) and x.uuid in self._syncs.jobs)
        return not all(map(self._makes_no_progress, repairing))

    def _admit_unowned(self, state: ArrayState) -> bool:
        return not self.yields_to_starts(state) and self._sync_starts.admit(state.uuid)

    def yields_to_starts(self, state: ArrayState) -> bool:
        """Return whether a new sync must wait, since it would take the CPU from this node's starts.
        An array does not wait if it lacks a copy, or if hosts may read old data from one."""
        is_urgent = state.degraded or state.suspect_ranges
        return not (state.sync or is_urgent) and self._commits.starts.is_writer_busy()

    def _awaits_takeover(self, state: ArrayState) -> bool:
        """Return whether the array's next owner will soon sync it. A start on the writer in the
        meantime would delay that takeover, and for good if the start fails."""
        failover = failover_of(self._stable_state.cluster, state.uuid)
        if failover is None or state.running:
            return False
        return failover.ownership is not None and failover.mode is Mode.AUTOMATIC

    def _transfer_writer_for_spare(self, state: ArrayState, unwritten: Container[DeviceId]) -> None:
        """Only a node that runs the array can use or fail a spare that this node cannot reach."""
        now_ms, is_elsewhere = self._env.now_ms, not self._replica.runs(state)
        if (
            not (unwritten and is_elsewhere)
            or state.sync_blocked
            or now_ms < self._next_transfer_ms
        ):
            return
        copies = Copies(state)
        if returns.role_holders(copies) and returns.next_spare(copies, unwritten):
            able = {x.node for x in self._detector.candidates() if x in state.running}
            if target := self._detector.successor(self._stable_state.cluster, able):
                self._next_transfer_ms = now_ms + WRITER_TRANSFER_WAIT_MS
                self._commits.propose_internal(changes.TransferWriter(target))

    def _transfer_writer_for_sync(self, state: ArrayState) -> None:
        """Transfer the writer role, if due, since only a node that runs an array can sync it."""
        now_ms = self._env.now_ms
        if now_ms < max(self._next_transfer_ms, self._next_writer_search_ms) or not state.running:
            return
        self._next_writer_search_ms = now_ms + 1  # one search per step covers all arrays
        states = [s for _, s in self._commits.committed_arrays() if self._may_sync(s)]
        stuck = self._stuck_syncs.find(states, self._syncs.jobs)
        able = writers_for_urgent_sync(
            states,
            self._env.me.node,
            {x.node for x in self._detector.candidates()},
            time_slice_over=now_ms >= self._next_transfer_ms + SYNC_TIME_SLICE_MS,
            stuck_here=stuck,
        )
        target = self._detector.successor(self._stable_state.cluster, able)
        if target is None or (self._failovers and self._failovers.is_placing):
            self._transfer_due_ms = None
            return
        due_ms = self._transfer_due_ms
        if due_ms is None or now_ms - due_ms >= 2 * WRITER_TRANSFER_WAIT_MS:
            due_ms = self._transfer_due_ms = now_ms  # An older time belongs to a need that passed.
        if now_ms - due_ms < WRITER_TRANSFER_WAIT_MS and self._has_work_to_finish():
            return
        if marks := [mark for s in states if s.uuid in stuck and (mark := self._stuck_mark(s))]:
            self._next_writer_search_ms = now_ms + self._env.timing.heartbeat_ms
            for mark in marks:
                self._commits.propose_internal(mark)
        else:
            self._next_transfer_ms = self._env.now_ms + WRITER_TRANSFER_WAIT_MS
            self._commits.propose_internal(changes.TransferWriter(target))

    def _has_work_to_finish(self) -> bool:
        """Return whether a transfer would cut short a re-add, or the last step of a sync. The next
        writer would repeat the re-add after its delay, and the sync's writes would wait for it."""
        for pipeline, state in self._commits.committed_arrays():
            job = self._syncs.jobs.get(state.uuid)
            is_ending = job is not None and not (job.done or job.is_stalled) and state.sync is None
            if is_ending or self._commits.has_pending(pipeline, changes.ReAddMember):
                return True
        return False

    def _stuck_mark(self, state: ArrayState) -> changes.MarkSyncStuck | None:
        """Return the change that keeps the next writer from handing the role straight back."""
        sync, pipeline = state.sync, self._commits.pipelines[state.uuid]
        if sync is None or sync.stuck:
            return None
        mark = changes.MarkSyncStuck(state.uuid, sync.serial)
        return None if self._commits.is_pending(pipeline, mark) else mark
