"""The arithmetic of resync windows: how large, up to where, how often. No effects."""

from collections import deque
from collections.abc import Iterable
from dataclasses import replace
from statistics import median

from mdcluster.core.env import Env
from mdcluster.core.messages import HoldReport
from mdcluster.core.model import LOOKING, ArrayState, SyncLimits
from mdcluster.core.rules.geometry import chunk_grain, end_sectors

_ALIGN_SECTORS = 128
"""64 KiB: md copies so much at a time (RESYNC_BLOCK_SIZE of drivers/md/raid1-10.c)."""
_SMALL_CHUNK_SECTORS = 2048


TRIAL_EVERY = 4
TRIALS_MIN = 5
"""Before they count for anything."""
TRIALS_KEPT = 31

IDLE_TARGETS = 20
"""While no node writes, a range may stay suspended for this many times hold_target_ms."""
IDLE_GROWTH = 8
"""The most that one idle window exceeds the amount that the speed was measured on."""
SPARSE_SECTORS = 16 * 2048
"""A mostly clean window counts as this large at most: the next one may be dirty throughout."""
LIMITED_WINDOW_MS = 250
"""With a speed limit, a window covers about this much time: a larger one gains no speed."""
BUSY_PAUSE_FACTOR = 4
"""While applications write, a background pass pauses so many times as long as a window took."""
PAUSE_MAX_MS = 5_000


