"""The state of each stage of a sync. `job.py` orders the stages, and has the safety argument."""

from dataclasses import dataclass

from mdcluster.core.effects import LimitSync, StartSync, StopSync
from mdcluster.core.env import Env
from mdcluster.core.events import SyncReached
from mdcluster.core.model.array import (
    SCRUB_KINDS,
    ActiveSync,
    ArrayState,
    BitmapSlot,
    RepairPolicy,
    SyncKind,
)
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.model.ranges import Range, Ranges, intersection, union
from mdcluster.core.rules import geometry
from mdcluster.core.rules.sync import mismatches
from mdcluster.core.writer.sync.bitmap_plan import BitmapPlan
from mdcluster.core.writer.sync.budget import Rank, TotalRate


@dataclass(slots=True)
class Preparation:
    """The work on the bitmaps that precedes the copy."""

    slots_to_zero: list[BitmapSlot]
    pending_ops: int = 0
    requested_ms: int | None = None  # the time of the request that the driver has yet to answer
    awaits_merge: bool = False  # other nodes' bitmaps have yet to be merged into the writer's


class Cursor:
    """The position up to which the sync is complete, and the positions that it has yet to cover."""

    def __init__(self, sync: ActiveSync, bitmap: BitmapPlan, start_sectors: int) -> None:
        self._kind, self._bitmap, state = sync.kind, bitmap, bitmap.state
        self.end = geometry.sync_end_sectors(state)
        if sync.span:
            self.end = geometry.sync_positions_of(state, sync.span[0])[1]
        self.synced_to = max(start_sectors, sync.position_sectors)
        self.full_copy_from = max(self.synced_to, bitmap.resume_sectors)
        if bitmap.dirty_slots:
            self.synced_to = 0  # dead nodes may have left dirty chunks in the part already synced
        self._listed = mismatches.listed_positions(state) if sync.listed_only else None
        self.in_dirty_range = False  # the last copy ended in a dirty range
        self.next_dirty = 0  # no chunk is dirty between `synced_to` and this position

    @property
    def at_end(self) -> bool:
        return self.synced_to >= self.end

    def next_range(self) -> Range:
        """Return the positions that the sync has to cover next without a gap."""
        rest = self.synced_to, self.end
        if self._listed is None:
            return rest
        return next(iter(intersection(self._listed, (rest,))), (self.end, self.end))

    def start_at(self, next_dirty_sectors: int) -> None:
        if self._kind is SyncKind.BITMAP:
            self.end = geometry.bitmap_resync_end(self._bitmap.state)
        first_dirty = min(next_dirty_sectors, self.end)
        if self._kind is SyncKind.RESYNC:
            first_dirty = min(self.full_copy_from, first_dirty)  # a resync copies all above this
        self.synced_to = self.next_dirty = first_dirty
        if first_dirty < self.end:
            self.next_dirty = geometry.bitmap_chunk_start(self._bitmap.state, first_dirty)
            self.synced_to = 0 if self._bitmap.recopies_local_writes else self.next_dirty

    def skip_clean_range(self, next_dirty_sectors: int, suspended_to_sectors: int) -> None:
        """Move past clean chunks beyond the suspended range, as md will not copy them. But if md
        may copy this node's new writes (`recopies_local_writes`), add them to the next window."""
        resync_from = self.full_copy_from if self._kind is SyncKind.RESYNC else 0
        limit = self.end if self._bitmap.skips_clean_chunks else resync_from
        clean_to = min(next_dirty_sectors, limit)
        if clean_to <= max(suspended_to_sectors, self.synced_to):
            return
        if self._bitmap.recopies_local_writes:
            self.next_dirty = clean_to
        else:
            self.synced_to = clean_to


@dataclass(slots=True)
class Turn:
    """The sync's place in the cluster's budget."""

    rate: TotalRate
    rank: Rank
    reserved_sectors: int = 0  # the next window's share of the total rate, once it has one
    why_queued: str = ""

    def reserve(self, sectors: int, now_ms: int) -> int:
        """Return the time in ms at which a window of this size may begin."""
        self.reserved_sectors = sectors
        return self.rate.reserve(sectors, now_ms)

    def settle(self, copied_sectors: int) -> None:
        if self.rate.speed_kib:
            self.rate.correct(copied_sectors - self.reserved_sectors)
        self.reserved_sectors = 0


class Copier:
    """The requests to the driver that are in force."""

    def __init__(self, env: Env, array: ArrayId, serial: int) -> None:
        self._env, self._array, self._serial = env, array, serial
        self.window: Range | None = None  # the positions that are being copied
        self.ahead_to = 0  # md may copy past the window up to this sector; 0 forbids that
        self.stops_pending = 0  # number of unanswered `StopSync` effects
        self._started = False

    @property
    def is_idle(self) -> bool:
        return self.window is None and not self.stops_pending

    def start(self, kind: SyncKind, from_sectors: int, repair: RepairPolicy) -> None:
        if not self._started:
            self._started = True
            policy = repair if repair != RepairPolicy() else None
            self._env.emit(StartSync(self._array, self._serial, kind, from_sectors, policy))

    def copy(self, window: Range, ahead_to_sectors: int) -> None:
        self.window, self.ahead_to = window, ahead_to_sectors
        self._env.emit(LimitSync(self._array, self._serial, window[1], ahead_to_sectors))

    def stop(self) -> None:
        if self._started:
            self._started = False
            self.stops_pending += 1
            self._env.emit(StopSync(self._array, self._serial))


@dataclass(slots=True)
class Retries:
    """The setbacks since the sync last made progress."""

    failures: int = 0
    last_error: str = ""
    suspend_timeouts: int = 0

    def forget_failures(self) -> None:
        self.failures, self.last_error = 0, ""


class Findings:
    """The results that the checkpoints and the end of the sync report."""

    def __init__(self, state: ArrayState, sync: ActiveSync) -> None:
        self.span = sync.span
        self.mismatches = mismatches.found_by_running_check(state)
        self.mismatched_sectors = state.mismatched_sectors if sync.kind in SCRUB_KINDS else 0
        self.unreadable: Ranges = ()  # only those within `span`

    def add(self, event: SyncReached) -> None:
        self.mismatched_sectors += event.mismatched_sectors
        self.mismatches = mismatches.merged((*self.mismatches, *event.mismatches))
        self.unreadable = union(self.unreadable, intersection(event.unreadable, self.span))
