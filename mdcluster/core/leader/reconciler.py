"""The writer's automatic proposals, and the syncs that it runs.

* `EndIncarnation` is proposed only for a fenced incarnation, which can no longer write.
* A node joins an array only if a listed incarnation has answered in this term, or none is listed.
  It never joins while an earlier incarnation of the same node is listed.
* A sync starts or resumes only after every listed incarnation has answered in this term or been
  fenced, because a former writer's kernel may still be copying.
* A member that no node finds is failed if the other members have all the data, so that the array
  can start. The writer first waits `degraded_wait_ms`, since storage may come up after the hosts.
* A resize is settled once every node has the new size, and before any sync starts.
* The voter set follows clusterips, one voter at a time, once a quorum has read the same file.
* A revoked voter that the witness could elect loses its vote at once, and is not bound again.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace

from mdcluster.core.config import DEGRADED_WAIT_MS
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.events import NodeSpec
from mdcluster.core.leader.auto_re_add import ReAdder
from mdcluster.core.leader.commit.commits import Commits
from mdcluster.core.leader.commit.pipeline import Pipeline, Stage
from mdcluster.core.leader.commit.round_planner import MissingDevices
from mdcluster.core.leader.sync.job import SyncJob
from mdcluster.core.leader.sync.repair_schedule import RepairScheduler
from mdcluster.core.leader.sync.suspend_coordinator import SuspendCoordinator
from mdcluster.core.leader.sync.unowned_schedule import UnownedSyncs
from mdcluster.core.leader.sync.windows import resume_point
from mdcluster.core.leader.sync.writer_choice import SYNC_TIME_SLICE_MS, better_writers, due_sync
from mdcluster.core.liveness.membership import Membership
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.messages import SuspendedRangeReport, SuspendRangeAck
from mdcluster.core.model.array import ArrayState, BitmapMode
from mdcluster.core.model.changes import (
    AddRunningNode,
    AddVoter,
    BeginSync,
    BindVoter,
    Checkpoint,
    CompactRoles,
    CompleteResize,
    CompleteSplit,
    EndIncarnation,
    FailMember,
    ForgetArray,
    RemoveVoter,
    TransferWriter,
    TrustBitmap,
)
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY, SMALL_ARRAYS_MAX, ArrayId, Incarnation, NodeId
from mdcluster.core.quorum.stable_state import StableState, is_quorum
from mdcluster.core.rules.cluster.capacity import voter_problem
from mdcluster.core.rules.cluster.revocation import next_unbinding
from mdcluster.core.rules.geometry import needs_sync, survives_without, sync_end_sectors
from mdcluster.core.rules.re_add import may_compact_roles, must_compact_roles
from mdcluster.core.rules.sync.unowned import is_unowned

TRANSFER_WAIT_MS = 10_000
"""How long a writer has to join an array that needs a sync, before it transfers the role."""

JOINING = "a node is joining"
FAILING = "a member failure is being committed"
QUIESCING = "the array is being paused"
ENDING = "a committed change has cancelled it"


class MissingMembers:
    """The members that each node misses, for an array that cannot start yet.

    `since_ms` is when a degraded start became possible, or None while too many members are missing.
    """

    def __init__(self, since_ms: int) -> None:
        self.since_ms: int | None = since_ms
        self.by_incarnation: dict[Incarnation, MissingDevices] = {}


class Reconciler:
    """Proposes the changes that the cluster needs. It is active only on the writer."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        membership: Membership,
        commits: Commits,
        replica: Replica,
        suspended_ranges: Suspensions,
        *,
        candidates: Callable[[], set[Incarnation]],
        serial_suspend: Callable[[Incarnation], bool],
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._membership = membership
        self._commits = commits
        self._candidates = candidates
        self._replica = replica
        self._suspended_ranges = suspended_ranges
        self._serial_suspend = serial_suspend
        self.re_adder = ReAdder(env)
        self.repairs = RepairScheduler(env)
        self.unowned = UnownedSyncs(env)
        self.sync_jobs: dict[ArrayId, SyncJob] = {}
        self.orphaned_ranges: dict[
            ArrayId, SuspendCoordinator
        ] = {}  # lift suspended ranges that no sync owns
        self._quiesce_callbacks: dict[
            ArrayId, Callable[[], None]
        ] = {}  # called once the sync has quiesced
        self._abandoned: dict[
            ArrayId, SuspendCoordinator
        ] = {}  # announcers of abruptly stopped syncs
        self.missing_members: dict[ArrayId, MissingMembers] = {}
        self.join_errors: dict[
            ArrayId, dict[Incarnation, str]
        ] = {}  # why each node cannot run the array
        self._next_join_ms: dict[tuple[ArrayId, Incarnation], tuple[int, int]] = {}
        self._started_syncs: set[tuple[ArrayId, int]] = (
            set()
        )  # the syncs that were started in this term
        self._next_transfer_ms = 0  # earliest time to transfer the writer role for a sync
        self._degraded_wait_done: set[ArrayId] = (
            set()
        )  # arrays that have already waited `degraded_wait_ms`
        self._next_comparison_ms = 0
        self._next_compaction_ms = (
            0  # earliest time to retry `CompactRoles`, which nodes may refuse
        )
        # These arrays need no action until their state or the set of nodes changes.
        self._steady: dict[str, ArrayState] = {}
        self._steady_nodes: tuple[set[Incarnation], ...] = ()
        self.stopping = False  # no sync starts, because the writer role is being transferred

    # --- start and end of a term, and settings --------------------------------------------

    def begin_term(self) -> None:
        self.stopping = False
        self._next_transfer_ms = self._env.now_ms + TRANSFER_WAIT_MS
        self._started_syncs = set()
        self.missing_members, self.join_errors = {}, {}
        self._degraded_wait_done = set()
        self._next_join_ms = {}

    def end_term(self) -> None:
        self.stop_syncs()
        self.stopping = False

    def stop_syncs(self) -> None:
        """Stop all syncs. A `SyncStopped` event follows when a sync's last write has returned."""
        self.stopping = True
        for sync in self.sync_jobs.values():
            sync.stop()
        self.sync_jobs = {}
        for left in self.orphaned_ranges.values():
            self._env.timers.cancel(left.timer_key)
        self.orphaned_ranges, self._abandoned = {}, {}
        self._quiesce_callbacks, self._steady = {}, {}

    # --- periodic reconciliation ----------------------------------------------------------

    def reconcile(
        self, lines: tuple[NodeSpec, ...], file_digest: str, key: str = CLUSTER_KEY
    ) -> None:
        """Propose the due changes for the voters and the array `key`. `CLUSTER_KEY` means all."""
        able = self._candidates()
        if self._steady_nodes != (nodes := self._nodes(able)):
            self._steady, self._steady_nodes = {}, nodes
        one = self._commits.pipelines.get(key)
        for pipeline in self._due_pipelines() if key == CLUSTER_KEY else filter(None, [one]):
            state = pipeline.committed.state if pipeline.committed else None
            if isinstance(state, ArrayState):
                self._steady.pop(pipeline.key, None)
                self._reconcile_array(pipeline, state, able)
                if self._is_steady(state, able):
                    self._steady[pipeline.key] = state
        self._reconcile_voters(lines, file_digest)

    def _due_pipelines(self) -> list[Pipeline]:
        """Return the pipelines to check. Large clusters skip those with a commit in flight."""
        pipelines = self.unsettled_pipelines()
        if len(pipelines) <= SMALL_ARRAYS_MAX + 1:
            return pipelines
        return [pipeline for pipeline in pipelines if pipeline.stage is Stage.IDLE]

    def unsettled_pipelines(self) -> list[Pipeline]:
        """Return all pipelines except those of healthy arrays with no pending change."""
        steady = self._steady if self._steady_nodes == self._nodes(self._candidates()) else {}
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

    def _nodes(self, able: set[Incarnation]) -> tuple[set[Incarnation], ...]:
        return able, set(self._membership.reports), set(self._membership.fenced)

    def _is_steady(self, state: ArrayState, able: set[Incarnation]) -> bool:
        array, left = state.uuid, self.orphaned_ranges.get(state.uuid)
        return (
            left is not None
            and left.all_answered
            and not (
                array in self.sync_jobs
                or array in self.missing_members
                or self.join_errors.get(array)
            )
            and not (state.released or state.is_splitting or array in self._quiesce_callbacks)
            and not state.sync_only
            and len(state.writable) == len(state.members)
            and state.active == bool(state.running)
            and (state.sync, state.old_size_sectors, needs_sync(state)) == (None, None, None)
            and state.bitmap is not BitmapMode.PENDING
            and (state.repair_sectors, state.suspect_ranges) == (None, ())
            and set(state.running)
            == {incarnation for incarnation in able if state.is_started_on(incarnation.node)}
            and self._all_answered(state)
        )

    def _reconcile_array(
        self, pipeline: Pipeline, state: ArrayState, able: set[Incarnation]
    ) -> None:
        if state.exclusive:
            self.check_quiesced(state.uuid)  # an activation must not wait for a sync that is ending
        if state.released and pipeline.committed is not None:
            self._drop_sync(state.uuid)
            forget = ForgetArray(state.uuid, pipeline.committed.version, state.last_sync_serial)
            if self._commits.evaluation.may_forget(forget):
                self._commits.propose_internal(forget)
        for incarnation in state.running:
            if incarnation in self._membership.fenced:
                self._commits.propose_internal(EndIncarnation(state.uuid, incarnation))
        if state.active and self._joinable(state):
            self._join(
                state,
                {incarnation for incarnation in able if state.is_started_on(incarnation.node)},
            )
        if not self._all_answered(state):
            return
        settled = pipeline.stage is Stage.IDLE and not pipeline.unapplied and not pipeline.queue
        sync = self.sync_jobs.get(state.uuid)
        if settled and sync is not None:
            if not self._replica.failures_pending(state.uuid):
                sync.resume(FAILING)
            sync.resume(QUIESCING)  # the change that paused the sync was refused
        if settled and not self.stopping and not self._lift_orphaned_ranges(state):
            level = self._stable_state.cluster.level
            if step := self.unowned.next_step(state, level):
                self._commits.propose_internal(step)
                return
            self._reconcile_shape_and_sync(state)
            if attempt := self.re_adder.next_attempt(state, unowned=is_unowned(state, level)):
                self._commits.propose_internal(attempt)

    def _reconcile_shape_and_sync(self, state: ArrayState) -> None:
        """Propose the next reshape or sync step. Every node must have applied all commits."""
        if state.old_size_sectors is not None:
            self._commits.propose_internal(CompleteResize(state.uuid))
            return
        if state.bitmap is BitmapMode.PENDING:
            self._commits.propose_internal(TrustBitmap(state.uuid))
            return
        if state.snapshot is not None and state.is_splitting:
            self._commits.propose_internal(CompleteSplit(state.uuid, state.snapshot.uuid))
        if must_compact_roles(state):
            self.repairs.defer(state.uuid)
            if may_compact_roles(state) and self._env.now_ms >= self._next_compaction_ms:
                self._next_compaction_ms = self._env.now_ms + self._env.timing.heartbeat_ms
                self._commits.propose_internal(CompactRoles(state.uuid))
                return
        kind, runs_here = needs_sync(state), self._replica.runs(state)
        enabled = self._env.config.limits.repair_after_crash
        sync = self.sync_jobs.get(state.uuid)
        stuck = (
            sync is not None and sync.unreadable_list_full and self._stable_state.cluster.level >= 6
        )
        step = self.repairs.next_step(state, runs_here=runs_here, enabled=enabled, stuck=stuck)
        if step:
            self._commits.propose_internal(step)
            return
        if not runs_here:
            if due_sync(state) is not None:
                self._transfer_for_sync(state)
            return
        if state.sync is None and kind is not None and state.active and not state.sync_blocked:
            self._started_syncs.add((state.uuid, state.last_sync_serial + 1))
            self._commits.propose_internal(BeginSync(state.uuid, kind))
        elif state.sync is not None and state.uuid not in self.sync_jobs:
            self._start_sync(state)

    def _transfer_for_sync(self, state: ArrayState) -> None:
        """Transfer the writer role, if due, since only a node that runs an array can sync it."""
        now_ms = self._env.now_ms
        if now_ms < max(self._next_transfer_ms, self._next_comparison_ms) or not state.running:
            return
        self._next_comparison_ms = now_ms + 1  # one comparison covers all arrays
        known = (t.committed.state for t in self._commits.pipelines.values() if t.committed)
        able = better_writers(
            (s for s in known if isinstance(s, ArrayState) and self._all_answered(s)),
            self._env.me.node,
            {incarnation.node for incarnation in self._candidates()},
            time_slice_over=now_ms >= self._next_transfer_ms + SYNC_TIME_SLICE_MS,
        )
        target = self.successor(self._stable_state.cluster, able)
        if target is not None:
            self._next_transfer_ms = self._env.now_ms + TRANSFER_WAIT_MS
            self._commits.propose_internal(TransferWriter(target))

    def _joinable(self, state: ArrayState) -> bool:
        """Return False if all listed nodes are silent, since the array's state is then unknown."""
        answered = [self._membership.has_reported(incarnation) for incarnation in state.running]
        return any(answered) or not answered

    def _all_answered(self, state: ArrayState) -> bool:
        return all(self._membership.has_reported(incarnation) for incarnation in state.running)

    # --- joins ----------------------------------------------------------------------------

    def _join(self, state: ArrayState, able: set[Incarnation]) -> None:
        listed = {
            incarnation.node for incarnation in state.running
        }  # includes nodes' earlier incarnations
        wanted = [x for x in able if x.node not in listed and self._may_join(state, x)]
        if wanted and not self._paused_for_join(state.uuid):
            return
        for incarnation in sorted(wanted):
            t = self._env.timing
            wait_ms = self._next_join_ms.get((state.uuid, incarnation), (0, 0))[1]
            wait_ms = min(max(2 * wait_ms, 4 * t.retry_min_ms), 6 * t.prepare_deadline_ms)
            self._next_join_ms[state.uuid, incarnation] = (self._env.now_ms + wait_ms, wait_ms)
            self._commits.propose_internal(AddRunningNode(state.uuid, incarnation))
        if not wanted:
            self._resume_after_join(state)
        if not state.running:
            self._start_degraded(state)

    def reset_join_backoff(self, array: ArrayId) -> None:
        """Reset the array's join backoff, so that all nodes try to open its members again."""
        kept = {key: due for key, due in self._next_join_ms.items() if key[0] != array}
        self._next_join_ms = kept

    def _may_join(self, state: ArrayState, incarnation: Incarnation) -> bool:
        due_ms = self._next_join_ms.get((state.uuid, incarnation), (0, 0))[0]
        return self._membership.has_reported(incarnation) and self._env.now_ms >= due_ms

    def _paused_for_join(self, array: ArrayId) -> bool:
        """Pause the sync, because a joining node writes at once. Return whether it is idle."""
        sync = self.sync_jobs.get(array)
        if sync is None:
            return True
        sync.pause(JOINING)
        return sync.idle

    def _resume_after_join(self, state: ArrayState) -> None:
        sync, pipeline = self.sync_jobs.get(state.uuid), self._commits.pipelines[state.uuid]
        if sync is not None and not self._commits.has_pending(pipeline, AddRunningNode):
            sync.resume(JOINING)

    # --- quiescing syncs ------------------------------------------------------------------

    def quiesce(self, array: ArrayId, then: Callable[[], None], *, idle: bool = False) -> bool:
        """Quiesce the array's sync, and return whether the caller must wait for the call of `then`.

        The current window is completed. With `idle`, the caller also waits for an ending sync.
        """
        sync = self.sync_jobs.get(array)
        if sync is None or sync.done:
            return False
        sync.pause(QUIESCING)
        if sync.idle if idle else sync.is_quiesced:
            return False
        self._quiesce_callbacks[array] = then
        return True

    def is_idle(self, array: ArrayId) -> bool:
        return array not in self.sync_jobs or self.sync_jobs[array].idle

    def is_quiesced(self, array: ArrayId) -> bool:
        return array not in self.sync_jobs or self.sync_jobs[array].is_quiesced

    def check_quiesced(self, array: ArrayId, *, now: bool = False) -> None:
        """Run the callback of `quiesce` if the sync has quiesced.

        `now` runs it regardless, because the copy may be blocked by a queued member failure.
        """
        sync = self.sync_jobs.get(array)
        if array in self._quiesce_callbacks and (now or sync is None or sync.is_quiesced):
            self._quiesce_callbacks.pop(array)()

    def pending_checkpoint(self, state: ArrayState) -> Checkpoint | None:
        """Return a checkpoint for the sync, or None if it is not past the committed position."""
        if state.sync is None:
            return None
        sync = self.sync_jobs.get(state.uuid)
        if sync is not None and not sync.done and sync.serial == state.sync.serial:
            found = sync.checkpoint()
        else:
            known = resume_point(state, self._reports())
            found = Checkpoint(state.uuid, state.sync.serial, known)
        return found if found.position_sectors > state.sync.position_sectors else None

    # --- failed and missing members -------------------------------------------------------

    def failure_proposed(self, array: ArrayId) -> None:
        """Pause the array's sync until every node has applied the proposed member failure."""
        sync = self.sync_jobs.get(array)
        if sync is not None:
            sync.pause(FAILING)
        self.check_quiesced(array, now=True)

    def note_missing(
        self, array: str, incarnation: Incarnation, missing: MissingDevices, problem: str
    ) -> None:
        """Record a node's reply to an open round: its missing members, or a general `problem`."""
        self._steady.pop(array, None)
        unable = self.join_errors.setdefault(ArrayId(array), {})
        if problem:
            unable[incarnation] = problem
            return
        unable.pop(incarnation, None)
        members = self.missing_members.setdefault(ArrayId(array), MissingMembers(self._env.now_ms))
        if missing:
            members.by_incarnation[incarnation] = missing
        else:
            self.missing_members.pop(ArrayId(array), None)

    def _clear_missing(self, state: ArrayState) -> None:
        """Drop the records of missing members for the nodes that now run the array."""
        if state.running or not state.active:
            self._degraded_wait_done.discard(state.uuid)
        members = self.missing_members.get(state.uuid)
        if members is not None:
            for incarnation in state.running:
                members.by_incarnation.pop(incarnation, None)
            if not members.by_incarnation:
                del self.missing_members[state.uuid]

    def forget(self, array: ArrayId) -> None:
        self._drop_sync(array)
        self.unowned.forget(array)
        self._steady.pop(array, None)
        self.missing_members.pop(array, None)
        self.join_errors.pop(array, None)
        for key in [key for key in self._next_join_ms if key[0] == array]:
            del self._next_join_ms[key]

    def _drop_sync(self, array: ArrayId) -> None:
        """Stop a released array's sync. `on_applied_everywhere` is never called for such an array."""
        if sync := self.sync_jobs.pop(array, None):
            sync.stop()

    def _start_degraded(self, state: ArrayState) -> None:
        """Fail the members that no node finds, one at a time, once the wait for them is over."""
        members, now_ms = self.missing_members.get(state.uuid), self._env.now_ms
        if members is None:
            return
        able = self._candidates() - self.join_errors[state.uuid].keys()
        tried = [
            members.by_incarnation.get(incarnation, {})
            for incarnation in able
            if state.is_started_on(incarnation.node)
        ]
        missing = sorted(set.intersection(*(set(m) for m in tried)) if tried else ())
        wait_ms = self._env.config.degraded_wait_ms
        if state.uuid in self._degraded_wait_done:
            wait_ms = min(wait_ms, DEGRADED_WAIT_MS)
        if not survives_without(state, *missing):
            members.since_ms = None
        elif members.since_ms is None:
            members.since_ms = now_ms
            self.reset_join_backoff(state.uuid)  # the remaining members may appear at any moment
        elif missing and now_ms - members.since_ms >= wait_ms:
            why = f"no node can use it: {tried[0][missing[0]]}"
            self._env.notify("member_failed", array=state.uuid, device=missing[0], why=why)
            self._commits.propose_internal(FailMember(state.uuid, missing[0], why, io_error=True))
            del self.missing_members[state.uuid]
            self._degraded_wait_done.add(state.uuid)
        elif missing and now_ms - members.since_ms >= DEGRADED_WAIT_MS:
            # Cap the join backoff, so that a member that arrives during a long wait is noticed.
            soon = now_ms + DEGRADED_WAIT_MS, DEGRADED_WAIT_MS
            for key in ((state.uuid, incarnation) for incarnation in able):
                self._next_join_ms[key] = min(self._next_join_ms.get(key, soon), soon)

    # --- running syncs --------------------------------------------------------------------

    def _start_sync(self, state: ArrayState) -> None:
        assert state.sync is not None
        start = resume_point(state, self._reports())
        resumed = (state.uuid, state.sync.serial) not in self._started_syncs
        sync = SyncJob(
            self._env,
            self._env.config.limits,
            state,
            frozenset(self._others(state)),
            start,
            merge_all=resumed,
            term=self._stable_state.term,
            propose=self._commits.propose_internal,
            serial_suspend=self._serial_suspend,
        )
        self.sync_jobs[state.uuid] = sync
        sync.begin()

    def _lift_orphaned_ranges(self, state: ArrayState) -> bool:
        """Lift suspended ranges that no sync owns. Return True while nodes have yet to confirm."""
        sync = self.sync_jobs.get(state.uuid)
        if sync is not None and sync.done:
            del self.sync_jobs[state.uuid]
        # If the writer does not run the array, it cannot resume the sync. The ranges are then
        # lifted, so that writes do not wait for a transfer of the writer role.
        resumes = state.sync is not None and self._env.me in state.running
        if state.uuid in self.sync_jobs or (resumes and state.uuid not in self.orphaned_ranges):
            return False
        if state.uuid not in self.orphaned_ranges:
            others = frozenset(self._others(state))
            left = SuspendCoordinator(
                self._env,
                self._stable_state.term,
                state,
                state.last_sync_serial,
                others,
                self._serial_suspend,
            )
            self.orphaned_ranges[state.uuid] = left
            if state.uuid in self._abandoned:
                left.continue_from(self._abandoned[state.uuid])
            if self._any_suspended(state.uuid) or state.uuid in self._abandoned:
                left.lift_everywhere(_known_complete(state))
        return not self.orphaned_ranges[state.uuid].all_answered

    def _any_suspended(self, array: ArrayId) -> bool:
        return any(h.array == array and h.lo_sectors < h.hi_sectors for h in self._reports())

    def on_suspend_ack(self, sender: Incarnation, msg: SuspendRangeAck) -> None:
        sync, left = self.sync_jobs.get(msg.array), self.orphaned_ranges.get(msg.array)
        if sync is not None:
            sync.on_suspend_ack(sender, msg)
        elif left is not None:
            left.on_ack(sender, msg)

    def on_timer(self, key: TimerKey) -> None:
        """Dispatch a timer whose key is `("resync", array, purpose)`."""
        sync, left = self.sync_jobs.get(ArrayId(key[1])), self.orphaned_ranges.get(ArrayId(key[1]))
        if sync is not None:
            sync.on_timer(key)
        elif left is not None:
            left.resend()

    def _reports(self) -> Iterable[SuspendedRangeReport]:
        """Yield the suspended ranges of this node and of every node that has reported."""
        yield from self._suspended_ranges.reports()
        for report in self._membership.reports.values():
            yield from report.suspended_ranges

    def _others(self, state: ArrayState) -> set[Incarnation]:
        gone = {*self._membership.fenced, self._env.me}
        return {incarnation for incarnation in state.running if incarnation not in gone}

    def may_unblock(self, state: ArrayState) -> bool:
        """Return whether `UnblockWrites` may be sent for this state.

        A member change can end a sync in mid-window. `UnblockWrites` then lifts all suspended ranges, so
        the copying has to stop first.
        """
        sync = self.sync_jobs.get(state.uuid)
        if sync is None or (state.sync is not None and state.sync.serial == sync.serial):
            return True
        sync.pause(ENDING)
        if self._replica.failures_pending(state.uuid):
            sync.abort_window()
        return not sync.copying

    def on_applied_everywhere(self, state: ArrayState) -> None:
        """Update the array's sync after every node has applied `state`."""
        self._clear_missing(state)
        others = self._others(state)
        if left := self.orphaned_ranges.get(state.uuid):
            # Once the writer has stopped the array, it no longer answers its own requests.
            stopped_here = {self._env.me} - set(state.running)
            for incarnation in sorted((left.others - others) | stopped_here):
                left.remove_node(incarnation)
        sync = self.sync_jobs.get(state.uuid)
        if sync is None:
            return
        for incarnation in sorted(sync.others - others):
            sync.on_node_left(incarnation)
        for incarnation in sorted(others):
            sync.on_joined(incarnation)
        sync.on_state(state)
        if not state.active or self._env.me not in state.running:
            sync.stop()
            self.orphaned_ranges.pop(
                state.uuid, None
            )  # `_lift_orphaned_ranges` will lift the other nodes' ranges
            self._abandoned[state.uuid] = sync.coordinator
        if sync.done:
            del self.sync_jobs[state.uuid]

    def on_report(self, incarnation: Incarnation) -> None:
        """Handle a daemon's first report. A restarted daemon needs the current windows again."""
        self._steady = {}
        for sync in self.sync_jobs.values():
            sync.on_restarted(incarnation)
        for unable in self.join_errors.values():
            unable.pop(incarnation, None)
        for held in self._membership.reports[incarnation].suspended_ranges:
            left = self.orphaned_ranges.pop(
                held.array, None
            )  # `_lift_orphaned_ranges` will lift the range again
            if (
                left is not None and held.array not in self.sync_jobs
            ):  # a sync shares this timer key
                self._env.timers.cancel(left.timer_key)

    def on_fenced(self, incarnation: Incarnation) -> None:
        for sync in self.sync_jobs.values():
            sync.on_node_left(incarnation)
        for left in self.orphaned_ranges.values():
            left.remove_node(incarnation)

    # --- voters ---------------------------------------------------------------------------

    def _reconcile_voters(self, lines: tuple[NodeSpec, ...], file_digest: str) -> None:
        pipeline = self._commits.pipelines.get(CLUSTER_KEY)
        if pipeline is None or pipeline.committed is None or pipeline.stage is not Stage.IDLE:
            return
        cluster = pipeline.committed.state
        if not isinstance(cluster, ClusterState) or pipeline.queue or pipeline.proposal:
            return
        change = (
            next_unbinding(cluster, self._env.config.revoked)
            or self._bind(cluster)
            or self._follow_clusterips(cluster, lines, file_digest)
        )
        if change is None:
            return
        self._commits.propose_internal(change)
        if pipeline.stage is Stage.IDLE:
            self._ask_for_lost_acks()

    def _ask_for_lost_acks(self) -> None:
        """Resend commits to nodes whose acknowledgements were lost: a voter change needs them."""
        for node in sorted(filter(self._membership.alive, self._membership.up)):
            if any(node not in pipeline.stored_by for pipeline in self._commits.pipelines.values()):
                self._commits.catch_up(node)

    def _bind(self, cluster: ClusterState) -> BindVoter | None:
        """Return a `BindVoter` for the first unbound voter whose node is connected, if any."""
        # A replaced node UUID counts as alive until it is suspected, so require a connection too.
        connected = self._membership.up | {self._env.me.node}
        at_line = {self._env.name_of(n): n for n in sorted(connected) if self._membership.alive(n)}
        for voter in cluster.voters:
            node = None if voter.name in self._env.config.revoked else at_line.get(voter.name)
            if voter.node is None and node is not None and cluster.voter(node) is None:
                return BindVoter(voter.name, node)
        return None

    def _follow_clusterips(
        self, cluster: ClusterState, lines: tuple[NodeSpec, ...], file_digest: str
    ) -> AddVoter | RemoveVoter | TransferWriter | None:
        """Return the next change that makes the voters match clusterips, if enough nodes agree.

        A quorum of the voters that the file names must have read the same file, since a removed
        node cannot read it. The agreeing nodes must also be at least half of all bound voters. So
        one of two voters can be removed, but a truncated file on one of three removes none. The
        witness and voters that were never seen do not count.
        """
        wanted = {x.name: x.priority for x in lines if not x.spectator}
        present = {v.name: v.priority for v in cluster.voters}
        if wanted == present:
            return None
        agree = {n for n, p in self._membership.peers.items() if p.clusterips_digest == file_digest}
        agree.add(self._env.me.node)
        named = {x.name for x in lines}
        staying = tuple(v for v in cluster.voters if v.name in named)
        join_epoch = replace(cluster, voters=staying, witness=None)
        bound = [v.node for v in cluster.voters if v.node is not None]
        half = 2 * sum(node in agree for node in bound) >= len(bound)
        if not (half and is_quorum(join_epoch, agree, self._env.names)):
            return None
        full = voter_problem(len(present) + 1, len(self._stable_state.entries) - 1)
        for name, priority in sorted(wanted.items()):
            if present.get(name) != priority and (name in present or not full):
                return AddVoter(name, priority)
        surplus = sorted(set(present) - set(wanted))
        if not surplus:
            return None
        if surplus == [self._env.name]:
            target = self.successor(cluster)
            return TransferWriter(target) if target is not None else None
        return RemoveVoter(next(name for name in surplus if name != self._env.name))

    def successor(self, cluster: ClusterState, among: set[NodeId] | None = None) -> NodeId | None:
        """Return the other live voter with the highest priority, optionally from `among`."""
        others = [
            v
            for v in cluster.voters
            if v.node not in (None, self._env.me.node)
            and self._membership.alive(v.node)
            and v.name not in self._env.config.revoked
            and (among is None or v.node in among)
        ]
        best = max(others, key=lambda v: (v.priority, v.name), default=None)
        return best.node if best else None


def _known_complete(state: ArrayState) -> int:
    """Return the position to announce when lifting ranges. The next writer resumes from there."""
    return sync_end_sectors(state) if state.sync is None else state.sync.position_sectors