def window_end(state: ArrayState, lo_sectors: int, size_sectors: int, max_sectors: int) -> int:
    """Where a window of about this size that begins at `lo` ends.

    At the end of a chunk of the bitmap if those are small and fit `max`, else of a chunk of
    the array (md takes no other sync_max); at the end of the array at the latest.
    """
    grain = chunk_grain(state)
    if grain > min(max_sectors, _SMALL_CHUNK_SECTORS):
        grain = max(state.chunk_sectors, _ALIGN_SECTORS)
    hi = (lo_sectors + size_sectors) // grain * grain
    if hi <= lo_sectors:
        hi = (lo_sectors // grain + 1) * grain
    return min(hi, end_sectors(state))


def midpoint(state: ArrayState, lo_sectors: int, hi_sectors: int) -> int:
    """Where a window can be divided into two; `hi` if it is too small."""
    half = (hi_sectors - lo_sectors) // 2
    return min(window_end(state, lo_sectors, half, half), hi_sectors)


def adapted(
    size_sectors: int, window_sectors: int, held_ms: int, target_ms: int, limits: SyncLimits
) -> int:
    """The size of the next windows, after one of `window_sectors` was held for `held_ms`.

    Proportional, at most half or a quarter more at once; a window that happened to be short
    (the end of the array, a clean range) does not let the next ones grow.
    """
    ideal = window_sectors * target_ms // max(held_ms, 1)
    bounded = max(size_sectors // 2, min(ideal, size_sectors * 5 // 4))
    if 2 * window_sectors < size_sectors:
        bounded = size_sectors if held_ms <= target_ms else min(bounded, size_sectors)
    return max(limits.window_min_sectors, min(bounded, limits.window_max_sectors))


def pace_ms(window_sectors: int, speed_max_kib: int) -> int:
    """How long a window of this size has to last so that the speed is kept; 0: no limit."""
    return window_sectors * 500 // speed_max_kib if speed_max_kib else 0


class Pace:
    """How large the windows of a pass are, as measured, and when the next one is due.

    A window costs something however small it is: messages both ways, the writes in flight that
    each node drains, the flush. Where that takes most of hold_target_ms, shorter windows would hold
    writes hardly shorter and copy next to nothing; then half of a hold is for the copying. What is
    fixed is found by trials, for disks are busier now and then: each fourth window is half or twice
    as large as the one before it, and the median counts of what such pairs tell.

    While no node writes (`idle`), windows are much larger, so that this cost no longer matters.

    A `background` pass leaves the disks to applications most of the time, and half of it even while
    no node writes: reads are not counted. An `optional` pass restores no redundancy, so it pauses
    in the same way while the writer's CPU time is scarce.
    """

    def __init__(
        self, env: Env, limits: SyncLimits, *, background: bool = False, optional: bool = False
    ) -> None:
        self._env, self.limits, self.background = env, limits, background
        self._optional = optional
        self.size_sectors = limits.window_start_sectors
        self.idle = False
        self._idle_sectors = 0
        self._held_since_ms: dict[int, int] = {}  # window end -> when it was announced
        self._copied_since_ms = 0
        self._done_ms = 0  # the last window was
        self._windows = 0  # that are done
        self._trials: set[int] = set()  # their ends
        self._before = (0, 0)  # the last window that was no trial: sectors, ms that it took
        self._fixed_ms: deque[int] = deque(maxlen=TRIALS_KEPT)

    @property
    def yields_cpu(self) -> bool:
        return self._optional and self.limits.cpu_is_scarce

    @property
    def ahead(self) -> bool:
        """Whether the next window is announced while one is copied: at full speed only."""
        return not (self.limits.speed_max_kib or self.background or self.yields_cpu)

    @property
    def unhindered(self) -> bool:
        """Full speed while no node writes: windows are large, and they slide."""
        return self.idle and self.ahead

    @property
    def _tries(self) -> bool:
        return self._windows % TRIAL_EVERY == TRIAL_EVERY - 1

    def window_end(self, state: ArrayState, lo_sectors: int) -> int:
        """Where the next window ends, if it begins at `lo`."""
        size, limits = self.size_sectors, self._bounds()
        size = min(size, limits.window_max_sectors)
        if self.unhindered:
            size = min(max(size, self._idle_sectors), limits.window_max_sectors)
        elif self._tries:
            half = size >= 2 * limits.window_min_sectors
            size = size // 2 if half else min(2 * size, limits.window_max_sectors)
        return window_end(state, lo_sectors, size, limits.window_max_sectors)

    def _bounds(self) -> SyncLimits:
        limits = self.limits
        if not limits.speed_max_kib:
            return limits
        span_ms = max(LIMITED_WINDOW_MS, 2 * self._target_ms())
        useful = max(2 * limits.speed_max_kib * span_ms // 1000, limits.window_min_sectors)
        return replace(limits, window_max_sectors=min(useful, limits.window_max_sectors))

    def announced(self, complete: int, hi: int, since_ms: int) -> None:
        if self._tries and hi not in self._held_since_ms:
            self._trials.add(hi)
        open_ends = {end: at for end, at in self._held_since_ms.items() if end > complete}
        self._held_since_ms = {**open_ends, hi: since_ms}

    def begins(self) -> None:
        """A window is being copied from now on."""
        self._copied_since_ms = self._env.now_ms

    def copied(self, lo: int, hi: int, dirty_sectors: int | None = None) -> int:
        """The window is done; returns when (ms) the next one is due, for the speed limit."""
        now_ms, sectors = self._env.now_ms, hi - lo
        dirty = sectors if dirty_sectors is None else min(dirty_sectors, sectors)
        sectors = min(sectors, max(dirty, SPARSE_SECTORS))
        since_ms = self._held_since_ms.pop(hi, self._copied_since_ms)
        took_ms = now_ms - max(since_ms, self._done_ms)
        self._done_ms, self._windows = now_ms, self._windows + 1
        fits = sectors * self._idle_window_ms() // max(took_ms, 1)
        self._idle_sectors = min(fits, IDLE_GROWTH * max(dirty, 1))
        if hi in self._trials:
            self._compare(sectors, took_ms)
        else:
            self._before = sectors, took_ms
            self.size_sectors = adapted(
                self.size_sectors, sectors, now_ms - since_ms, self._target_ms(), self._bounds()
            )
        self._trials = {end for end in self._trials if end > hi}
        due_ms = since_ms + pace_ms(sectors, self.limits.speed_max_kib)
        if not (self.background or self.yields_cpu):
            return due_ms
        is_busy = self.yields_cpu or not self.idle
        pause_ms = min(took_ms * (BUSY_PAUSE_FACTOR if is_busy else 1), PAUSE_MAX_MS)
        return max(due_ms, now_ms + pause_ms)

    def _idle_window_ms(self) -> int:
        """A third of the time that a range is suspended: it is announced two windows ahead."""
        timing = self._env.timing
        return min(IDLE_TARGETS * timing.hold_target_ms // 3, timing.hold_deadline_ms // 4)

    def _compare(self, sectors: int, took_ms: int) -> None:
        """What a window of no size would take, by this one and the one before."""
        others, their_ms = self._before
        if others and sectors != others:
            self._fixed_ms.append((took_ms * others - their_ms * sectors) // (others - sectors))

    def _target_ms(self) -> int:
        """How long the next windows are meant to be held."""
        timing = self._env.timing
        if len(self._fixed_ms) < TRIALS_MIN:
            return timing.hold_target_ms
        worth_ms = 2 * int(median(self._fixed_ms))
        if self.ahead:
            worth_ms *= 2  # held while the window before is copied as well
        return max(timing.hold_target_ms, min(worth_ms, timing.hold_deadline_ms // 2))


def resume_point(state: ArrayState, reports: Iterable[HoldReport]) -> int:
    """Where a new writer goes on: the highest position that anybody knows to be complete.

    That is the committed checkpoint, or what the writer before told any node of the same
    pass (it tells so only after all before it was copied and flushed). A check or a repair goes
    on at its checkpoint: what was found behind it, nobody was told.
    """
    sync = state.sync
    if sync is None:
        return 0
    complete = sync.position_sectors
    if sync.kind in LOOKING:
        return complete
    for report in reports:
        if (report.array, report.serial) == (state.uuid, sync.serial):
            complete = max(complete, report.complete_sectors)
    return min(complete, end_sectors(state))
