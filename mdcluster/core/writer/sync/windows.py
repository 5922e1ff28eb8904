"""The size, alignment and pace of sync windows."""

from collections import deque
from collections.abc import Iterable
from dataclasses import replace
from statistics import median

from mdcluster.core.env import Env
from mdcluster.core.events import BlankSpace
from mdcluster.core.messages import SuspendedRangeReport
from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, SyncLimits
from mdcluster.core.rules.geometry import bitmap_chunk_period_sectors, sync_end_sectors

_ALIGN_SECTORS = 128  # md copies 64 KiB at a time (`RESYNC_BLOCK_SIZE`, drivers/md/raid1-10.c)
_SMALL_CHUNK_SECTORS = 2048

WINDOWS_PER_SIZE_TRIAL = 4
OVERHEAD_SAMPLES_MIN = 5  # measurements needed to estimate a window's fixed cost
OVERHEAD_SAMPLES_MAX = 31

IDLE_SUSPEND_TIME_FACTOR = 20
"""While no node writes, a range may stay suspended for this multiple of `hold_target_ms`."""
IDLE_WINDOW_GROWTH_FACTOR = 8
"""While no node writes, a window may be up to this multiple of the amount last copied."""
SPARSE_WINDOW_MAX_SECTORS = 16 * 2048
"""When window sizes are tuned, a mostly clean window counts as at most this size."""
THROTTLED_WINDOW_MS = 1000
"""Under a speed limit, a window holds the data of at most this time. Windows should be rare, since
md stops all of a node's I/O at the start and the end of each."""
BUSY_ARRAY_PAUSE_FACTOR = 4  # while applications write, a background sync runs a fifth of the time
_BUSY_CPU_PAUSE_FACTOR = 19  # while CPU time is scarce, a check or repair runs 5% of the time
PAUSE_MAX_MS = 5_000
_BUSY_CPU_PAUSE_MAX_MS = 30_000  # This can be long, because the pause ends with the demand.


