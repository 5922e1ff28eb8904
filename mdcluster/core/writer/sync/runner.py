"""The writer's running syncs, and the clean-up of ranges that earlier syncs left suspended."""

from collections.abc import Callable, Iterable

from mdcluster.core.env import Env, TimerKey
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.messages import SuspendedRangeReport, SuspendRangeAck
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import Checkpoint
from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX, ArrayId, Incarnation
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.geometry import sync_end_sectors
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.sync.budget import TotalRate, assign_turns
from mdcluster.core.writer.sync.job import SyncJob
from mdcluster.core.writer.sync.suspend_coordinator import SuspendCoordinator
from mdcluster.core.writer.sync.windows import resume_point

PAUSE_FOR_FAILURE = "a member failure is being committed"
PAUSE_FOR_QUIESCE = "the array is being paused"
PAUSE_FOR_CANCEL = "a committed change has cancelled it"
PAUSE_FOR_FENCE = "a node has been fenced"


class SyncRunner:
    """Owns the `SyncJob` of each array that this writer syncs, and passes events to it."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        commits: Commits,
        replica: Replica,
        suspensions: Suspensions,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._commits = commits
        self._replica = replica
        self._suspensions = suspensions
        self.jobs: dict[ArrayId, SyncJob] = {}
        self.begun: set[tuple[ArrayId, int]] = set()  # (array, serial) of syncs begun this term
        # These coordinators make the nodes resume writes that an earlier sync left suspended.
        self.orphaned_ranges: dict[ArrayId, SuspendCoordinator] = {}
        # These coordinators belong to syncs that were stopped in the middle of a window.
        self._stopped_coordinators: dict[ArrayId, SuspendCoordinator] = {}
        self._quiesce_callbacks: dict[ArrayId, Callable[[], None]] = {}
        self.stopping = False  # no sync starts, because the writer role is being transferred
        self._rate = TotalRate()
        self._all_have_turns = True

    def share_budget(self, *, after_commit: bool = False) -> None:
        """Give turns to the syncs that may copy, once those that lost theirs have paused."""
        budget, disks = self._stable_state.cluster.sync_budget, self._env.config.shared_disks
        is_limited = self._adopt_budget()
        if not is_limited and self._all_have_turns:
            return
        if after_commit and len(self.jobs) > ARRAYS_PER_MESSAGE_MAX:
            return  # Sorting so many syncs can wait for the next heartbeat or window.
        self._all_have_turns, syncs = not is_limited, list(self.jobs.values())
        reasons = assign_turns(filter(None, (sync.contender for sync in syncs)), budget, disks)
        for sync in syncs:
            if why := reasons.get(sync.array, "it is not ready to copy" if is_limited else ""):
                sync.set_turn(why)
        if not any(x.copying and not x.has_turn and not x.is_stalled for x in syncs if is_limited):
            for sync in syncs:
                if not is_limited or reasons.get(sync.array) == "":
                    sync.set_turn("")

    def _adopt_budget(self) -> bool:
        """Apply the committed total speed. Return whether any sync may have to wait for a turn."""
        budget = self._stable_state.cluster.sync_budget
        if budget.total_speed_kib != self._rate.speed_kib:
            self._rate.set_speed(budget.total_speed_kib)
            for sync in self.jobs.values():
                sync.set_limits(self._env.config.limits)
        return bool(budget.syncs_max or budget.total_speed_kib or self._env.config.shared_disks)

    def awaits_own_range(self, array: ArrayId) -> bool:
        """Return whether no other node may move a range yet. Other nodes leave the array out of
        their reports in that case, but the writer sends itself none."""
        return self._suspensions.is_moving_for_earlier_writer(array, self._stable_state.term)

    def has_no_sync_work(self, array: ArrayId) -> bool:
        left = self.orphaned_ranges.get(array)
        busy = array in self.jobs or array in self._quiesce_callbacks
        return left is not None and left.all_answered and not busy

    def resume(self, array: ArrayId) -> None:
        if sync := self.jobs.get(array):
            if not self._replica.failures_pending(array):
                sync.resume(PAUSE_FOR_FAILURE)
            state = self._stable_state.array(array)
            if state is None or all(x not in self._detector.fenced for x in state.running):
                sync.resume(PAUSE_FOR_FENCE)
            sync.resume(PAUSE_FOR_QUIESCE)  # in case a change paused the sync and was then refused

    def stop_all(self) -> None:
        """Stop all syncs. A `SyncStopped` event follows when a sync's last write has returned."""
        self.stopping = True
        for sync in self.jobs.values():
            sync.stop()
        self.jobs = {}
        for left in self.orphaned_ranges.values():
            self._env.timers.cancel(left.timer_key)
        self.orphaned_ranges, self._stopped_coordinators = {}, {}
        self._quiesce_callbacks = {}

    def quiesce(self, array: ArrayId, then: Callable[[], None], *, idle: bool = False) -> bool:
        """Pause the array's sync after its current window. Return True if the caller must wait
        until `then` is called. With `idle`, the caller also waits for a sync that is ending."""
        sync = self.jobs.get(array)
        if sync is None or sync.done:
            return False
        sync.pause(PAUSE_FOR_QUIESCE)
        if sync.is_fully_paused if idle else sync.is_quiesced:
            return False
        self._quiesce_callbacks[array] = then
        return True

    def is_idle(self, array: ArrayId) -> bool:
        return array not in self.jobs or self.jobs[array].is_fully_paused

    def is_quiesced(self, array: ArrayId) -> bool:
        return array not in self.jobs or self.jobs[array].is_quiesced

    def check_quiesced(self, array: ArrayId, *, now: bool = False) -> None:
        """Run the callback given to `quiesce` once no copy is in flight. `now` runs it regardless,
        because the copy may be blocked until a queued member failure is committed."""
        sync = self.jobs.get(array)
        if array in self._quiesce_callbacks and (now or sync is None or sync.is_quiesced):
            self._quiesce_callbacks.pop(array)()

    def pending_checkpoint(self, state: ArrayState) -> Checkpoint | None:
        """Return the sync's progress as a `Checkpoint`, or None if it is already committed."""
        if state.sync is None:
            return None
        sync = self.jobs.get(state.uuid)
        if sync is not None and not sync.done and sync.serial == state.sync.serial:
            found = sync.checkpoint()
        else:
            known = resume_point(state, self._suspended_ranges())
            found = Checkpoint(state.uuid, state.sync.serial, known, mismatches=state.mismatches)
        return found if found.position_sectors > state.sync.position_sectors else None

    def failure_proposed(self, array: ArrayId) -> None:
        """Pause the array's sync until every node has applied the proposed member failure."""
        sync = self.jobs.get(array)
        if sync is not None:
            sync.pause(PAUSE_FOR_FAILURE)
        self.check_quiesced(array, now=True)

    def drop_job(self, array: ArrayId) -> None:
        """Stop the sync of a released array, for which `on_applied_everywhere` is never called."""
        if sync := self.jobs.pop(array, None):
            sync.stop()

    def start(self, state: ArrayState) -> None:
        assert state.sync is not None
        start = resume_point(state, self._suspended_ranges())
        resumed = (state.uuid, state.sync.serial) not in self.begun
        is_limited = self._adopt_budget()
        sync = SyncJob(
            self._env,
            self._env.config.limits,
            state,
            frozenset(self._other_running_nodes(state)),
            start,
            merge_all=resumed,
            term=self._stable_state.term,
            propose=self._commits.propose_internal,
            serial_suspend=self._detector.needs_serial_suspend,
            rate=self._rate,
        )
        if is_limited:
            self._all_have_turns = False
            sync.set_turn("it has just begun")
        # A sync that has to wait cannot rely on its first window to replace an earlier range.
        was_stopped = state.uuid in self._stopped_coordinators
        is_suspended = was_stopped or self._any_suspended(state.uuid)
        sync.coordinator.has_stray_ranges = is_limited or is_suspended
        self.jobs[state.uuid] = sync
        sync.begin()

    def end_leftover_suspensions(self, state: ArrayState) -> bool:
        """Resume writes that earlier syncs left suspended. Return whether replies are pending."""
        sync = self.jobs.get(state.uuid)
        if sync is not None and sync.done:
            del self.jobs[state.uuid]
        # A writer that does not run the array cannot resume its sync. The suspended ranges are then
        # cleared, so that writes do not wait for a transfer of the writer role.
        resumes = state.sync is not None and self._env.me in state.running
        if state.uuid in self.jobs or (resumes and state.uuid not in self.orphaned_ranges):
            return False
        if state.uuid not in self.orphaned_ranges:
            others = frozenset(self._other_running_nodes(state))
            left = SuspendCoordinator(
                self._env,
                self._stable_state.term,
                state,
                state.last_sync_serial,
                others,
                self._detector.needs_serial_suspend,
            )
            self.orphaned_ranges[state.uuid] = left
            if state.uuid in self._stopped_coordinators:
                left.continue_from(self._stopped_coordinators[state.uuid])
            if self._any_suspended(state.uuid) or state.uuid in self._stopped_coordinators:
                left.resume_everywhere(_known_synced_sectors(state))
        return not self.orphaned_ranges[state.uuid].all_answered

    def _any_suspended(self, array: ArrayId) -> bool:
        return any(
            h.array == array and h.lo_sectors < h.hi_sectors for h in self._suspended_ranges()
        )

    def forward_to_job(self, array: ArrayId, handler: Callable[[SyncJob], None]) -> None:
        if sync := self.jobs.get(array):
            handler(sync)

    def on_suspend_ack(self, sender: Incarnation, msg: SuspendRangeAck) -> None:
        sync, left = self.jobs.get(msg.array), self.orphaned_ranges.get(msg.array)
        if sync is not None:
            sync.on_suspend_ack(sender, msg)
        elif left is not None:
            left.on_ack(sender, msg)

    def on_timer(self, key: TimerKey) -> None:
        sync, left = self.jobs.get(ArrayId(key[1])), self.orphaned_ranges.get(ArrayId(key[1]))
        if sync is not None:
            sync.on_timer(key)
        elif left is not None:
            left.resend()

    def _suspended_ranges(self) -> Iterable[SuspendedRangeReport]:
        yield from self._suspensions.reports()
        for report in self._detector.reports.values():
            yield from report.suspended_ranges

    def _other_running_nodes(self, state: ArrayState) -> set[Incarnation]:
        gone = {*self._detector.fenced, self._env.me}
        return {incarnation for incarnation in state.running if incarnation not in gone}

    def may_unblock(self, state: ArrayState) -> bool:
        """Return whether `UnblockWrites` may be sent. It ends all write suspensions, so if `state`
        cancels the sync, the sync must first stop copying its window."""
        sync = self.jobs.get(state.uuid)
        if sync is None or (state.sync is not None and state.sync.serial == sync.serial):
            return True
        sync.pause(PAUSE_FOR_CANCEL)
        if self._replica.failures_pending(state.uuid):
            sync.abort_window()
        return not sync.copying

    def on_applied_everywhere(self, state: ArrayState) -> None:
        others = self._other_running_nodes(state)
        if left := self.orphaned_ranges.get(state.uuid):
            # A writer that has stopped the array no longer confirms its own suspend requests.
            stopped_here = {self._env.me} - set(state.running)
            for incarnation in sorted((left.other_nodes - others) | stopped_here):
                left.remove_node(incarnation)
        sync = self.jobs.get(state.uuid)
        if sync is None:
            return
        for incarnation in sorted(sync.other_nodes - others):
            sync.on_node_left(incarnation)
        for incarnation in sorted(others):
            sync.on_joined(incarnation)
        sync.on_state(state)
        if not state.active or self._env.me not in state.running:
            sync.stop()
            self.orphaned_ranges.pop(state.uuid, None)  # so `end_leftover_suspensions` runs again
            self._stopped_coordinators[state.uuid] = sync.coordinator
        if sync.done:
            del self.jobs[state.uuid]

    def on_report(self, incarnation: Incarnation, is_new: Callable[[str], bool]) -> None:
        """Resend the current suspended ranges to a daemon that has connected or restarted.
        `is_new` selects the arrays that its report covers for the first time."""
        for sync in self.jobs.values():
            if is_new(sync.array):
                sync.on_restarted(incarnation)
        for suspended in self._detector.reports[incarnation].suspended_ranges:
            if not is_new(suspended.array):
                continue
            # Drop the coordinator so that `end_leftover_suspensions` also covers this node's range.
            left = self.orphaned_ranges.pop(suspended.array, None)
            if left is not None and suspended.array not in self.jobs:  # a job shares the timer key
                self._env.timers.cancel(left.timer_key)

    def on_fenced(self, incarnation: Incarnation) -> None:
        for sync in self.jobs.values():
            if sync.repair.by_majority and incarnation in sync.other_nodes:
                # The node's unfinished writes are on the copy that is read, but maybe on no other.
                sync.pause(PAUSE_FOR_FENCE)
            sync.on_node_left(incarnation)
        for left in self.orphaned_ranges.values():
            left.remove_node(incarnation)


def _known_synced_sectors(state: ArrayState) -> int:
    return sync_end_sectors(state) if state.sync is None else state.sync.position_sectors
