"""The writer's machine for one pass (resync, recovery, bits of dead lives) over one array.

Rules of this file:

* Nothing is copied in a window before every other node that could write has confirmed a hold
  that covers it; while it is copied, every announcement covers it still. It covers all that md
  may copy: by a bitmap md starts at 0, whatever it is told, and copies what is dirty, in whole
  chunks. So a pass begins, and begins again, at the start of the first dirty chunk; and where
  md notes each own write as to be copied (a role is vacant, or a member recovers by the bitmap)
  the first window begins at 0, and no window leaves out what lies before it.
* Complete means copied and flushed, all that was planned; checkpoints and what followers are
  told never exceed it. Nothing is left out but what the bitmap says is clean.
* A slot is zeroed only once its bits are durable in the own slot, and before anything is
  copied: what a later writer finds dirty is then only what was not copied yet. In a resync,
  that may give way to a recovery which clears the own slot, only once what its bits say is
  copied, or lies where the resync has yet to come.
* A check copies nothing and is held all the same: what a node is just writing would differ. It
  and a repair count what differs; neither looks at bitmaps.
* A window with sectors that no member can supply is complete only once those are committed.
  If the list has no room for them, only a sync that would write filler there has to wait.
* A recovery ends while every node, this one included, holds the whole array, and the holds go
  only when the end is applied everywhere.
* A hold that is not confirmed by its deadline is released everywhere and tried again later; so
  is a window that could not be copied. Every retry backs off.

At full speed the next window is announced while the present one is copied. With a speed limit
each window is released before the pause that keeps the speed.

While no node writes, the window slides: suspended >= allowed >= copied >= complete. md may copy
one window past the step that it reports, the *lead*, so it goes on during the flush. md's limit
cannot be lowered: the lead is confirmed before it is given, and the next step is exactly the lead,
whatever else is due.

Messages: see :mod:`mdcluster.core.local.holds` for the followers' side and the serials of holds.
Positions everywhere but in Hold and HoldAck. A SyncStopped is the last word of all steps before
it: one that was cut short may go unanswered, none is answered later.
"""

from collections.abc import Callable
from dataclasses import replace
from enum import Enum, auto

from mdcluster.core.effects import LimitSync, MergeBits, SetBits, StartSync, StopSync, ZeroSlot
from mdcluster.core.env import Env, TimerKey
from mdcluster.core.events import BitsSet, SlotZeroed, SyncReached, SyncStopped
from mdcluster.core.leader.announcer import Announcer
from mdcluster.core.leader.checkpoints import (  # noqa: F401  released names
    CHECKPOINT_PATIENCE,
    IDLE_CHECKPOINT_INTERVALS,
    CheckpointSchedule,
)
from mdcluster.core.leader.sync_bitmap import BitmapUse
from mdcluster.core.leader.windows import Pace, midpoint
from mdcluster.core.local.activity import Activity
from mdcluster.core.messages import HoldAck, HoldReport
from mdcluster.core.model import (
    LOOKING,
    ArrayChange,
    ArrayState,
    Checkpoint,
    DeviceId,
    EndSync,
    Life,
    NoteBadSectors,
    SyncKind,
    SyncLimits,
)
from mdcluster.core.ranges import Ranges, difference, intersection, union
from mdcluster.core.rules.bad_sectors import in_words, that_fit, too_many
from mdcluster.core.rules.geometry import (
    chunk_start,
    end_sectors,
    positions_of,
    unequal_to_sectors,
)
from mdcluster.core.waits import Cause, Wait

TRIES_MAX = 8
"""Failures in a row after which a pass is stuck: its backoff then grows to STUCK_RETRY_MS."""

STUCK_RETRY_MS = 60_000


