"""The writer's state machine for one sync operation on one array.

No other node writes to a range while it is copied. Otherwise the sync could overwrite new data with
the old data that it has just read.

* A window is copied only after every other node that runs the array has confirmed that it suspends
  writes there. Every later request covers the window until the copy has ended.
* The suspended range covers everything that md may copy. With a bitmap, md starts at 0 and copies
  whole dirty chunks, so a sync starts or restarts at the first dirty chunk. If md also marks this
  node's new writes (`BitmapPlan.marks_own_writes`), the windows start at 0 and leave no gaps.
* While no node writes, md may run one window ahead (the *lead*), so that it copies during the
  flush. md's limit cannot be lowered, so the nodes confirm the lead first, and the next step is
  always exactly the lead. Positions obey suspended >= allowed >= copied >= complete.
* A check suspends writes too, since a write in flight would count as a mismatch. Checks and repairs
  ignore the bitmaps.
* A recovery ends while all nodes, including the writer, suspend the whole array. Writes resume only
  after every node has applied the end.

No dirty range is skipped, even if another writer takes over.

* A position is complete only when everything planned below it is copied and flushed. Checkpoints
  and the positions sent to other nodes never exceed it.
* A dead node's slot is zeroed only after its bits are durable in the writer's slot. Zeroing
  precedes the copy, so a later writer finds only uncopied chunks dirty. The exception is a resync,
  which first copies the dirty chunks below its checkpoint: a recovery may interrupt the resync and
  clear the writer's slot.
* A window with sectors that no member can supply is complete only once that loss is committed. If
  the list of such sectors is full, only a sync that would write filler there has to wait.

A window that is not confirmed in time, or cannot be copied, is lifted and retried with backoff. At
full speed the next window is announced during the current copy. With a speed limit, each window is
lifted before the pause. Windows are in sync positions (see `geometry.py`), but `Hold` and `SuspendRangeAck`
carry array sectors (see `holds.py`). After `SyncStopped`, no earlier step reports a result.
"""

from collections.abc import Callable
from dataclasses import replace
from enum import Enum, auto

from mdcluster.core.effects import LimitSync, MergeBits, SetBits, StartSync, StopSync, ZeroSlot
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.events import BitsSet, SlotZeroed, SyncReached, SyncStopped
from mdcluster.core.leader.sync.bitmap_plan import BitmapPlan
from mdcluster.core.leader.sync.checkpoints import (
    CheckpointSchedule,
)
from mdcluster.core.leader.sync.suspend_coordinator import SuspendCoordinator
from mdcluster.core.leader.sync.windows import WindowPacer, midpoint
from mdcluster.core.local.activity import WriteActivity
from mdcluster.core.messages import SuspendedRangeReport, SuspendRangeAck
from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, SyncKind, SyncLimits
from mdcluster.core.model.changes import ArrayChange, Checkpoint, EndSync, NoteBadSectors
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.core.model.ranges import Ranges, difference, intersection, union
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.rules.geometry import (
    bitmap_chunk_start,
    bitmap_resync_end,
    positions_of,
    sync_end_sectors,
)
from mdcluster.core.rules.sync.bad_sectors import fitting_prefix, format_ranges, overflow_problem

TRIES_MAX = 8
"""Consecutive failures after which a sync is stuck, and its backoff grows to `STUCK_RETRY_MS`."""

STUCK_RETRY_MS = 60_000


class SyncPhase(Enum):
    """The phase of a sync. Phases up to `SUSPENDING_ALL` can fall back to `HALTED` and restart."""

    NEW = auto()
    PREPARING_BITMAP = auto()  # bits are being set or merged in the writer's bitmap slot
    ZEROING = auto()  # the slots of dead incarnations are being zeroed, one at a time
    RUNNING = auto()  # windows are being copied
    HALTED = auto()  # the copy stops, and the sync restarts with `PREPARING_BITMAP` after a pause
    SUSPENDING_ALL = auto()  # a recovery waits for all nodes to suspend the whole array
    ENDING = auto()  # `EndSync` has been proposed
    LIFTING = auto()  # the sync has ended, and nodes are lifting their ranges one at a time
    DONE = auto()


