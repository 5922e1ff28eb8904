"""One sync operation on one array, as the writer runs it. `phases.py` has its transitions.

No other node writes to a range while it is copied. Otherwise the sync could overwrite new data with
the old data that it has just read.

* A window is copied only after every other node that runs the array has confirmed that it suspends
  writes there. Every later request covers the window until the copy has ended.
* The suspended range covers everything that md may copy. With a bitmap, md starts at 0 and copies
  whole dirty chunks, so a sync starts or restarts at the first dirty chunk. If md also marks this
  node's new writes (`BitmapPlan.recopies_local_writes`), the windows start at 0 and leave no gaps.
* While no node writes, md may run one window ahead (the *lead*), so that it copies during the
  flush. md's limit cannot be lowered, so the nodes confirm the lead first, and the next copy is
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

If a window is not confirmed in time or cannot be copied, writes resume and it is retried later. At
full speed the next window is suspended during the current copy. With a speed limit, writes resume
before each pause. Windows are in sync positions (see `geometry.py`), but `SuspendRange` carries
array sectors. After `SyncStopped`, no earlier copy reports a result.
"""

from collections.abc import Callable
from dataclasses import replace

from mdcluster.core.backoff import doubled
from mdcluster.core.effects import MergeBits, SetBits, ZeroSlot
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.events import BitsSet, SlotZeroed, SyncReached, SyncStopped
from mdcluster.core.local.activity import WriteActivity
from mdcluster.core.messages import SuspendedRangeReport, SuspendRangeAck
from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, SyncKind, SyncLimits
from mdcluster.core.model.changes import ArrayChange, Checkpoint, EndSync, NoteBadSectors
from mdcluster.core.model.ids import DeviceId, Incarnation
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.ranges import difference, union
from mdcluster.core.model.waits import Wait, WaitCause
from mdcluster.core.rules import geometry
from mdcluster.core.rules.sync import mismatches
from mdcluster.core.rules.sync.bad_sectors import (
    format_ranges,
    ranges_within_limit,
    unreadable_limit_problem,
)
from mdcluster.core.writer.sync import stages
from mdcluster.core.writer.sync.bitmap_plan import BitmapPlan
from mdcluster.core.writer.sync.budget import Contender, TotalRate, rank_of
from mdcluster.core.writer.sync.checkpoints import CheckpointSchedule
from mdcluster.core.writer.sync.phases import TRANSITIONS, SyncEvent, SyncPhase
from mdcluster.core.writer.sync.suspend_coordinator import SuspendCoordinator
from mdcluster.core.writer.sync.windows import WindowPacer, midpoint

STUCK_AFTER_FAILURES = 8
"""Consecutive failures after which a sync is stuck, and its backoff grows to `STUCK_RETRY_MS`."""
STUCK_RETRY_MS = 60_000
_STARTING_PHASES = (
    SyncPhase.NEW,
    SyncPhase.PREPARING_BITMAP,
    SyncPhase.ZEROING_SLOTS,
    SyncPhase.HALTED,
)


