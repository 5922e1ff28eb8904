"""The copy loop for a resync, recovery, check or repair in the embedded driver.

The loop copies batches of up to 1 MiB, two at a time, so that reads and writes overlap. Each batch
is locked against local writes, read from the best in-sync member and written to its mirrors. Other
nodes have suspended their writes, so the source cannot change during the copy. The I/O thread
checks the write gate right before each write. An unresolved member failure stops all copying.

Between each read and its write, the source's metadata is checked for writes from outside the
cluster. Tools like mkfs overwrite the metadata first, so data read before a passed check is good.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from mdcluster.core.events import BlankSpace
from mdcluster.core.model.array import SCRUB_KINDS, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Ranges, difference, union
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.md.embedded.array import EmbeddedArray
from mdcluster.md.embedded.members import EmbeddedMember, SectorReadError
from mdcluster.md.io.buffers import aligned_buffer, as_aligned, pooled_buffer
from mdcluster.md.io.faults import IoPurpose
from mdcluster.md.io.member import MemberIo
from mdcluster.md.raid import CopyLocation, Piece, differing_sectors
from mdcluster.md.results import DriverError, SyncStep
from mdcluster.md.scrub import ScrubRun
from mdcluster.md.sector_sync import SectorSync
from mdcluster.md.thin.blank import BlankFinder
from mdcluster.md.thin.survey import MapSurvey
from mdcluster.md.thin.zeroes import has_gaps, parts_to_write
from mdcluster.metadata.superblock import SECTOR
from mdcluster.write_gate import GateCheck

BATCH_SECTORS: Final = 2048
PARALLEL_BATCHES: Final = 2
BITMAP_SYNC_KINDS: Final = (SyncKind.RESYNC, SyncKind.BITMAP)


class SyncCopier:
    """A running sync operation. Its positions count sectors of one member, not of the array."""

    def __init__(
        self,
        array: EmbeddedArray,
        kind: SyncKind,
        position_sectors: int,
        gate_check: GateCheck,
        find_foreign_write: Callable[[Collection[DeviceId]], Awaitable[str | None]] | None,
        scrub: ScrubRun,
    ) -> None:
        self.scrub = scrub
        self._find_foreign_write = find_foreign_write
        self._sources: set[DeviceId] = set()
        self._source_check_lock = asyncio.Lock()
        self._source_checks_started = self._last_passed_source_check = 0
        self.kind = kind
        self.position_sectors = position_sectors
        self._array = array
        self._gate_check = gate_check
        self._stopping = False
        self._window_failed = False
        self._copy_task: asyncio.Task[SyncStep] | None = None
        self._written_members: set[MemberIo] = set()
        self._copied_sectors = 0
        self._mismatched_sectors = 0
        self._unreadable_ranges: Ranges = ()
        self._blank_finder = BlankFinder(array.name, array.geometry, self.scrub.maps)
        self._surveys: dict[EmbeddedMember, MapSurvey] = {}
        array.resyncing = kind in BITMAP_SYNC_KINDS

    async def copy_up_to(self, hi_sectors: int) -> SyncStep:
        """Copy up to `hi_sectors`. Raise on an error, a stop request or a closed write gate."""
        if self._copy_task is not None and not self._copy_task.done():
            raise DriverError(f"array {self._array.name}: the sync is already running")
        hi_sectors = min(hi_sectors, self._array.geometry.size_sectors)
        self._copy_task = asyncio.create_task(self._copy_to(hi_sectors))
        return await asyncio.shield(self._copy_task)

    def interrupt(self) -> None:
        """Make current and later `copy_up_to` calls raise. The caller must still call `stop`."""
        self._stopping = True

    async def stop(self) -> None:
        """Stop copying, and wait for all writes of the sync, including timed-out writes."""
        self._stopping = True
        if self._copy_task is not None:
            await asyncio.gather(self._copy_task, return_exceptions=True)
        for io in self._written_members:
            await io.wait_for_resync_writes()
        self._array.resyncing = False

    def next_dirty(self, from_sectors: int) -> int:
        """Return the next per-device sector to copy, or the component size if there is none."""
        geometry = self._array.geometry
        if not self.uses_bitmap:
            return min(from_sectors, geometry.size_sectors)
        return next_dirty(self._array, from_sectors)

    @property
    def uses_bitmap(self) -> bool:
        if self.kind is SyncKind.RECOVER:
            targets = self._array.members.recovering
            return bool(targets) and all(m.entry.bitmap_covered for m in targets)
        return self.kind in BITMAP_SYNC_KINDS and self._array.has_bitmap

    @property
    def _writes_poison(self) -> bool:
        return self.kind not in SCRUB_KINDS and bool(self._array.members.recovering)

    async def _copy_to(self, hi_sectors: int) -> SyncStep:
        lo, hi = self._array.geometry.range_to_copy(self.position_sectors, hi_sectors)
        plan = list(self._extents_to_copy(lo, hi))
        self._refuse_if_failure_pending()
        plan, blank = await self._skip_blank_space(plan, hi_sectors)
        skipped = blank.skipped_sectors if blank else 0
        planned = skipped + sum(_batch_sectors(stretch) for stretch in self._batches(plan))
        self._window_failed, self._copied_sectors, self._mismatched_sectors = False, skipped, 0
        self._unreadable_ranges, self._sources = (), set()
        self.scrub.take_mismatches()  # A failed window may have left some.
        # Read the unreadable ranges first: ranges added during the copy may not get their poison.
        listed = self._array.bad_sectors.unreadable
        self._refuse_if_failure_pending()
        batches = self._batches(plan)
        await _gather_all(self._copy_batches(batches) for _ in range(PARALLEL_BATCHES))
        self._refuse_if_stopped()
        if self._writes_poison and difference(self._unreadable_ranges, listed):
            at = self.position_sectors
            return SyncStep(at, planned, 0, at, unreadable=self._unreadable_ranges)
        if self.kind is not SyncKind.CHECK:
            await self._flush()
            reaches_all = self.kind not in SCRUB_KINDS or not self._array.members.recovering
            if (
                reaches_all
                and self._array.all_writes_complete
                and not self._array.members.has_vacant_role
            ):
                self._array.bitmap.mark_synced(lo, hi)
                with suppress(OSError):  # The error is already reported. Dirty bits are harmless.
                    await self._array.bitmap.clear_idle()
        self.position_sectors = max(self.position_sectors, hi_sectors)
        position = self.position_sectors
        dirty = self.next_dirty(position)
        return SyncStep(
            position,
            planned,
            self._copied_sectors,
            dirty,
            self._mismatched_sectors,
            self._unreadable_ranges,
            self.scrub.take_mismatches(),
            blank,
        )

    async def _skip_blank_space(
        self, extents: list[tuple[int, int]], hi_sectors: int
    ) -> tuple[list[tuple[int, int]], BlankSpace | None]:
        """Later local writes need no lock: they reach all members, so the copies stay equal."""
        if self.kind in SCRUB_KINDS or not extents:
            return extents, None
        await self._array.writes.drain(extents[0][0], extents[-1][1])
        members = [m for m in self._array.members if m.role >= 0 and not m.failed]
        query = self._blank_finder.query(extents, hi_sectors)
        surveys = await asyncio.gather(
            *(m.io.survey(m.entry.data_offset_sectors, query) for m in members)
        )
        self._surveys = dict(zip(members, surveys, strict=True))
        needed, blank = self._blank_finder.narrow(extents, hi_sectors, surveys)
        if blank.skipped_sectors:  # Another program may have erased the source.
            self._gate_check()
            self._sources = {member.entry.device for member in members if member.in_sync}
            await self._check_sources()
        return list(needed), blank if any(one.unit_bytes for one in surveys) else None

    def _extents_to_copy(self, lo: int, hi: int) -> Iterator[tuple[int, int]]:
        if self.uses_bitmap:
            yield from self._array.bitmap.extents_to_sync(lo, hi)
        elif lo < hi:
            yield lo, hi

    def _batches(self, extents: list[tuple[int, int]]) -> Iterator[list[Piece]]:
        for lo, hi in extents:
            for at in range(lo, hi, BATCH_SECTORS):
                pieces = self._array.geometry.pieces(at, min(at + BATCH_SECTORS, hi))
                # A repair also reads ranges that have no mirror left, to find their bad sectors.
                every = self.kind is SyncKind.REPAIR
                if batch := [piece for piece in pieces if every or self._targets(piece)]:
                    yield batch

    async def _copy_batches(self, batches: Iterator[list[Piece]]) -> None:
        """Copy batches until none is left. Stop at an error, as a late read may hit the buffer."""
        buffer = aligned_buffer(BATCH_SECTORS * SECTOR)
        for batch in batches:
            if self._stopping or self._window_failed:
                return
            lo, hi = batch[0].lo_sectors, batch[-1].hi_sectors
            try:
                async with self._array.writes.lock_range(lo, hi):
                    self._refuse_if_failure_pending()
                    await _gather_all(
                        self._sync_piece(piece, buffer[(piece.lo_sectors - lo) * SECTOR :])
                        for piece in batch
                    )
            except BaseException:
                self._window_failed = True
                raise
            self._copied_sectors += _batch_sectors(batch)

    async def _sync_piece(self, piece: Piece, buffer: memoryview) -> None:
        span = piece.lo_sectors, piece.hi_sectors
        if not self._array.bad_sectors.may_have_poison(piece):
            with suppress(SectorReadError):
                if self.kind in SCRUB_KINDS:
                    if await self._copies_are_equal(piece):
                        return
                elif permit := self.scrub.rules(self.kind).permit_copy(span):
                    await self._copy(piece, buffer, permit)
                    return
        await self._sync_by_sector(piece)

    async def _sync_by_sector(self, piece: Piece) -> None:
        """Sync a range with bad sectors or differences, choosing the source of each sector."""
        array, lo = self._array, piece.lo_sectors
        unit = array.align_bytes // SECTOR
        self._source(piece)  # raises DriverError if no member is in sync
        span, bad_sectors = (lo, piece.hi_sectors), array.bad_sectors
        sync = SectorSync(self.scrub, self.kind, span, unit, bad_sectors.unreadable)
        targets: list[tuple[EmbeddedMember, int, bytes | None]] = []
        try:
            sources = await bad_sectors.read_copies(piece, unit, IoPurpose.COPY)
            for copy in piece.copies:
                for member in (
                    m for m in array.members.members_in_role(copy.role) if not m.in_sync
                ):
                    at = member.sector_of(copy)
                    read = partial(bad_sectors.read_copy, member, at, span, unit, IoPurpose.COPY)
                    targets.append((member, at, await read() if sync.needs_target_data else None))
        except OSError as error:
            raise DriverError(f"array {array.name}: read near sector {lo}: {error}") from error
        self._sources.update(member.entry.device for member, *_ in sources)
        self._refuse_if_failure_pending()
        plan = await asyncio.to_thread(
            sync.plan,
            [(member.entry, data) for member, _, data in sources],
            [(member.entry, data) for member, _, data in targets],
        )
        self._mismatched_sectors += plan.mismatched_sectors
        self._unreadable_ranges = union(self._unreadable_ranges, plan.unreadable)
        if plan.writes:
            await self._check_sources()
        for index, offset_sectors, data, permit in plan.writes:
            member, at, _ = (*sources, *targets)[index]
            await self._write(member, at + offset_sectors, as_aligned(data), permit)

    async def _copy(self, piece: Piece, buffer: memoryview, permit: Permit) -> None:
        source, at = self._source(piece)
        data = await self._read(source, at, piece, buffer)
        await self._check_sources()
        targets = self._targets(piece)
        await _gather_all(self._update(member, at, data, permit) for member, at in targets)

    async def _update(
        self, member: EmbeddedMember, at: int, data: memoryview, permit: Permit
    ) -> None:
        """Write `data`, except for the zeroes that a thin member already has."""
        parts, unit_bytes = [slice(0, len(data))], self._surveys.get(member, MapSurvey()).unit_bytes
        if has_gaps(unit_bytes, data):
            with suppress(OSError):  # The write repairs a bad sector, or fails the member.
                old = await member.io.read(at, pooled_buffer(len(data)), IoPurpose.COPY)
                parts = parts_to_write(unit_bytes, data, old)
        for part in parts:
            await self._write(member, at + part.start // SECTOR, data[part], permit)

    async def _copies_are_equal(self, piece: Piece) -> bool:
        data = await self._read(*self._source(piece), piece)
        others = [await self._read(m, at, piece) for m, at in self._targets(piece)]
        return not any(differing_sectors(data, other) for other in others)

    async def _check_sources(self) -> None:
        """Raise DriverError unless all sources are intact. Concurrent calls share a check."""
        needed = self._source_checks_started + 1
        async with self._source_check_lock:
            if self._find_foreign_write is not None and self._last_passed_source_check < needed:
                self._source_checks_started += 1
                if why := await self._find_foreign_write(self._sources):
                    raise DriverError(f"array {self._array.name}: {why}")
                self._last_passed_source_check = self._source_checks_started

    def _best_copy(self, piece: Piece) -> tuple[EmbeddedMember, CopyLocation] | None:
        in_role, rank = self._array.members.members_in_role, self.scrub.rules(self.kind).rank
        good = [(m, copy) for copy in piece.copies for m in in_role(copy.role) if m.readable]
        return min(good, key=lambda one: rank(one[0].entry), default=None)

    def _source(self, piece: Piece) -> tuple[EmbeddedMember, int]:
        found = self._best_copy(piece)
        if found is None:
            raise DriverError(
                f"array {self._array.name}: no member in sync to copy sector"
                f" {piece.lo_sectors} from"
            )
        self._sources.add(found[0].entry.device)
        return found[0], found[0].sector_of(found[1])

    def _targets(self, piece: Piece) -> list[tuple[EmbeddedMember, int]]:
        """Return (member, member sector) for each copy to write, or to compare with the source."""
        source = self._best_copy(piece)
        targets = []
        for copy in piece.copies:
            for member in self._array.members.members_in_role(copy.role):
                if source and member is source[0]:
                    continue
                if self.kind is SyncKind.RECOVER and member.in_sync:
                    continue
                if self.kind in SCRUB_KINDS and not member.in_sync:
                    continue
                targets.append((member, member.sector_of(copy)))
        return targets

    async def _read(
        self, member: EmbeddedMember, at: int, piece: Piece, into: memoryview | None = None
    ) -> memoryview:
        length_bytes = piece.length_sectors * SECTOR
        buffer = aligned_buffer(length_bytes) if into is None else into[:length_bytes]
        try:
            await self._array.members.read(member, at, buffer, IoPurpose.COPY)
        except SectorReadError:
            raise
        except OSError as error:
            raise self._fail_member(member, f"read of sector {at}", error) from error
        return buffer

    async def _write(self, member: EmbeddedMember, at: int, data: memoryview, _: Permit) -> None:
        self._written_members.add(member.io)
        try:
            await member.io.write(at, data, IoPurpose.COPY, check=self._gate_check)
        except OSError as error:
            raise self._fail_member(member, f"write of sector {at}", error) from error

    async def _flush(self) -> None:
        targets = [m for m in self._array.members if m.role >= 0 and not m.failed]

        async def flush(member: EmbeddedMember) -> None:
            try:
                await member.io.flush(IoPurpose.COPY)
            except OSError as error:
                raise self._fail_member(member, "flush", error) from error

        await _gather_all(flush(member) for member in targets)
        self._refuse_if_failure_pending()
        self._refuse_if_stopped()  # Adding a member stops the sync, as that member lacks this data.

    def _fail_member(self, member: EmbeddedMember, what: str, error: OSError) -> DriverError:
        why = f"{what}: {error.strerror or error}"
        self._array.members.note_error(member, why)
        return DriverError(f"array {self._array.name}: {member.io.path}: {why}")

    def _refuse_if_stopped(self) -> None:
        if self._stopping:
            raise DriverError(f"array {self._array.name}: the {self.kind} was stopped")

    def _refuse_if_failure_pending(self) -> None:
        if self._array.members.failure_pending:
            raise DriverError(
                f"array {self._array.name}: failure pending: copying resumes once every node has "
                "set the failed member faulty"
            )


def next_dirty(array: EmbeddedArray, from_sectors: int) -> int:
    """Return the next per-device sector that is dirty in the bitmap, or else the component size."""
    geometry = array.geometry
    lo, hi = geometry.range_to_copy(from_sectors, geometry.size_sectors)
    found = next(array.bitmap.extents_to_sync(lo, hi), None)
    if found is None:
        return geometry.size_sectors
    return max(from_sectors, geometry.sync_position(found[0]))


async def _gather_all(calls: Iterable[Coroutine[None, None, None]]) -> None:
    """Wait for all calls before raising the first error, so that no I/O is left running."""
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


def _batch_sectors(batch: list[Piece]) -> int:
    return sum(piece.length_sectors for piece in batch)