class Phase(Enum):
    """Where a pass is. Each up to CLOSING may fall back to HALTED, and begin again there."""

    NEW = auto()
    BITS = auto()  # bits are being set or merged in the own slot
    ZEROING = auto()  # the slots of dead lives, one after the other
    RUNNING = auto()  # windows
    HALTED = auto()  # copying is being stopped, then a pause, then BITS again
    CLOSING = auto()  # recovery: everybody is to hold everything
    ENDING = auto()  # the end is proposed
    RELEASING = auto()  # it has ended; nodes that move holds alone let go, one after the other
    OVER = auto()


class Pass:
    """One pass, on the node that is writer of `term`, from `start_sectors` to its end.

    others: the listed running lives but this one, without the fenced. start_sectors: see
    :func:`resume_point`. merge_all: the pass was begun by another writer, whose slot may hold
    the only copy of merged bits. moves_alone: see :class:`Announcer`. propose: takes the changes
    to commit (retries are harmless).
    """

    def __init__(
        self,
        env: Env,
        limits: SyncLimits,
        state: ArrayState,
        others: frozenset[Life],
        start_sectors: int,
        merge_all: bool,
        *,
        term: int,
        propose: Callable[[ArrayChange], None],
        moves_alone: Callable[[Life], bool] = lambda _: False,
    ) -> None:
        sync = state.sync
        assert sync is not None and 0 <= start_sectors <= end_sectors(state)
        self._env, self._state = env, state
        self._propose = propose
        self._holds = Announcer(env, term, state, sync.serial, others, moves_alone)
        self.array, self.serial, self.kind = state.uuid, sync.serial, sync.kind
        self._span = sync.span
        self._end = positions_of(state, sync.span[0])[1] if sync.span else end_sectors(state)
        self._unreadable: Ranges = ()  # found within the span
        self._complete = max(start_sectors, sync.position_sectors)
        self._phase = Phase.NEW
        self._bitmap = BitmapUse(state, self.kind, env.me, merge_all)
        self._dirty = self._bitmap.dirty_slots
        self._bits_from = max(self._complete, self._bitmap.resume_sectors)
        if self._dirty:
            self._complete = 0  # they may have left bits below; only dirty ranges are copied
        self._to_zero = list(self._dirty)
        self._bits_asked = 0
        self._bits_set = False  # those of a resync by position, or there are none
        # known of all below `complete`
        self._mismatched = state.mismatched_sectors if self.kind in LOOKING else 0
        self._copying: tuple[int, int] | None = None
        self._lead_to = 0  # where the lead of this step ends; 0: it has none
        self._dense = False  # the last step ended in a dirty range
        self._clean_to = 0  # nothing is dirty between complete and here
        self._due_ms = 0  # no new window before
        self._pace = Pace(env, limits, background=sync.background, optional=self.kind in LOOKING)
        self._activity = Activity()
        self._started = False
        self._stopping = 0  # StopSync effects not yet answered
        self._tries = 0
        self._hold_tries = 0
        self._problem = ""
        self.list_is_full = False  # the last step has failed for that
        self._reasons: set[str] = set()
        self._checkpoints = CheckpointSchedule(env, sync.position_sectors)
        self._targets = _copied_members(state)

    def limit(self, limits: SyncLimits) -> None:
        """Another speed, other windows: a pause for the speed of before is over."""
        before, self._pace.limits = self._pace.limits, limits
        if limits == replace(before, cpu_is_scarce=limits.cpu_is_scarce):
            return  # the demand for CPU time changes too often to cut a speed limit's pause short
        if self._phase is Phase.RUNNING and self._env.now_ms < self._due_ms:
            self._due_ms = self._env.now_ms
            self._env.timers.set(self._key("go"), self._due_ms)

    # --- what the composer asks ------------------------------------------------------------

    @property
    def others(self) -> frozenset[Life]:
        """The lives that this pass has hold their writes."""
        return frozenset(self._holds.others)

    @property
    def announcer(self) -> Announcer:
        return self._holds

    @property
    def done(self) -> bool:
        """The pass has ended (by its commit, or its premise is gone) or was stopped."""
        return self._phase is Phase.OVER

    @property
    def copying(self) -> bool:
        """Whether a window is being copied right now."""
        return self._copying is not None

    @property
    def idle(self) -> bool:
        """Nothing is being copied and nothing will be before `resume`: a node may join."""
        resting = self._phase not in (Phase.CLOSING, Phase.ENDING)
        still = self._copying is None and not self._stopping
        return self.done or (bool(self._reasons) and resting and still)

    @property
    def still(self) -> bool:
        """Nothing is being copied, and what was begun has ended."""
        return self.done or (self._copying is None and not self._stopping)

    def checkpoint(self) -> Checkpoint:
        return Checkpoint(self.array, self.serial, self._complete, self._mismatched)

    def progress(self) -> tuple[int, int]:
        """Complete and flushed below the first, of the second, in positions (sectors)."""
        return self._complete, self._end

    def report(self) -> HoldReport:
        """What this node knows, for its own Report; hold it here after `stop` (Holds.note)."""
        return HoldReport(self.array, self.serial, 0, 0, self._complete)

    def waiting(self) -> Wait | None:
        """What the pass waits for; None while it simply copies."""
        if self.done:
            return None
        if self._tries >= TRIES_MAX:
            text = f"failed {self._tries} times: {self._problem}; retrying within a minute"
            return self._wait(
                Cause.RETRY, text, "a retry succeeds, or the bad member is set faulty"
            )
        if self._reasons:
            text = f"is waiting: {'; '.join(sorted(self._reasons))}"
            return self._wait(Cause.CHANGE, text, "that change is complete", ())
        why = f": {self._problem}" * bool(self._problem)
        if self._phase is Phase.HALTED:
            return self._wait(Cause.RETRY, f"will restart shortly{why}", "the sync restarts")
        if not self._holds.confirmed and not self._copying:
            text = f"is waiting for nodes to suspend writes: {self._holds.missing()}"
            ends = "each of these nodes has suspended writes to the window or is fenced"
            return self._wait(Cause.HOLDS, text, ends, self._holds.awaited)
        if self._phase is Phase.RUNNING and self._env.now_ms < self._due_ms:
            if self._pace.background and not self._hold_tries:
                return None  # nobody waits for it
            text = f"is pausing for {self._due_ms - self._env.now_ms} ms: {self._why_paused()}"
            return self._wait(Cause.PACE, text, "the pause is over")
        words = {
            Phase.NEW: "has not started",
            Phase.BITS: f"is marking chunks in the writer's bitmap{why}",
            Phase.CLOSING: f"is complete; {self._why_paused()}; retrying the last request",
            Phase.ZEROING: f"is clearing the bitmaps of failed nodes{why}",
            Phase.ENDING: "is complete; committing the result",
            Phase.RELEASING: "has ended; nodes are resuming writes one at a time",
        }
        if self._phase not in words:
            return None
        return self._wait(Cause.PASS, words[self._phase], "this step is complete")

    def _wait(self, cause: Cause, text: str, ends: str, by: tuple[str, ...] | None = None) -> Wait:
        where = f"{self.kind} at {self._complete} of {self._end} sectors"
        by = (self._env.name,) if by is None else by
        return Wait(self.array, cause, f"{where} {text}", by, ends)

    def _tell_waiting(self) -> None:
        wait = self.waiting()
        if wait is not None:
            self._env.notify("waiting", array=self._state.name, why=wait.text)

    def _why_paused(self) -> str:
        if self._hold_tries:
            return "nodes did not suspend writes in time"
        return "other programs need the CPU" if self._pace.yields_cpu else "speed limit"

    # --- the life of a pass ------------------------------------------------------------------

    def begin(self) -> None:
        assert self._phase is Phase.NEW
        self._notify("sync_started")
        self._holds.release_own(self._complete)
        self._set_bits()

    def suspend(self, why: str) -> None:
        """Begin no new window from here on (a node joins, a failure is being committed)."""
        self._reasons.add(why)
        self._advance()

    def resume(self, why: str) -> None:
        """Undo `suspend` for this reason."""
        self._reasons.discard(why)
        self._advance()

    def cease(self) -> None:
        """A commit is about to end it: what is being copied is given up, not waited for.

        It may itself wait for writes that have failed, which that very commit releases: where the
        driver copies, for its hold (since Linux 6.7).
        """
        if self._copying is not None and self._phase is Phase.RUNNING:
            self._halt(STUCK_RETRY_MS)

    def stop(self) -> None:
        """This node is writer no more: copy nothing, tell nobody anything."""
        if not self.done:
            self._stop_copying()
            self._finish()

    def on_state(self, state: ArrayState) -> None:
        """A newer state, committed and applied everywhere."""
        if self.done:
            return
        if self._env.me not in state.running:
            self.stop()
            return
        if self._phase is Phase.RELEASING:
            return
        if state.sync is None or state.sync.serial != self.serial:
            self._stop_copying()
            self._phase = Phase.RELEASING
            self._env.timers.cancel(self._key("go"))
            self._holds.release_whole(self._complete)
            self._notify("sync_finished")
            self._let_go()
            return
        more_listed = state.unreadable != self._state.unreadable
        self._state = self._bitmap.state = state
        self._checkpoints.committed(state.sync.position_sectors)
        targets = _copied_members(state)
        if targets != self._targets or (more_listed and self._phase is Phase.HALTED):
            self._targets = targets
            self._tries = 0
            if self._phase in (Phase.BITS, Phase.ZEROING, Phase.RUNNING, Phase.HALTED):
                self._halt(0)  # what is copied, and where bits lie, has changed
            elif self._phase is Phase.CLOSING and self._bitmap.hands_on_bits:
                self._holds.release_whole(self._complete)
                self._halt(0)

    def on_gone(self, life: Life) -> None:
        """It is fenced, or has left in order: nobody waits for it any more."""
        if self._holds.gone(life):
            self._confirmed()
        self._let_go()

    def on_joined(self, life: Life) -> None:
        """It runs the array now: it holds what is announced before the next step.

        It may write as soon as it runs: `suspend` and wait for `idle` before the commit.
        """
        if not self.done:
            self._holds.joined(life)

    def on_restarted(self, life: Life) -> None:
        """Its daemon has started again and has reported: what was said to it is said once more."""
        if not self.done:
            self._holds.restarted(life, self._complete)

    def _let_go(self) -> None:
        if self._phase is Phase.RELEASING and self._holds.settled:
            self._finish()

    def _finish(self) -> None:
        self._phase = Phase.OVER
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
        """A timer ("resync", array, what) of this array is due."""
        if self.done:
            return
        if key[2] == "hold":
            self._on_hold_timer()
        elif self._phase is Phase.RUNNING:
            self._advance()
        elif self._phase in (Phase.HALTED, Phase.BITS):
            self._set_bits()
        elif self._phase is Phase.CLOSING:
            self._close()
        elif self._phase is Phase.ZEROING:
            self._zero()
        elif self._phase is Phase.ENDING:
            self._propose_end()

    def _backoff_ms(self, tries: int) -> int:
        timing = self._env.timing
        return min(timing.retry_min_ms << min(tries, 20), timing.retry_max_ms)

    def _failed(self, problem: str) -> int:
        """Take note of a failure; returns after how many ms to try again."""
        self._problem = problem
        self._tries += 1
        if self._tries == TRIES_MAX:
            self._tell_waiting()
        # Keep doubling: an outage of seconds must not leave the array degraded for a minute.
        doublings = min(max(self._tries - TRIES_MAX + 1, 0), 20)
        return min(self._backoff_ms(self._tries - 1) << doublings, STUCK_RETRY_MS)

    def _put_off(self, problem: str) -> None:
        """What goes before any copying has failed. Nobody's writes wait until it succeeds, not even
        those that are held since the writer before this one."""
        self._holds.release_whole(self._complete)
        self._env.after(self._key("go"), self._failed(problem))

    # --- bits --------------------------------------------------------------------------------

    def _set_bits(self) -> None:
        self._phase = Phase.BITS
        lo = self._bits_from = max(self._complete, self._bits_from)
        if not self._state.writes_bitmap:
            self._start()  # md then copies by position
        elif lo < self._end and self._bitmap.marks_all and not self._bits_set:
            self._bits_asked += 1
            self._env.emit(SetBits(self.array, self.serial, lo, self._end))
        elif self._bitmap.skips_clean or self._bitmap.hands_on_bits:
            self._bits_asked += 1
            self._bits_set = self._bitmap.marks_all
            self._env.emit(MergeBits(self.array, self.serial, self._bitmap.slots_to_merge))
        else:
            self._start()

    def on_bits_set(self, event: BitsSet) -> None:
        if event.serial != self.serial or not self._bits_asked:
            return
        self._bits_asked -= 1
        if self._phase is not Phase.BITS or self._bits_asked:
            return
        if event.problem:
            self._put_off(f"cannot update the bitmap: {event.problem}")
            return
        if self._bitmap.marks_all and self._bitmap.skips_clean and not self._bits_set:
            self._bits_set = True
            self._set_bits()
            return
        self._bits_set = False
        if self.kind is SyncKind.RECOVER and not self._bitmap.skips_clean:
            self._start()  # the bits are for an absent member; this recovery copies everything
            return
        self._place(event.next_dirty_sectors)
        if self.kind is SyncKind.RESYNC and self._complete < self._bits_from:
            self._start()
        else:
            self._zero()

    def _place(self, next_dirty: int) -> None:
        """Begin where md may copy first (the rule at the head of this file)."""
        if self.kind is SyncKind.BITMAP:
            self._end = unequal_to_sectors(self._state)
        first_dirty = min(next_dirty, self._end)
        if self.kind is SyncKind.RESYNC:
            first_dirty = min(self._bits_from, first_dirty)  # beyond, all is to be copied
        self._complete = self._clean_to = first_dirty
        if first_dirty < self._end:
            self._clean_to = chunk_start(self._state, first_dirty)
            self._complete = 0 if self._bitmap.notes_writes else self._clean_to

    def _zero(self) -> None:
        self._phase = Phase.ZEROING
        if self._to_zero:
            slot = self._to_zero[0]
            self._env.emit(ZeroSlot(self.array, slot.life, slot.index))
        else:
            self._start()

    def on_slot_zeroed(self, event: SlotZeroed) -> None:
        if self._phase is not Phase.ZEROING or not self._to_zero:
            return
        if event.life != self._to_zero[0].life:
            return
        if event.problem:
            self._put_off(f"cannot clear the bitmap of {event.life.node}: {event.problem}")
            return
        self._tries, self._problem = 0, ""
        del self._to_zero[0]
        self._zero()

    def _start(self) -> None:
        self._phase, self._dense = Phase.RUNNING, False
        if self._complete < self._end and not self._started:
            self._started = True
            self._env.emit(StartSync(self.array, self.serial, self.kind, self._complete))
        self._advance()

    # --- windows -----------------------------------------------------------------------------

    def _advance(self) -> None:
        """Whatever comes next, as far as it may be done now."""
        if self._phase is not Phase.RUNNING:
            return
        if self._copying is not None:
            self._announce_ahead(self._copying)
        elif self._to_zero and self._complete >= self._bits_from:
            self._zero()
        elif self._reasons:
            self._holds.release(self._complete)
        elif self._env.now_ms < self._due_ms:
            self._holds.release(self._complete)
            self._env.timers.set(self._key("go"), self._due_ms)
        elif self._complete >= self._end:
            self._copied_all()
        else:
            self._next_window()

    def _next_window(self) -> None:
        lo, hi = self._holds.window
        if lo == hi or hi <= self._complete:
            self._announce(self._window_end(self._complete))
        elif lo < self._complete and not self._holds.confirmed:
            self._announce(hi)  # what is complete need not wait for the laggard
        if self._holds.confirmed:
            hi = self._holds.window[1]
            self._copy(midpoint(self._state, self._complete, hi) if self._slides else hi)

    @property
    def _slides(self) -> bool:
        """Whether a step may have a lead. Not before a clean range, which is skipped instead, and
        not in a check or repair, whose count of mismatches must end where the step ends."""
        is_simple = self._dense and not self._to_zero and self.kind not in LOOKING
        return is_simple and self._pace.unhindered and not self._reasons

    def _update_idle(self) -> None:
        self._pace.idle = self._activity.idle and self._holds.others_idle

    def _window_end(self, lo: int) -> int:
        self._update_idle()
        return min(self._pace.window_end(self._state, max(lo, self._clean_to)), self._end)

    def _announce(self, hi: int) -> None:
        self._holds.announce(self._complete, hi)
        self._pace.announced(self._complete, hi, self._holds.since_ms)

    def _copy(self, hi: int) -> None:
        lo_held, hi_held = self._holds.window
        assert self._holds.confirmed or hi == self._lead_to
        assert lo_held <= self._complete < hi <= hi_held
        self._copying = (self._complete, hi)
        self._lead_to = hi_held if hi < hi_held and self._slides and self._holds.confirmed else 0
        self._pace.begins()
        self._hold_tries = 0
        self._env.emit(LimitSync(self.array, self.serial, hi, self._lead_to))
        self._announce_ahead(self._copying)

    def _announce_ahead(self, copying: tuple[int, int]) -> None:
        """Release what is complete; at full speed announce the next window as well."""
        lo, hi = self._holds.window
        ahead = hi
        if hi == max(copying[1], self._lead_to) and self._pace.ahead and not self._reasons:
            ahead = self._window_end(hi)
        if (copying[0], ahead) != (lo, hi):
            self._announce(ahead)

    def on_sync_reached(self, event: SyncReached) -> None:
        if event.serial != self.serial or self._copying is None:
            return
        (lo, hi), self._copying = self._copying, None
        if self._phase is Phase.HALTED:
            self._rest()
        if self._phase is not Phase.RUNNING:
            return
        if problem := self._list_unreadable(event, hi) or _step_problem(event, hi):
            self._halt(self._failed(problem))
            return
        self._tries, self._problem = 0, ""
        self._due_ms = self._pace.copied(max(lo, min(self._clean_to, hi)), hi, event.copied_sectors)
        self._activity.sample(event.write_count, self._env.now_ms)
        self._update_idle()
        self._complete = hi
        self._mismatched += event.mismatched_sectors
        self._unreadable = union(self._unreadable, intersection(event.unreadable, self._span))
        self._dense = event.next_dirty_sectors <= hi
        if not self._lead_to:
            self._skip(event.next_dirty_sectors)
        self._notify("sync_moved")
        if self._lead_to:
            self._copy(self._lead_to)
        else:
            self._advance()
        self._checkpoint()  # last: suspended writes must not wait for its journal write

    def _list_unreadable(self, event: SyncReached, hi: int) -> str:
        """Why the window has to be copied again; '' if it need not be."""
        new = difference(event.unreadable, self._state.unreadable)
        fitting = that_fit(self._state, new)
        self.list_is_full = bool(new) and not fitting and event.position_sectors != hi
        if fitting:
            self._propose(NoteBadSectors(self.array, fitting, unreadable=True))
            return f"no member can supply sectors {in_words(fitting)}"
        if not self.list_is_full:
            return ""
        why = too_many(union(self._state.unreadable, new))
        return f"no member can supply sectors {in_words(new[:1])}, and {why}"

    def _skip(self, next_dirty_sectors: int) -> None:
        """Leave out a clean range that reaches beyond what is announced.

        md passes through it unheld, and what a write of this node makes dirty there meanwhile
        it does not copy. But it does where it notes those: then the next window covers all.
        """
        resync_from = self._bits_from if self.kind is SyncKind.RESYNC else 0
        clean_to = min(next_dirty_sectors, self._end if self._bitmap.skips_clean else resync_from)
        if clean_to <= max(self._holds.window[1], self._complete):
            return
        if self._bitmap.notes_writes:
            self._clean_to = clean_to
        else:
            self._complete = clean_to

    def _checkpoint(self) -> None:
        are_rare = self._pace.unhindered or self._pace.yields_cpu
        due = self._checkpoints.is_due(self._complete, large_windows=are_rare)
        if due and self._complete < self._end and not self._span:
            self._checkpoints.proposed(self._complete)
            self._propose(self.checkpoint())

    def _halt(self, delay_ms: int) -> None:
        """Stop copying; then, after a pause, begin again at what is complete."""
        self._phase = Phase.HALTED
        self._due_ms = self._env.now_ms + delay_ms
        self._stop_copying()
        self._rest()

    def _stop_copying(self) -> None:
        if self._started:
            self._started = False
            self._stopping += 1
            self._env.emit(StopSync(self.array, self.serial))

    def on_sync_stopped(self, event: SyncStopped) -> None:
        """No step of before is under way any more, answered or not."""
        if event.serial != self.serial:
            return
        self._stopping = max(self._stopping - 1, 0)
        if self._phase is Phase.HALTED and not self._stopping:
            self._copying = None
            self._rest()

    def _rest(self) -> None:
        """Holds are given up only when nothing is being copied any more."""
        if not self._stopping and self._copying is None:
            self._holds.release(self._complete)
            self._env.timers.set(self._key("go"), self._due_ms)

    # --- holds -------------------------------------------------------------------------------

    def on_hold_ack(self, sender: Life, msg: HoldAck) -> None:
        if self._holds.on_ack(sender, msg):
            self._confirmed()
        self._let_go()

    def _confirmed(self) -> None:
        if self._phase is Phase.CLOSING:
            self._propose_end()
        else:
            self._advance()

    def _on_hold_timer(self) -> None:
        may_let_go = self._copying is None and self._phase in (Phase.RUNNING, Phase.CLOSING)
        if self._holds.overdue and may_let_go:
            self._give_up_holds()
        else:
            self._holds.ask_again()

    def _give_up_holds(self) -> None:
        """Nobody's writes wait for a node that does not answer: let go, try again later."""
        self._tell_waiting()
        self._due_ms = self._env.now_ms + self._backoff_ms(self._hold_tries)
        self._hold_tries += 1
        if self._phase is Phase.CLOSING:
            self._holds.release_whole(self._complete)
        else:
            self._holds.release(self._complete)
        self._env.timers.set(self._key("go"), self._due_ms)

    # --- the end -----------------------------------------------------------------------------

    def _copied_all(self) -> None:
        self._stop_copying()
        self._env.timers.cancel(self._key("go"))
        self._hold_tries = 0
        if self.kind is SyncKind.RECOVER:
            self._close()
            return
        self._holds.release(self._complete)
        self._propose_end()

    def _close(self) -> None:
        """Everybody holds everything, this node as well, while the members are taken in."""
        self._phase = Phase.CLOSING
        self._holds.announce_whole(self._end)

    def _propose_end(self) -> None:
        """Proposed again with backoff until `on_state` shows the end."""
        self._phase = Phase.ENDING
        slots = tuple(slot.life for slot in self._dirty)
        self._propose(EndSync(self.array, self.serial, slots, self._mismatched, self._unreadable))
        self._env.after(self._key("go"), self._env.timing.retry_max_ms)


def _copied_members(state: ArrayState) -> frozenset[DeviceId]:
    return frozenset(m.device for m in state.members if m.role >= 0)


def _step_problem(event: SyncReached, hi: int) -> str:
    """Why the window up to `hi` is not complete ('' if it is)."""
    if event.problem:
        return event.problem
    if event.position_sectors != hi:
        return f"copied up to {event.position_sectors} instead of {hi}"
    if event.copied_sectors != event.planned_sectors:
        return f"{event.copied_sectors} sectors copied of {event.planned_sectors} planned"
    return ""