class SyncJob:
    """One sync operation, which the writer of `term` runs from `start_sectors` to the end.

    `others` are the other unfenced incarnations that run the array. `propose` submits a change, and
    must tolerate repeats. `BitmapPlan` and `SuspendCoordinator` explain the other arguments."""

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
        rate: TotalRate | None = None,
    ) -> None:
        sync = state.sync
        assert sync is not None and 0 <= start_sectors <= geometry.sync_end_sectors(state)
        self.array, self.serial, self.kind = state.uuid, sync.serial, sync.kind
        self._env, self._state, self._propose = env, state, propose
        self._phase = SyncPhase.NEW
        self._timer_key: TimerKey = ("resync", self.array, "go")
        self._pause_reasons: set[str] = set()
        scrubs = self.kind in SCRUB_KINDS

        self._bitmap = BitmapPlan(state, self.kind, env.me, merge_all)
        self._preparation = stages.Preparation(list(self._bitmap.dirty_slots))
        self._cursor = stages.Cursor(sync, self._bitmap, start_sectors)
        self._turn = stages.Turn(rate or TotalRate(), rank_of(state))
        self._copier = stages.Copier(env, self.array, self.serial)
        self._retries = stages.Retries()
        self._findings = stages.Findings(state, sync)
        self.repair = mismatches.repair_policy(state)
        self._checkpoints = CheckpointSchedule(env, sync.position_sectors)

        self._coordinator = SuspendCoordinator(
            env, term, state, self.serial, others, serial_suspend
        )
        # A driver suspends a scrub's or thin sync's window locally, and must then move alone.
        self._moves_serially = serial_suspend(env.me)
        self._moves_own_range = scrubs and self._moves_serially
        self._pacer = WindowPacer(env, limits, background=sync.background, is_scrub=scrubs)
        self._pacer.total_speed_kib = self._turn.rate.speed_kib
        self._write_activity = WriteActivity()
        self._due_ms = 0  # earliest time for the next window
        self.unreadable_list_full = False  # set if `ArrayState.unreadable` could not take a range

    def _transition(self, event: SyncEvent) -> None:
        assert event in TRANSITIONS[self._phase], f"{event} in {self._phase}"
        self._phase = TRANSITIONS[self._phase][event]

    def set_limits(self, limits: SyncLimits) -> None:
        """Apply new speed and window limits, and end any pause that the old limits caused."""
        pacer, total_kib = self._pacer, self._turn.rate.speed_kib
        before = replace(pacer.limits, cpu_is_scarce=limits.cpu_is_scarce), pacer.total_speed_kib
        is_paced = self._due_ms == pacer.next_window_ms
        pacer.limits, pacer.total_speed_kib = limits, total_kib
        if (limits, total_kib) != before:
            self._turn.reserved_sectors = due_ms = 0
        elif is_paced:  # Only the demand for the CPU has changed, so a speed limit's pause stays.
            due_ms = pacer.next_window_ms
        else:
            return
        if self._phase is SyncPhase.RUNNING and self._env.now_ms < self._due_ms:
            self._due_ms = max(self._env.now_ms, due_ms)
            self._env.timers.set(self._timer_key, self._due_ms)

    @property
    def other_nodes(self) -> frozenset[Incarnation]:
        return frozenset(self._coordinator.other_nodes)

    @property
    def coordinator(self) -> SuspendCoordinator:
        return self._coordinator

    @property
    def done(self) -> bool:
        return self._phase is SyncPhase.DONE

    @property
    def copying(self) -> bool:
        return self._copier.window is not None

    @property
    def is_fully_paused(self) -> bool:
        """Whether the sync copies nothing until `resume` is called, so that a node may join."""
        ending = self._phase in (SyncPhase.SUSPENDING_ALL, SyncPhase.ENDING)
        return self.done or (bool(self._pause_reasons) and not ending and self.is_quiesced)

    @property
    def is_quiesced(self) -> bool:
        """Whether no copy and no request to stop copying is in flight."""
        return self.done or self._copier.is_idle

    @property
    def has_turn(self) -> bool:
        return not self._turn.why_queued

    @property
    def is_stalled(self) -> bool:
        """Whether the current window, stop or bitmap update takes so long that a disk may hang."""
        requested_ms = self._preparation.requested_ms
        if requested_ms is not None and self._phase in _STARTING_PHASES:
            return self._env.now_ms - requested_ms > self._env.timing.hold_deadline_ms
        since_ms = self._pacer.copy_started_ms if self.copying else self._due_ms
        is_late = self._env.now_ms - since_ms > self._env.timing.hold_deadline_ms
        return is_late and not self.is_quiesced

    @property
    def keeps_failing(self) -> bool:
        return max(self._retries.failures, self._retries.suspend_timeouts) >= STUCK_AFTER_FAILURES

    @property
    def awaits_change(self) -> bool:
        is_ending = self._phase in (SyncPhase.ENDING, SyncPhase.RESUMING_WRITES)
        return (is_ending or bool(self._pause_reasons)) and self.is_quiesced

    @property
    def contender(self) -> Contender | None:
        """The sync's claim to a turn, or None if it could not use one now."""
        if self._phase is SyncPhase.RUNNING:
            awaits_rate = bool(self._turn.reserved_sectors)
            is_ready = (
                awaits_rate
                or not self._retries.suspend_timeouts
                or self._env.now_ms >= self._due_ms
            )
        else:
            is_ready = self._phase in _STARTING_PHASES and not self._retries.failures
        if not is_ready or self._pause_reasons or self.is_stalled:
            return None
        devices = tuple(member.device for member in self._state.members if member.role >= 0)
        return Contender(self._turn.rank, not self.has_turn, self._state.name, self.array, devices)

    def set_turn(self, why_not: str) -> None:
        """Let the sync copy, or else give the reason why it must wait after its current window."""
        changed, self._turn.why_queued = self.has_turn == bool(why_not), why_not
        if changed:
            self._turn.reserved_sectors = 0
            self._advance()

    def checkpoint(self) -> Checkpoint:
        found = self._findings.mismatched_sectors, self._findings.mismatches
        return Checkpoint(self.array, self.serial, self._cursor.synced_to, *found)

    def progress(self) -> tuple[int, int]:
        """Return the position up to which the sync is flushed, and its end, in sectors."""
        return self._cursor.synced_to, self._cursor.end

    def report(self) -> SuspendedRangeReport:
        """Return the sync's position as a `SuspendedRangeReport` that suspends nothing."""
        return SuspendedRangeReport(self.array, self.serial, 0, 0, self._cursor.synced_to)

    def waiting(self) -> Wait | None:
        """Return the sync's `--why` record, or None while it is copying normally."""
        if self.done:
            return None
        failures, error = self._retries.failures, self._retries.last_error
        if failures >= STUCK_AFTER_FAILURES:
            text = f"failed {failures} times: {error}; retrying within a minute"
            ends = "a retry succeeds, or the bad member is set faulty"
            return self._make_wait(WaitCause.RETRY, text, ends)
        if self._pause_reasons:
            text = f"is waiting: {'; '.join(sorted(self._pause_reasons))}"
            return self._make_wait(WaitCause.CHANGE, text, "that change is complete", ())
        if self._turn.why_queued and self.contender:
            text, ends = (
                f"is queued: {self._turn.why_queued}",
                "the syncs ahead of it have finished",
            )
            return self._make_wait(WaitCause.QUEUED, text, ends, ())
        why = f": {error}" if error else ""
        if self._phase is SyncPhase.HALTED:
            return self._make_wait(
                WaitCause.RETRY, f"will restart shortly{why}", "the sync restarts"
            )
        if not self._coordinator.all_confirmed and not self._copier.window:
            nodes = self._coordinator.describe_unconfirmed()
            text = f"is waiting for nodes to suspend writes: {nodes}"
            ends = "each of these nodes has suspended writes to the window or is fenced"
            return self._make_wait(
                WaitCause.SUSPENDING, text, ends, self._coordinator.unconfirmed_names
            )
        if self._phase is SyncPhase.RUNNING and self._env.now_ms < self._due_ms:
            if self._pacer.background and not self._retries.suspend_timeouts:
                return None  # a background repair pauses by design
            text = f"is pausing for {self._due_ms - self._env.now_ms} ms: {self._why_paused()}"
            return self._make_wait(WaitCause.SPEED_LIMIT, text, "the pause is over")
        paused = self._why_paused()
        text = {
            SyncPhase.NEW: "has not started",
            SyncPhase.PREPARING_BITMAP: f"is marking chunks in the writer's bitmap{why}",
            SyncPhase.SUSPENDING_ALL: f"is complete; {paused}; retrying the last request",
            SyncPhase.ZEROING_SLOTS: f"is clearing the bitmaps of failed nodes{why}",
            SyncPhase.ENDING: "is complete; committing the result",
            SyncPhase.RESUMING_WRITES: "has ended; nodes are resuming writes one at a time",
        }.get(self._phase, "")
        return self._make_wait(WaitCause.SYNC, text, "this step is complete") if text else None

    def _make_wait(
        self, cause: WaitCause, text: str, ends: str, by: tuple[str, ...] | None = None
    ) -> Wait:
        synced_to, end = self.progress()
        where = f"{sync_label(self.kind)} at {synced_to} of {end} sectors"
        by = (self._env.name,) if by is None else by
        return Wait(self.array, cause, f"{where} {text}", by, ends)

    def _notify_waiting(self) -> None:
        if wait := self.waiting():
            self._env.notify("waiting", array=self._state.name, why=wait.text)

    def _why_paused(self) -> str:
        if self._retries.suspend_timeouts:
            return "nodes did not suspend writes in time"
        return "other programs need the CPU" if self._pacer.yields_cpu else "speed limit"

    def begin(self) -> None:
        self._transition(SyncEvent.BEGIN)
        self._notify("sync_started")
        self._coordinator.resume_locally(self._cursor.synced_to)
        self._prepare_bitmap()

    def pause(self, why: str) -> None:
        """Start no new window until `resume` is called with the same reason."""
        self._pause_reasons.add(why)
        self._advance()

    def resume(self, why: str) -> None:
        self._pause_reasons.discard(why)
        self._advance()

    def abort_window(self) -> None:
        """Abort the window, since a commit is about to end the sync. Finishing it could deadlock:
        from Linux 6.7 on, suspending it waits for failed writes that only that commit unblocks."""
        if self._copier.window is not None and self._phase is SyncPhase.RUNNING:
            self._halt_and_retry(STUCK_RETRY_MS)

    def stop(self) -> None:
        """Stop copying and end the sync without notifying the other nodes."""
        if not self.done:
            self._copier.stop()
            self._finish(SyncEvent.STOP)

    def on_state(self, state: ArrayState) -> None:
        """Adopt a newer state that every node has applied."""
        if self._env.me not in state.running:
            self.stop()
        if self._phase in (SyncPhase.RESUMING_WRITES, SyncPhase.DONE):
            return
        if state.sync is None or state.sync.serial != self.serial:
            self._copier.stop()
            self._transition(SyncEvent.END_APPLIED)
            self._env.timers.cancel(self._timer_key)
            self._coordinator.resume_everywhere(self._cursor.synced_to)
            self._notify("sync_finished")
            self._finish_if_writes_resumed()
            return
        changed = _members_with_role(state) != _members_with_role(self._state)
        changed |= self._phase is SyncPhase.HALTED and state.unreadable != self._state.unreadable
        self._state = self._bitmap.state = state
        self._turn.rank = rank_of(state)
        self._checkpoints.note_committed(state.sync.position_sectors)
        if not changed:
            return
        self._retries.failures = 0
        if self._phase is SyncPhase.SUSPENDING_ALL:
            if not self._bitmap.merges_all_slots:
                return
            self._coordinator.resume_everywhere(self._cursor.synced_to)
        if SyncEvent.INTERRUPTED in TRANSITIONS[self._phase]:
            self._halt_and_retry(0)

    def on_node_left(self, incarnation: Incarnation) -> None:
        """Stop waiting for an incarnation that is fenced or has left cleanly."""
        if self._coordinator.remove_node(incarnation):
            self._on_suspend_confirmed()
        self._finish_if_writes_resumed()

    def on_joined(self, incarnation: Incarnation) -> None:
        """Make a joining incarnation suspend the current window before the next copy. The node may
        write at once, so callers `pause` and await `is_fully_paused` before committing its join."""
        if not self.done:
            self._coordinator.add_node(incarnation)

    def on_restarted(self, incarnation: Incarnation) -> None:
        if not self.done:
            self._coordinator.on_restarted(incarnation, self._cursor.synced_to)

    def _finish_if_writes_resumed(self) -> None:
        if self._phase is SyncPhase.RESUMING_WRITES and self._coordinator.all_answered:
            self._finish(SyncEvent.WRITES_RESUMED)

    def _finish(self, event: SyncEvent) -> None:
        self._transition(event)
        self._env.timers.cancel_all("resync", self.array)

    def _notify(self, kind: str) -> None:
        self._env.notify(
            kind,
            array=self._state.name,
            sync=self.kind.value,
            serial=self.serial,
            complete_sectors=self._cursor.synced_to,
            end_sectors=self._cursor.end,
        )

    def on_timer(self, key: TimerKey) -> None:
        if self.done:
            return
        if key[2] == "hold":
            self._on_suspend_timer()
        elif self._phase is SyncPhase.RUNNING:
            self._advance()
        elif self._phase is SyncPhase.HALTED:
            self._transition(SyncEvent.RESTART_DUE)
            self._prepare_bitmap()
        elif self._phase is SyncPhase.PREPARING_BITMAP:
            self._prepare_bitmap()
        elif self._phase is SyncPhase.SUSPENDING_ALL:
            self._coordinator.suspend_whole_array(self._cursor.end)
        elif self._phase is SyncPhase.ZEROING_SLOTS:
            self._zero_next_slot()
        elif self._phase is SyncPhase.ENDING:
            self._propose_end()

    def _backoff_ms(self, tries: int) -> int:
        timing = self._env.timing
        usual_ms = doubled(timing.retry_min_ms, timing.retry_max_ms, tries)
        # The delay grows gradually, so that a brief outage does not delay the sync by a minute.
        return doubled(usual_ms, STUCK_RETRY_MS, tries - STUCK_AFTER_FAILURES + 2)

    def _note_failure(self, problem: str) -> int:
        """Record a failure, and return the delay before the retry in ms."""
        self._retries.last_error = problem
        self._retries.failures += 1
        if self._retries.failures == STUCK_AFTER_FAILURES:
            self._notify_waiting()
        return self._backoff_ms(self._retries.failures - 1)

    def _retry_bitmap_later(self, problem: str) -> None:
        """Retry a bitmap update later. Meanwhile, let all nodes resume their suspended writes."""
        self._preparation.requested_ms = None
        self._coordinator.resume_everywhere(self._cursor.synced_to)
        self._env.set_timer_in(self._timer_key, self._note_failure(problem))

    # --- preparing the bitmaps ---------------------------------------------------------------

    def _prepare_bitmap(self) -> None:
        lo = self._cursor.full_copy_from = max(self._cursor.synced_to, self._cursor.full_copy_from)
        if not self._state.writes_bitmap:
            self._start_copying()  # without a bitmap there is nothing to prepare
        elif (
            lo < self._cursor.end
            and self._bitmap.marks_rest_dirty
            and not self._preparation.awaits_merge
        ):
            self._preparation.pending_ops += 1
            self._preparation.requested_ms = self._env.now_ms
            self._env.emit(SetBits(self.array, self.serial, lo, self._cursor.end))
        elif self._bitmap.skips_clean_chunks or self._bitmap.merges_all_slots:
            self._preparation.pending_ops += 1
            self._preparation.requested_ms = self._env.now_ms
            self._preparation.awaits_merge = self._bitmap.marks_rest_dirty
            self._env.emit(MergeBits(self.array, self.serial, self._bitmap.slots_to_merge))
        else:
            self._start_copying()

    def on_bits_set(self, event: BitsSet) -> None:
        if event.serial != self.serial or not self._preparation.pending_ops:
            return
        self._preparation.pending_ops -= 1
        if self._phase is not SyncPhase.PREPARING_BITMAP or self._preparation.pending_ops:
            return
        if event.problem:
            self._retry_bitmap_later(f"cannot update the bitmap: {event.problem}")
            return
        if (
            self._bitmap.marks_rest_dirty
            and self._bitmap.skips_clean_chunks
            and not self._preparation.awaits_merge
        ):
            self._preparation.awaits_merge = True
            self._prepare_bitmap()
            return
        self._preparation.awaits_merge = False
        if self.kind is SyncKind.RECOVER and not self._bitmap.skips_clean_chunks:
            self._start_copying()  # a full recovery copies all; the merge was for a later re-add
            return
        self._cursor.start_at(event.next_dirty_sectors)
        if self.kind is SyncKind.RESYNC and self._cursor.synced_to < self._cursor.full_copy_from:
            self._start_copying()
        else:
            self._transition(SyncEvent.ZEROING_DUE)
            self._zero_next_slot()

    def _zero_next_slot(self) -> None:
        if self._preparation.slots_to_zero:
            slot = self._preparation.slots_to_zero[0]
            self._preparation.requested_ms = self._env.now_ms
            self._env.emit(ZeroSlot(self.array, slot.incarnation, slot.index))
        else:
            self._start_copying()

    def on_slot_zeroed(self, event: SlotZeroed) -> None:
        if self._phase is not SyncPhase.ZEROING_SLOTS or not self._preparation.slots_to_zero:
            return
        if event.incarnation != self._preparation.slots_to_zero[0].incarnation:
            return
        if event.problem:
            node = event.incarnation.node
            self._retry_bitmap_later(f"cannot clear the bitmap of {node}: {event.problem}")
            return
        self._retries.forget_failures()
        del self._preparation.slots_to_zero[0]
        self._zero_next_slot()

    def _start_copying(self) -> None:
        self._transition(SyncEvent.BITMAP_READY)
        self._preparation.requested_ms = None
        self._pacer.note_blank_space(None)
        self._cursor.in_dirty_range = False
        self._cursor.synced_to = self._cursor.next_range()[0]
        if not self._cursor.at_end:
            self._copier.start(self.kind, self._cursor.synced_to, self.repair)
        self._advance()

    # --- copying windows ---------------------------------------------------------------------

    def _advance(self) -> None:
        if self._phase is not SyncPhase.RUNNING:
            return
        if self._copier.window is not None:
            self._slide_suspended_range(self._copier.window)
        elif (
            self._preparation.slots_to_zero
            and self._cursor.synced_to >= self._cursor.full_copy_from
        ):
            self._transition(SyncEvent.ZEROING_DUE)
            self._zero_next_slot()
        elif self._pause_reasons:
            self._coordinator.resume_others(self._cursor.synced_to)
        elif self._env.now_ms < self._due_ms:
            self._resume_writes_and_wait()
        elif self._cursor.at_end:
            self._on_all_copied()
        elif self._cursor.synced_to < self._cursor.next_range()[0]:
            self._halt_and_retry(0)  # A driver can skip ahead only by a restart.
        elif self._turn.why_queued:
            self._coordinator.resume_others(self._cursor.synced_to)
        elif self._turn.rate.speed_kib and not self._turn.reserved_sectors:
            lo = self._cursor.synced_to
            sectors = min(self._window_end(lo) - lo, self._pacer.size_sectors)
            self._due_ms = self._turn.reserve(sectors, self._env.now_ms)
            self._advance()
        else:
            self._next_window()

    def _resume_writes_and_wait(self) -> None:
        if self._phase is SyncPhase.SUSPENDING_ALL:
            self._coordinator.resume_everywhere(self._cursor.synced_to)
        else:
            self._coordinator.resume_others(self._cursor.synced_to)
        self._env.timers.set(self._timer_key, self._due_ms)

    def _next_window(self) -> None:
        lo, hi = self._coordinator.window
        if lo == hi or hi <= self._cursor.synced_to:
            self._suspend_up_to(self._window_end(self._cursor.synced_to))
        elif lo < self._cursor.synced_to and not self._coordinator.all_confirmed:
            self._suspend_up_to(hi)  # resume writes to the copied part without awaiting slow nodes
        if self._coordinator.all_confirmed:
            hi = self._coordinator.window[1]
            self._copy(
                midpoint(self._state, self._cursor.synced_to, hi) if self._may_copy_ahead else hi
            )

    @property
    def _must_pause(self) -> bool:
        return bool(self._pause_reasons or self._turn.why_queued)

    @property
    def _may_copy_ahead(self) -> bool:
        """Whether md may start on the next window early. This is not allowed if a clean range
        follows, or in a check or repair, which counts mismatches per window."""
        if self._preparation.slots_to_zero or self._must_pause or self.kind in SCRUB_KINDS:
            return False
        return self._cursor.in_dirty_range and self._pacer.uses_large_windows

    def _update_array_idle(self) -> None:
        self._pacer.array_idle = self._write_activity.idle and self._coordinator.others_idle

    def _window_end(self, lo: int) -> int:
        self._update_array_idle()
        hi = self._pacer.window_end(self._state, max(lo, self._cursor.next_dirty))
        return min(hi, self._cursor.next_range()[1])

    def _suspend_up_to(self, hi: int) -> None:
        self._coordinator.suspend_range(self._cursor.synced_to, hi)
        self._pacer.on_suspend_requested(self._cursor.synced_to, hi, self._coordinator.requested_ms)

    def _copy(self, hi: int) -> None:
        window_lo, window_hi = self._coordinator.window
        confirmed = self._coordinator.all_confirmed
        assert confirmed or hi == self._copier.ahead_to
        assert window_lo <= self._cursor.synced_to < hi <= window_hi
        window = self._cursor.synced_to, hi
        ahead_to = window_hi if hi < window_hi and self._may_copy_ahead and confirmed else 0
        self._pacer.on_copy_started()
        self._retries.suspend_timeouts = 0
        self._copier.copy(window, ahead_to)
        self._slide_suspended_range(window)

    def _slide_suspended_range(self, copying: tuple[int, int]) -> None:
        """Resume writes to the copied range. At full speed, also suspend the next window."""
        lo, hi = self._coordinator.window
        full_speed = self._pacer.suspends_ahead and not (self._must_pause or self._moves_own_range)
        ahead = (
            self._window_end(hi)
            if full_speed and hi == max(copying[1], self._copier.ahead_to)
            else hi
        )
        if (copying[0], ahead) != (lo, hi):
            self._suspend_up_to(ahead)

    def on_sync_reached(self, event: SyncReached) -> None:
        if event.serial != self.serial or self._copier.window is None:
            return
        (lo, hi), self._copier.window = self._copier.window, None
        if self._phase is SyncPhase.HALTED:
            self._schedule_restart()
        if self._phase is not SyncPhase.RUNNING:
            return
        if problem := self._record_unreadable(event, hi) or _why_window_failed(event, hi):
            self._halt_and_retry(self._note_failure(problem))
            return
        self._retries.forget_failures()
        dirty_from = max(lo, min(self._cursor.next_dirty, hi))
        self._moves_own_range |= self._moves_serially and event.blank is not None
        self._pacer.note_blank_space(event.blank)
        charged_sectors = self._pacer.charged_sectors(event.copied_sectors)
        self._due_ms = self._pacer.on_copied(dirty_from, hi, charged_sectors)
        self._turn.settle(charged_sectors)
        self._write_activity.sample(event.write_count, self._env.now_ms)
        self._update_array_idle()
        self._cursor.synced_to = hi
        self._findings.add(event)
        self._cursor.in_dirty_range = event.next_dirty_sectors <= hi
        if not self._copier.ahead_to:
            self._cursor.skip_clean_range(event.next_dirty_sectors, self._coordinator.window[1])
        self._notify("sync_moved")
        if self._copier.ahead_to:
            self._copy(self._copier.ahead_to)
        else:
            self._advance()
        self._checkpoint_if_due()  # comes last, so suspended writes do not wait for the journal

    def _record_unreadable(self, event: SyncReached, hi: int) -> str | None:
        """Propose newly found unreadable sectors. Return why the window must be redone, or None."""
        new = difference(event.unreadable, self._state.unreadable)
        fitting = ranges_within_limit(self._state, new)
        self.unreadable_list_full = bool(new) and not fitting and event.position_sectors != hi
        if fitting:
            self._propose(NoteBadSectors(self.array, fitting, unreadable=True))
            return f"no member can supply sectors {format_ranges(fitting)}"
        if not self.unreadable_list_full:
            return None
        why = unreadable_limit_problem(union(self._state.unreadable, new))
        return f"no member can supply sectors {format_ranges(new[:1])}, and {why}"

    def _checkpoint_if_due(self) -> None:
        are_rare = self._pacer.uses_large_windows or self._pacer.yields_cpu
        due = self._checkpoints.is_due(self._cursor.synced_to, large_windows=are_rare)
        if due and not self._cursor.at_end and not self._findings.span:
            self._checkpoints.note_proposed(self._cursor.synced_to)
            self._propose(self.checkpoint())

    def _halt_and_retry(self, delay_ms: int) -> None:
        self._transition(SyncEvent.INTERRUPTED)
        self._due_ms = self._env.now_ms + delay_ms
        self._copier.stop()
        self._schedule_restart()

    def on_sync_stopped(self, event: SyncStopped) -> None:
        if event.serial != self.serial:
            return
        # The count may be 0, because an earlier term's job for this sync may have asked.
        self._copier.stops_pending = max(self._copier.stops_pending - 1, 0)
        if self._phase is SyncPhase.HALTED and not self._copier.stops_pending:
            self._copier.window = None
            self._schedule_restart()

    def _schedule_restart(self) -> None:
        if self._copier.is_idle:
            self._resume_writes_and_wait()

    # --- confirmations of suspended ranges ---------------------------------------------------

    def on_suspend_ack(self, sender: Incarnation, msg: SuspendRangeAck) -> None:
        if self._coordinator.on_ack(sender, msg):
            self._on_suspend_confirmed()
        self._finish_if_writes_resumed()

    def _on_suspend_confirmed(self) -> None:
        if self._phase is SyncPhase.SUSPENDING_ALL:
            self._transition(SyncEvent.ALL_SUSPENDED)
            self._propose_end()
        else:
            self._advance()

    def _on_suspend_timer(self) -> None:
        """Resend the suspend request, or withdraw it and back off if confirmations are overdue."""
        may_lift = self._phase in (SyncPhase.RUNNING, SyncPhase.SUSPENDING_ALL) and not self.copying
        if not (self._coordinator.confirmation_overdue and may_lift):
            self._coordinator.resend()
            return
        self._notify_waiting()
        self._due_ms = self._env.now_ms + self._backoff_ms(self._retries.suspend_timeouts)
        self._retries.suspend_timeouts += 1
        self._turn.reserved_sectors = 0
        self._resume_writes_and_wait()

    # --- ending the sync ---------------------------------------------------------------------

    def _on_all_copied(self) -> None:
        self._copier.stop()
        self._env.timers.cancel(self._timer_key)
        self._retries.suspend_timeouts = 0
        if self.kind is SyncKind.RECOVER:
            self._transition(SyncEvent.RECOVERED)
            # No node may write while the recovered members become active.
            self._coordinator.suspend_whole_array(self._cursor.end)
        else:
            self._transition(SyncEvent.COPIED)
            self._coordinator.resume_others(self._cursor.synced_to)
            self._propose_end()

    def _propose_end(self) -> None:
        slots = tuple(slot.incarnation for slot in self._bitmap.dirty_slots)
        found = (
            self._findings.mismatched_sectors,
            self._findings.unreadable,
            self._findings.mismatches,
        )
        self._propose(EndSync(self.array, self.serial, slots, *found))
        self._env.set_timer_in(self._timer_key, self._env.timing.retry_max_ms)


def _members_with_role(state: ArrayState) -> frozenset[DeviceId]:
    return frozenset(m.device for m in state.members if m.role >= 0)


def _why_window_failed(event: SyncReached, hi: int) -> str | None:
    if event.problem:
        return event.problem
    if event.position_sectors != hi:
        return f"copied up to {event.position_sectors} instead of {hi}"
    if event.copied_sectors != event.planned_sectors:
        return f"{event.copied_sectors} sectors copied of {event.planned_sectors} planned"
    return None