class SyncJob:
    """One sync operation, which the writer of `term` runs from `start_sectors` to the end.

    `others` are the other unfenced incarnations that run the array. `propose` submits a change, and
    must tolerate repeats. See `BitmapPlan` for `merge_all`, and `SuspendCoordinator` for `moves_alone`.
    """

    def __init__(
        self,
        env: Env,
        limits: SyncLimits,
        state: ArrayState,
        others: frozenset[Incarnation],
        start_sectors: int,
        merge_all: bool,
        *,
        term: int,
        propose: Callable[[ArrayChange], None],
        serial_suspend: Callable[[Incarnation], bool] = lambda _: False,
    ) -> None:
        sync = state.sync
        assert sync is not None and 0 <= start_sectors <= sync_end_sectors(state)
        self._env, self._state = env, state
        self._propose = propose
        self._coordinator = SuspendCoordinator(
            env, term, state, sync.serial, others, serial_suspend
        )
        self.array, self.serial, self.kind = state.uuid, sync.serial, sync.kind
        self._span = sync.span
        self._end = positions_of(state, sync.span[0])[1] if sync.span else sync_end_sectors(state)
        self._unreadable: Ranges = ()  # the unreadable sectors found within `_span`
        self._complete = max(start_sectors, sync.position_sectors)
        self._phase = SyncPhase.NEW
        self._bitmap = BitmapPlan(state, self.kind, env.me, merge_all)
        self._dirty = self._bitmap.dirty_slots
        self._marked_from = max(self._complete, self._bitmap.resume_sectors)
        if self._dirty:
            self._complete = 0  # dead nodes may have left dirty chunks below the checkpoint
        self._to_zero = list(self._dirty)
        self._bitmap_requests = 0
        self._bits_set = False  # True between marking the remaining range and merging the slots
        # The count covers all mismatches below `_complete`.
        self._mismatched = state.mismatched_sectors if self.kind in SCRUB_KINDS else 0
        self._copying: tuple[int, int] | None = None
        self._lead_to = 0  # how far md may copy past the current step; 0 means not at all
        self._in_dirty_range = False  # the last step ended in a dirty range
        self._clean_to = 0  # no chunk is dirty between `_complete` and this position
        self._due_ms = 0  # earliest time for the next window
        self._pace = WindowPacer(
            env, limits, background=sync.background, optional=self.kind in SCRUB_KINDS
        )
        self._activity = WriteActivity()
        self._started = False
        self._stopping = 0  # number of unanswered `StopSync` effects
        self._tries = 0
        self._suspend_tries = 0
        self._problem = ""
        self.unreadable_list_full = False  # the last step failed because `unreadable` has no room
        self._pause_reasons: set[str] = set()
        self._checkpoints = CheckpointSchedule(env, sync.position_sectors)
        self._targets = _copied_members(state)

    def set_limits(self, limits: SyncLimits) -> None:
        """Apply new speed and window limits, and end any pause that the old limits caused."""
        before, self._pace.limits = self._pace.limits, limits
        if limits == replace(before, cpu_is_scarce=limits.cpu_is_scarce):
            return  # `cpu_is_scarce` changes so often that it would defeat the speed limit
        if self._phase is SyncPhase.RUNNING and self._env.now_ms < self._due_ms:
            self._due_ms = self._env.now_ms
            self._env.timers.set(self._key("go"), self._due_ms)

    # --- status ----------------------------------------------------------------------------

    @property
    def others(self) -> frozenset[Incarnation]:
        """The other incarnations, which must suspend writes for this sync."""
        return frozenset(self._coordinator.others)

    @property
    def coordinator(self) -> SuspendCoordinator:
        return self._coordinator

    @property
    def done(self) -> bool:
        """Whether the sync has finished, been cancelled or been stopped."""
        return self._phase is SyncPhase.DONE

    @property
    def copying(self) -> bool:
        return self._copying is not None

    @property
    def idle(self) -> bool:
        """Whether the sync copies nothing until `resume` is called, so that a node may join."""
        resting = self._phase not in (SyncPhase.SUSPENDING_ALL, SyncPhase.ENDING)
        still = self._copying is None and not self._stopping
        return self.done or (bool(self._pause_reasons) and resting and still)

    @property
    def is_quiesced(self) -> bool:
        """Whether no copy and no request to stop copying is in flight."""
        return self.done or (self._copying is None and not self._stopping)

    def checkpoint(self) -> Checkpoint:
        return Checkpoint(self.array, self.serial, self._complete, self._mismatched)

    def progress(self) -> tuple[int, int]:
        """Return the position up to which the sync is flushed, and its end, in sectors."""
        return self._complete, self._end

    def report(self) -> SuspendedRangeReport:
        """Return the sync's progress, which `Suspensions.note_own_progress` keeps for the next writer."""
        return SuspendedRangeReport(self.array, self.serial, 0, 0, self._complete)

    def waiting(self) -> Wait | None:
        """Return the sync's `--why` record, or None while it is copying normally."""
        if self.done:
            return None
        if self._tries >= TRIES_MAX:
            text = f"failed {self._tries} times: {self._problem}; retrying within a minute"
            return self._wait(
                WaitCause.RETRY, text, "a retry succeeds, or the bad member is set faulty"
            )
        if self._pause_reasons:
            text = f"is waiting: {'; '.join(sorted(self._pause_reasons))}"
            return self._wait(WaitCause.CHANGE, text, "that change is complete", ())
        why = f": {self._problem}" * bool(self._problem)
        if self._phase is SyncPhase.HALTED:
            return self._wait(WaitCause.RETRY, f"will restart shortly{why}", "the sync restarts")
        if not self._coordinator.confirmed and not self._copying:
            text = f"is waiting for nodes to suspend writes: {self._coordinator.describe_unconfirmed()}"
            ends = "each of these nodes has suspended writes to the window or is fenced"
            return self._wait(WaitCause.SUSPENDING, text, ends, self._coordinator.unconfirmed_names)
        if self._phase is SyncPhase.RUNNING and self._env.now_ms < self._due_ms:
            if self._pace.background and not self._suspend_tries:
                return None  # a background repair pauses by design
            text = f"is pausing for {self._due_ms - self._env.now_ms} ms: {self._why_paused()}"
            return self._wait(WaitCause.SPEED_LIMIT, text, "the pause is over")
        words = {
            SyncPhase.NEW: "has not started",
            SyncPhase.PREPARING_BITMAP: f"is marking chunks in the writer's bitmap{why}",
            SyncPhase.SUSPENDING_ALL: f"is complete; {self._why_paused()}; retrying the last request",
            SyncPhase.ZEROING: f"is clearing the bitmaps of failed nodes{why}",
            SyncPhase.ENDING: "is complete; committing the result",
            SyncPhase.LIFTING: "has ended; nodes are resuming writes one at a time",
        }
        if self._phase not in words:
            return None
        return self._wait(WaitCause.SYNC, words[self._phase], "this step is complete")

    def _wait(
        self, cause: WaitCause, text: str, ends: str, by: tuple[str, ...] | None = None
    ) -> Wait:
        where = f"{self.kind} at {self._complete} of {self._end} sectors"
        by = (self._env.name,) if by is None else by
        return Wait(self.array, cause, f"{where} {text}", by, ends)

    def _notify_waiting(self) -> None:
        wait = self.waiting()
        if wait is not None:
            self._env.notify("waiting", array=self._state.name, why=wait.text)

    def _why_paused(self) -> str:
        if self._suspend_tries:
            return "nodes did not suspend writes in time"
        return "other programs need the CPU" if self._pace.yields_cpu else "speed limit"

    # --- control by `Reconciler`, timers and retries ---------------------------------------------

    def begin(self) -> None:
        assert self._phase is SyncPhase.NEW
        self._notify("sync_started")
        self._coordinator.lift_locally(self._complete)
        self._set_bits()

    def pause(self, why: str) -> None:
        """Start no new window until `resume` is called with the same reason."""
        self._pause_reasons.add(why)
        self._advance()

    def resume(self, why: str) -> None:
        self._pause_reasons.discard(why)
        self._advance()

    def abort_window(self) -> None:
        """Abort the current window, because a commit is about to end the sync.

        Waiting could deadlock. When the driver copies, it first suspends the range, and since Linux
        6.7 that waits for failed writes, which only this commit unblocks.
        """
        if self._copying is not None and self._phase is SyncPhase.RUNNING:
            self._halt(STUCK_RETRY_MS)

    def stop(self) -> None:
        """Stop copying and end the sync without notifying the other nodes."""
        if not self.done:
            self._stop_copying()
            self._finish()

    def on_state(self, state: ArrayState) -> None:
        """Adopt a newer state that every node has applied."""
        if self.done:
            return
        if self._env.me not in state.running:
            self.stop()
            return
        if self._phase is SyncPhase.LIFTING:
            return
        if state.sync is None or state.sync.serial != self.serial:
            self._stop_copying()
            self._phase = SyncPhase.LIFTING
            self._env.timers.cancel(self._key("go"))
            self._coordinator.lift_everywhere(self._complete)
            self._notify("sync_finished")
            self._finish_if_lifted()
            return
        more_listed = state.unreadable != self._state.unreadable
        self._state = self._bitmap.state = state
        self._checkpoints.note_committed(state.sync.position_sectors)
        targets = _copied_members(state)
        if targets != self._targets or (more_listed and self._phase is SyncPhase.HALTED):
            self._targets = targets
            self._tries = 0
            if self._phase in (
                SyncPhase.PREPARING_BITMAP,
                SyncPhase.ZEROING,
                SyncPhase.RUNNING,
                SyncPhase.HALTED,
            ):
                self._halt(0)  # the target members or the unreadable ranges have changed
            elif self._phase is SyncPhase.SUSPENDING_ALL and self._bitmap.copies_all_slots:
                self._coordinator.lift_everywhere(self._complete)
                self._halt(0)

    def on_node_left(self, incarnation: Incarnation) -> None:
        """Stop waiting for an incarnation that is fenced or has left cleanly."""
        if self._coordinator.remove_node(incarnation):
            self._on_confirmed()
        self._finish_if_lifted()

    def on_joined(self, incarnation: Incarnation) -> None:
        """Make a joining incarnation suspend the current window before the next step.

        It may write at once, so callers must `pause` and wait for `idle` before they commit.
        """
        if not self.done:
            self._coordinator.add_node(incarnation)

    def on_restarted(self, incarnation: Incarnation) -> None:
        """Resend the current window to a daemon that has restarted."""
        if not self.done:
            self._coordinator.on_restarted(incarnation, self._complete)

    def _finish_if_lifted(self) -> None:
        if self._phase is SyncPhase.LIFTING and self._coordinator.all_answered:
            self._finish()

    def _finish(self) -> None:
        self._phase = SyncPhase.DONE
        self._env.timers.cancel_all("resync", self.array)

    def _notify(self, kind: str) -> None:
        self._env.notify(
            kind,
            array=self._state.name,
            sync=self.kind.value,
            serial=self.serial,
            complete_sectors=self._complete,
            end_sectors=self._end,
        )

    def _key(self, what: str) -> TimerKey:
        return ("resync", self.array, what)

    def on_timer(self, key: TimerKey) -> None:
        """Handle a timer whose key is `("resync", array, purpose)`."""
        if self.done:
            return
        if key[2] == "hold":
            self._on_suspend_timer()
        elif self._phase is SyncPhase.RUNNING:
            self._advance()
        elif self._phase in (SyncPhase.HALTED, SyncPhase.PREPARING_BITMAP):
            self._set_bits()
        elif self._phase is SyncPhase.SUSPENDING_ALL:
            self._suspend_all()
        elif self._phase is SyncPhase.ZEROING:
            self._zero_next_slot()
        elif self._phase is SyncPhase.ENDING:
            self._propose_end()

    def _backoff_ms(self, tries: int) -> int:
        timing = self._env.timing
        return min(timing.retry_min_ms << min(tries, 20), timing.retry_max_ms)

    def _note_failure(self, problem: str) -> int:
        """Record a failure, and return the delay before the retry in ms."""
        self._problem = problem
        self._tries += 1
        if self._tries == TRIES_MAX:
            self._notify_waiting()
        # The delay grows gradually, so that a brief outage does not delay the sync by a minute.
        doublings = min(max(self._tries - TRIES_MAX + 1, 0), 20)
        return min(self._backoff_ms(self._tries - 1) << doublings, STUCK_RETRY_MS)

    def _retry_bitmap_later(self, problem: str) -> None:
        """Retry a failed bitmap update later. Lift all ranges meanwhile, even a former writer's."""
        self._coordinator.lift_everywhere(self._complete)
        self._env.set_timer_in(self._key("go"), self._note_failure(problem))

    # --- preparing the bitmaps ---------------------------------------------------------------

    def _set_bits(self) -> None:
        self._phase = SyncPhase.PREPARING_BITMAP
        lo = self._marked_from = max(self._complete, self._marked_from)
        if not self._state.writes_bitmap:
            self._start()  # without a bitmap, md copies by position
        elif lo < self._end and self._bitmap.marks_all and not self._bits_set:
            self._bitmap_requests += 1
            self._env.emit(SetBits(self.array, self.serial, lo, self._end))
        elif self._bitmap.skips_clean or self._bitmap.copies_all_slots:
            self._bitmap_requests += 1
            self._bits_set = self._bitmap.marks_all
            self._env.emit(MergeBits(self.array, self.serial, self._bitmap.slots_to_merge))
        else:
            self._start()

    def on_bits_set(self, event: BitsSet) -> None:
        if event.serial != self.serial or not self._bitmap_requests:
            return
        self._bitmap_requests -= 1
        if self._phase is not SyncPhase.PREPARING_BITMAP or self._bitmap_requests:
            return
        if event.problem:
            self._retry_bitmap_later(f"cannot update the bitmap: {event.problem}")
            return
        if self._bitmap.marks_all and self._bitmap.skips_clean and not self._bits_set:
            self._bits_set = True
            self._set_bits()
            return
        self._bits_set = False
        if self.kind is SyncKind.RECOVER and not self._bitmap.skips_clean:
            self._start()  # a full recovery merges the bits only for a later re-add
            return
        self._set_start_position(event.next_dirty_sectors)
        if self.kind is SyncKind.RESYNC and self._complete < self._marked_from:
            self._start()
        else:
            self._zero_next_slot()

    def _set_start_position(self, next_dirty: int) -> None:
        """Move the start position to the first sector that md may copy."""
        if self.kind is SyncKind.BITMAP:
            self._end = bitmap_resync_end(self._state)
        first_dirty = min(next_dirty, self._end)
        if self.kind is SyncKind.RESYNC:
            first_dirty = min(self._marked_from, first_dirty)  # everything above is to be copied
        self._complete = self._clean_to = first_dirty
        if first_dirty < self._end:
            self._clean_to = bitmap_chunk_start(self._state, first_dirty)
            self._complete = 0 if self._bitmap.marks_own_writes else self._clean_to

    def _zero_next_slot(self) -> None:
        self._phase = SyncPhase.ZEROING
        if self._to_zero:
            slot = self._to_zero[0]
            self._env.emit(ZeroSlot(self.array, slot.incarnation, slot.index))
        else:
            self._start()

    def on_slot_zeroed(self, event: SlotZeroed) -> None:
        if self._phase is not SyncPhase.ZEROING or not self._to_zero:
            return
        if event.incarnation != self._to_zero[0].incarnation:
            return
        if event.problem:
            self._retry_bitmap_later(
                f"cannot clear the bitmap of {event.incarnation.node}: {event.problem}"
            )
            return
        self._tries, self._problem = 0, ""
        del self._to_zero[0]
        self._zero_next_slot()

    def _start(self) -> None:
        self._phase, self._in_dirty_range = SyncPhase.RUNNING, False
        if self._complete < self._end and not self._started:
            self._started = True
            self._env.emit(StartSync(self.array, self.serial, self.kind, self._complete))
        self._advance()

    # --- copying windows ---------------------------------------------------------------------

    def _advance(self) -> None:
        """Take the next step of a running sync, if that step is allowed now."""
        if self._phase is not SyncPhase.RUNNING:
            return
        if self._copying is not None:
            self._announce_ahead(self._copying)
        elif self._to_zero and self._complete >= self._marked_from:
            self._zero_next_slot()
        elif self._pause_reasons:
            self._coordinator.lift(self._complete)
        elif self._env.now_ms < self._due_ms:
            self._coordinator.lift(self._complete)
            self._env.timers.set(self._key("go"), self._due_ms)
        elif self._complete >= self._end:
            self._on_all_copied()
        else:
            self._next_window()

    def _next_window(self) -> None:
        lo, hi = self._coordinator.window
        if lo == hi or hi <= self._complete:
            self._announce(self._window_end(self._complete))
        elif lo < self._complete and not self._coordinator.confirmed:
            self._announce(hi)  # lift the finished part without waiting for the slowest node
        if self._coordinator.confirmed:
            hi = self._coordinator.window[1]
            self._copy(midpoint(self._state, self._complete, hi) if self._may_copy_ahead else hi)

    @property
    def _may_copy_ahead(self) -> bool:
        """Whether md may copy ahead of the current step.

        It may not before a clean range, which is skipped, or in a check or repair, whose mismatch
        count must end with the step.
        """
        is_simple = self._in_dirty_range and not self._to_zero and self.kind not in SCRUB_KINDS
        return is_simple and self._pace.idle_full_speed and not self._pause_reasons

    def _update_idle(self) -> None:
        self._pace.idle = self._activity.idle and self._coordinator.others_idle

    def _window_end(self, lo: int) -> int:
        self._update_idle()
        return min(self._pace.window_end(self._state, max(lo, self._clean_to)), self._end)

    def _announce(self, hi: int) -> None:
        self._coordinator.announce(self._complete, hi)
        self._pace.on_announced(self._complete, hi, self._coordinator.announced_ms)

    def _copy(self, hi: int) -> None:
        lo_held, hi_held = self._coordinator.window
        assert self._coordinator.confirmed or hi == self._lead_to
        assert lo_held <= self._complete < hi <= hi_held
        self._copying = (self._complete, hi)
        self._lead_to = (
            hi_held if hi < hi_held and self._may_copy_ahead and self._coordinator.confirmed else 0
        )
        self._pace.on_copy_started()
        self._suspend_tries = 0
        self._env.emit(LimitSync(self.array, self.serial, hi, self._lead_to))
        self._announce_ahead(self._copying)

    def _announce_ahead(self, copying: tuple[int, int]) -> None:
        """Lift the completed range. At full speed, also request the next window."""
        lo, hi = self._coordinator.window
        ahead = hi
        if (
            hi == max(copying[1], self._lead_to)
            and self._pace.announces_ahead
            and not self._pause_reasons
        ):
            ahead = self._window_end(hi)
        if (copying[0], ahead) != (lo, hi):
            self._announce(ahead)

    def on_sync_reached(self, event: SyncReached) -> None:
        if event.serial != self.serial or self._copying is None:
            return
        (lo, hi), self._copying = self._copying, None
        if self._phase is SyncPhase.HALTED:
            self._schedule_restart()
        if self._phase is not SyncPhase.RUNNING:
            return
        if problem := self._record_unreadable(event, hi) or _step_problem(event, hi):
            self._halt(self._note_failure(problem))
            return
        self._tries, self._problem = 0, ""
        self._due_ms = self._pace.on_copied(
            max(lo, min(self._clean_to, hi)), hi, event.copied_sectors
        )
        self._activity.sample(event.write_count, self._env.now_ms)
        self._update_idle()
        self._complete = hi
        self._mismatched += event.mismatched_sectors
        self._unreadable = union(self._unreadable, intersection(event.unreadable, self._span))
        self._in_dirty_range = event.next_dirty_sectors <= hi
        if not self._lead_to:
            self._skip(event.next_dirty_sectors)
        self._notify("sync_moved")
        if self._lead_to:
            self._copy(self._lead_to)
        else:
            self._advance()
        self._checkpoint()  # comes last, so that suspended writes do not wait for the journal

    def _record_unreadable(self, event: SyncReached, hi: int) -> str:
        """Propose newly found unreadable sectors. Return why the window must be redone, or ''."""
        new = difference(event.unreadable, self._state.unreadable)
        fitting = fitting_prefix(self._state, new)
        self.unreadable_list_full = bool(new) and not fitting and event.position_sectors != hi
        if fitting:
            self._propose(NoteBadSectors(self.array, fitting, unreadable=True))
            return f"no member can supply sectors {format_ranges(fitting)}"
        if not self.unreadable_list_full:
            return ""
        why = overflow_problem(union(self._state.unreadable, new))
        return f"no member can supply sectors {format_ranges(new[:1])}, and {why}"

    def _skip(self, next_dirty_sectors: int) -> None:
        """Skip a clean range that extends beyond the announced window.

        The range needs no suspension, because md does not copy chunks that this node dirties there
        later. With `marks_own_writes` md does copy them, so the next window includes the range.
        """
        resync_from = self._marked_from if self.kind is SyncKind.RESYNC else 0
        clean_to = min(next_dirty_sectors, self._end if self._bitmap.skips_clean else resync_from)
        if clean_to <= max(self._coordinator.window[1], self._complete):
            return
        if self._bitmap.marks_own_writes:
            self._clean_to = clean_to
        else:
            self._complete = clean_to

    def _checkpoint(self) -> None:
        are_rare = self._pace.idle_full_speed or self._pace.yields_cpu
        due = self._checkpoints.is_due(self._complete, large_windows=are_rare)
        if due and self._complete < self._end and not self._span:
            self._checkpoints.note_proposed(self._complete)
            self._propose(self.checkpoint())

    def _halt(self, delay_ms: int) -> None:
        """Stop copying, and restart from the last complete position after `delay_ms`."""
        self._phase = SyncPhase.HALTED
        self._due_ms = self._env.now_ms + delay_ms
        self._stop_copying()
        self._schedule_restart()

    def _stop_copying(self) -> None:
        if self._started:
            self._started = False
            self._stopping += 1
            self._env.emit(StopSync(self.array, self.serial))

    def on_sync_stopped(self, event: SyncStopped) -> None:
        """Handle the driver's confirmation that no earlier step is copying any more."""
        if event.serial != self.serial:
            return
        self._stopping = max(self._stopping - 1, 0)
        if self._phase is SyncPhase.HALTED and not self._stopping:
            self._copying = None
            self._schedule_restart()

    def _schedule_restart(self) -> None:
        """Lift the suspended range and schedule the restart, once all copying has stopped."""
        if not self._stopping and self._copying is None:
            self._coordinator.lift(self._complete)
            self._env.timers.set(self._key("go"), self._due_ms)

    # --- confirmations of suspended ranges ---------------------------------------------------

    def on_suspend_ack(self, sender: Incarnation, msg: SuspendRangeAck) -> None:
        if self._coordinator.on_ack(sender, msg):
            self._on_confirmed()
        self._finish_if_lifted()

    def _on_confirmed(self) -> None:
        if self._phase is SyncPhase.SUSPENDING_ALL:
            self._propose_end()
        else:
            self._advance()

    def _on_suspend_timer(self) -> None:
        may_let_go = self._copying is None and self._phase in (
            SyncPhase.RUNNING,
            SyncPhase.SUSPENDING_ALL,
        )
        if self._coordinator.overdue and may_let_go:
            self._lift_and_retry()
        else:
            self._coordinator.resend()

    def _lift_and_retry(self) -> None:
        """Lift the range and retry later, so that a silent node does not block others' writes."""
        self._notify_waiting()
        self._due_ms = self._env.now_ms + self._backoff_ms(self._suspend_tries)
        self._suspend_tries += 1
        if self._phase is SyncPhase.SUSPENDING_ALL:
            self._coordinator.lift_everywhere(self._complete)
        else:
            self._coordinator.lift(self._complete)
        self._env.timers.set(self._key("go"), self._due_ms)

    # --- ending the sync ---------------------------------------------------------------------

    def _on_all_copied(self) -> None:
        self._stop_copying()
        self._env.timers.cancel(self._key("go"))
        self._suspend_tries = 0
        if self.kind is SyncKind.RECOVER:
            self._suspend_all()
            return
        self._coordinator.lift(self._complete)
        self._propose_end()

    def _suspend_all(self) -> None:
        """Suspend the whole array on all nodes, so that the recovered members can be activated."""
        self._phase = SyncPhase.SUSPENDING_ALL
        self._coordinator.announce_whole(self._end)

    def _propose_end(self) -> None:
        """Propose `EndSync`, and keep repeating it until `on_state` sees the commit."""
        self._phase = SyncPhase.ENDING
        slots = tuple(slot.incarnation for slot in self._dirty)
        self._propose(EndSync(self.array, self.serial, slots, self._mismatched, self._unreadable))
        self._env.set_timer_in(self._key("go"), self._env.timing.retry_max_ms)


def _copied_members(state: ArrayState) -> frozenset[DeviceId]:
    return frozenset(m.device for m in state.members if m.role >= 0)


def _step_problem(event: SyncReached, hi: int) -> str:
    """Return why the window up to `hi` is incomplete, or '' if it is complete."""
    if event.problem:
        return event.problem
    if event.position_sectors != hi:
        return f"copied up to {event.position_sectors} instead of {hi}"
    if event.copied_sectors != event.planned_sectors:
        return f"{event.copied_sectors} sectors copied of {event.planned_sectors} planned"
    return ""