def window_end(state: ArrayState, lo_sectors: int, size_sectors: int, max_sectors: int) -> int:
    """Return the end of a window of about `size_sectors` from `lo_sectors`, aligned to bitmap
    chunks if they are small and fit `max_sectors`, else to array chunks, as `sync_max` requires."""
    grain = bitmap_chunk_period_sectors(state)
    if grain > min(max_sectors, _SMALL_CHUNK_SECTORS):
        grain = max(state.chunk_sectors, _ALIGN_SECTORS)
    hi = (lo_sectors + size_sectors) // grain * grain
    if hi <= lo_sectors:
        hi = (lo_sectors // grain + 1) * grain
    return min(hi, sync_end_sectors(state))


def midpoint(state: ArrayState, lo_sectors: int, hi_sectors: int) -> int:
    """Return an aligned position that halves the window, or `hi_sectors` if it is too small."""
    half = (hi_sectors - lo_sectors) // 2
    return min(window_end(state, lo_sectors, half, half), hi_sectors)


def next_window_size(
    size_sectors: int, window_sectors: int, suspended_ms: int, target_ms: int, limits: SyncLimits
) -> int:
    """Return the next window size, given that `window_sectors` were suspended for `suspended_ms`.
    The size moves towards a duration of `target_ms`, by at most -50% or +25%. An unusually short
    window, such as at the end of the array, does not increase the size."""
    ideal = window_sectors * target_ms // max(suspended_ms, 1)
    bounded = max(size_sectors // 2, min(ideal, size_sectors * 5 // 4))
    if 2 * window_sectors < size_sectors:
        bounded = size_sectors if suspended_ms <= target_ms else min(bounded, size_sectors)
    return max(limits.window_min_sectors, min(bounded, limits.window_max_sectors))


def min_duration_ms(window_sectors: int, speed_max_kib: int) -> int:
    """Return the shortest time in which a window stays within the speed limit, or 0 if none."""
    return window_sectors * 500 // speed_max_kib if speed_max_kib else 0


class WindowPacer:
    """Chooses the size and start time of each sync window from measured durations.

    Every window has a fixed cost: the messages, draining the writes in flight, and the flush. If
    that cost takes most of `hold_target_ms`, smaller windows would copy little and barely shorten
    the suspension. The target is then raised so that half of it is spent copying. To measure the
    cost, every fourth window is a trial of half or twice the size. The median of the results is
    used, because disk load varies. While no node writes (`array_idle`), windows are much larger.

    A `background` sync leaves the disks to applications most of the time. Since reads are not
    detected, it pauses half of the time even while no node writes. A scrub (`is_scrub`) restores no
    redundancy, so it also pauses while the writer's host is short of CPU time."""

    def __init__(
        self, env: Env, limits: SyncLimits, *, background: bool = False, is_scrub: bool = False
    ) -> None:
        self._env, self.limits, self.background = env, limits, background
        self._is_scrub = is_scrub
        self.size_sectors = limits.window_start_sectors
        self.array_idle = False
        self.total_speed_kib = 0  # the limit of all syncs together, which also sizes the windows
        self._idle_window_sectors = 0
        self._blank = BlankSpace()
        self._suspended_since_ms: dict[int, int] = {}  # time of the suspend request, by window end
        self.copy_started_ms = 0
        self._done_ms = 0  # when the last window was completed
        self._due_ms = self._cpu_pause_end_ms = 0
        self._windows_done = 0
        self._trial_window_ends: set[int] = set()  # trial windows are resized to measure overhead
        self._last_normal_window = (0, 0)  # sectors and ms of the last window of normal size
        self._overheads_ms: deque[int] = deque(maxlen=OVERHEAD_SAMPLES_MAX)

    @property
    def yields_cpu(self) -> bool:
        return self._is_scrub and self.limits.cpu_is_scarce

    @property
    def _speed_kib(self) -> int:
        return min(filter(None, (self.limits.speed_max_kib, self.total_speed_kib)), default=0)

    @property
    def suspends_ahead(self) -> bool:
        """Whether writes to the next window are suspended during the current copy."""
        return not (self._speed_kib or self.background or self.yields_cpu)

    @property
    def uses_large_windows(self) -> bool:
        """Whether the sync runs at full speed while no node writes, which allows large windows."""
        return self.array_idle and self.suspends_ahead

    @property
    def _is_size_trial_due(self) -> bool:
        return self._windows_done % WINDOWS_PER_SIZE_TRIAL == WINDOWS_PER_SIZE_TRIAL - 1

    def window_end(self, state: ArrayState, lo_sectors: int) -> int:
        size, limits = self.size_sectors, self._effective_limits()
        size = min(size, limits.window_max_sectors)
        if self.uses_large_windows:
            size = min(max(size, self._idle_window_sectors), limits.window_max_sectors)
        elif self._is_size_trial_due:
            half = size >= 2 * limits.window_min_sectors
            size = size // 2 if half else min(2 * size, limits.window_max_sectors)
        # Blank space takes no time. It stays in the window, as a write there may be in flight.
        data_from = max(lo_sectors, self._blank.end_sectors)
        return window_end(state, data_from, size, limits.window_max_sectors)

    def note_blank_space(self, blank: BlankSpace | None) -> None:
        self._blank = blank or BlankSpace()

    def charged_sectors(self, copied_sectors: int) -> int:
        """Return the amount that the last window counts as, given the blank space in it."""
        read_sectors = copied_sectors - self._blank.skipped_sectors
        return max(read_sectors, min(copied_sectors, SPARSE_WINDOW_MAX_SECTORS))

    def _effective_limits(self) -> SyncLimits:
        limits = self.limits
        if not self._speed_kib:
            return limits
        span_ms = max(THROTTLED_WINDOW_MS, 2 * self._suspend_target_ms())
        useful = max(2 * self._speed_kib * span_ms // 1000, limits.window_min_sectors)
        return replace(limits, window_max_sectors=min(useful, limits.window_max_sectors))

    def on_suspend_requested(self, complete: int, hi: int, since_ms: int) -> None:
        if self._is_size_trial_due and hi not in self._suspended_since_ms:
            self._trial_window_ends.add(hi)
        open_ends = {end: at for end, at in self._suspended_since_ms.items() if end > complete}
        self._suspended_since_ms = {**open_ends, hi: since_ms}

    def on_copy_started(self) -> None:
        self.copy_started_ms = self._env.now_ms

    def on_copied(self, lo: int, hi: int, dirty_sectors: int | None = None) -> int:
        """Record a completed window, and return the earliest time in ms for the next window."""
        now_ms, sectors = self._env.now_ms, hi - lo
        dirty = sectors if dirty_sectors is None else min(dirty_sectors, sectors)
        sectors = min(sectors, max(dirty, SPARSE_WINDOW_MAX_SECTORS))
        since_ms = self._suspended_since_ms.pop(hi, self.copy_started_ms)
        took_ms = now_ms - max(since_ms, self._done_ms)
        self._done_ms, self._windows_done = now_ms, self._windows_done + 1
        fits = sectors * self._idle_window_ms() // max(took_ms, 1)
        self._idle_window_sectors = min(fits, IDLE_WINDOW_GROWTH_FACTOR * max(dirty, 1))
        if hi in self._trial_window_ends:
            self._estimate_fixed_cost(sectors, took_ms)
        else:
            self._last_normal_window = sectors, took_ms
            self.size_sectors = next_window_size(
                self.size_sectors,
                sectors,
                now_ms - since_ms,
                self._suspend_target_ms(),
                self._effective_limits(),
            )
        self._trial_window_ends = {end for end in self._trial_window_ends if end > hi}
        self._due_ms = since_ms + min_duration_ms(sectors, self.limits.speed_max_kib)
        if self.background:
            factor = 1 if self.array_idle else BUSY_ARRAY_PAUSE_FACTOR
            self._due_ms = max(self._due_ms, now_ms + min(took_ms * factor, PAUSE_MAX_MS))
        pause_ms = min(took_ms * _BUSY_CPU_PAUSE_FACTOR, _BUSY_CPU_PAUSE_MAX_MS)
        self._cpu_pause_end_ms = now_ms + pause_ms
        return self.next_window_ms

    @property
    def next_window_ms(self) -> int:
        """The earliest time for the next window, given the current demand for the CPU."""
        return max(self._due_ms, self._cpu_pause_end_ms if self.yields_cpu else 0)

    def _idle_window_ms(self) -> int:
        """Return a window's target duration while no node writes: a third of the suspension."""
        timing = self._env.timing
        return min(
            IDLE_SUSPEND_TIME_FACTOR * timing.hold_target_ms // 3, timing.hold_deadline_ms // 4
        )

    def _estimate_fixed_cost(self, sectors: int, took_ms: int) -> None:
        regular, regular_ms = self._last_normal_window
        if regular and sectors != regular:
            self._overheads_ms.append(
                (took_ms * regular - regular_ms * sectors) // (regular - sectors)
            )

    def _suspend_target_ms(self) -> int:
        timing = self._env.timing
        if len(self._overheads_ms) < OVERHEAD_SAMPLES_MIN:
            return timing.hold_target_ms
        worth_ms = 2 * int(median(self._overheads_ms))
        if self.suspends_ahead:
            worth_ms *= 2  # a window is also suspended while its predecessor is copied
        return max(timing.hold_target_ms, min(worth_ms, timing.hold_deadline_ms // 2))


def resume_point(state: ArrayState, reports: Iterable[SuspendedRangeReport]) -> int:
    """Return where a new writer resumes the sync: the highest position that is committed or that a
    former writer sent to a node, since both are flushed. A check or repair resumes at the committed
    position, because later mismatches were not recorded."""
    sync = state.sync
    if sync is None:
        return 0
    complete = sync.position_sectors
    if sync.kind in SCRUB_KINDS:
        return complete
    for report in reports:
        if (report.array, report.serial) == (state.uuid, sync.serial):
            complete = max(complete, report.complete_sectors)
    return min(complete, sync_end_sectors(state))
