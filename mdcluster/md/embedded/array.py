"""One array of the embedded driver: application I/O and the handling of member errors.

The rules follow those of md for arrays with external metadata and external bad block lists:

* A newly started array admits no write before the first `activate`.
* A member that fails an access is never read or written again. It becomes `blocked` and is reported
  once. The array is write-pending until `fail` and `unblock` of the member, and `activate`.
* A bad sector does not fail its member. It is read from a mirror and reported for repair.
* A write completes on the remaining members, but is not acknowledged while the array is
  write-pending, even if it was admitted before the failure. So no node can read the old data from
  the failed member after the acknowledgement.
* The last good member of a mirror set is never dropped or timed out. Its errors return EIO.

Unlike in the kernel, `activate` unblocks nothing while a member is still blocked. An error between
the last status sample and `activate` therefore cannot go unnoticed.
"""

import asyncio
import errno
import itertools
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace

from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.rules.copies.reads import Demotions
from mdcluster.md.embedded.bad_sectors import SectorRepairs
from mdcluster.md.embedded.bitmap import PAGE_BYTES, SlotBitmap
from mdcluster.md.embedded.members import EmbeddedMember, MemberSet, SectorReadError
from mdcluster.md.embedded.writes import WriteTracker
from mdcluster.md.io.buffers import aligned_buffer, as_aligned, pooled_buffer
from mdcluster.md.io.faults import IoPurpose
from mdcluster.md.io.queue import IoGroup, IoRequest
from mdcluster.md.raid import CopyLocation, Geometry, Piece, geometry_of
from mdcluster.md.results import UNREADABLE_SLOT_WARNING, DriverError
from mdcluster.md.salvage import has_poison, salvage
from mdcluster.metadata.bitmap import union
from mdcluster.metadata.bitmap_slot import has_header, strip_header
from mdcluster.metadata.superblock import SECTOR
from mdcluster.scheduling.clock import boottime_ms

_LOG = logging.getLogger(__name__)
_PARALLEL_PIECES_MAX = 32
_TRIM_STEP_SECTORS = 32768  # small, because suspending a range waits for any trim in flight
_TRIM_CHUNKS_PER_BITMAP_WRITE = 16  # A long trim marks this many chunks dirty at once.
_SubmitWrite = Callable[[EmbeddedMember, int, Piece], IoRequest]
"""A function that starts to write one piece to a member, at the given sector of that member."""


@dataclass(frozen=True, slots=True)
class ArraySettings:
    slot_offset_sectors: int
    read_only: bool
    bitmap_clear_s: float
    report_failure: Callable[[DeviceId, str], None]  # called once per failed member
    report_bad_sectors: Callable[[Ranges], None]
    report_refusal: Callable[[DeviceId, str], None]


class EmbeddedArray:
    """An assembled array. Its I/O methods implement `BlockBackend` and raise OSError."""

    def __init__(
        self, state: ArrayState, members: Iterable[EmbeddedMember], settings: ArraySettings
    ) -> None:
        self.name = state.name
        self.geometry: Geometry = geometry_of(state)
        self.visible_sectors = state.block_device_sectors
        self.writes = WriteTracker()
        self.members = MemberSet(
            state.name,
            self.geometry,
            members,
            self.writes,
            report_failure=settings.report_failure,
            on_failure=self._block_writes,
            report_rejected_io=settings.report_refusal,
        )
        self.bad_sectors = SectorRepairs(
            self.members, state.unreadable, settings.report_bad_sectors
        )
        self.reads_pinned = state.resync_sectors is not None or any(
            slot.dirty for slot in state.slots
        )
        self.avoided_members: frozenset[DeviceId] = frozenset()  # members to read as a last resort
        self.passed_over: Demotions = {}  # the same, even for pinned reads
        self.resyncing = False
        self.read_lease_end_ms: int | None = None  # None except on a spectator
        self._has_torn_write = False
        self.slot_offset_sectors = settings.slot_offset_sectors
        self._is_spectator = settings.read_only or settings.slot_offset_sectors < 0
        self.admin_read_only = state.readonly  # set by the administrator
        self.has_bitmap = state.writes_bitmap
        self._read_retries_in_flight = 0
        self._round_robin_counter = itertools.count()
        self.align_bytes = max([state.block_bytes, *(one.io.align_bytes for one in self.members)])
        self.bitmap = SlotBitmap(
            self.geometry.array_sectors,
            state.bitmap_chunk_sectors,
            state.slot_pages * PAGE_BYTES,
            self._write_slot,
            self._flush_before_clear,
            settings.bitmap_clear_s,
        )

    # --- block device interface ------------------------------------------------------------

    @property
    def size_bytes(self) -> int:
        return self.geometry.array_sectors_of(self.visible_sectors) * SECTOR

    @property
    def read_only(self) -> bool:
        return self._is_spectator or self.admin_read_only

    @property
    def is_spectator(self) -> bool:
        return self._is_spectator

    async def read(self, offset_bytes: int, length_bytes: int) -> memoryview:
        """Read a range whose offset and length are multiples of `align_bytes`."""
        lo, hi = self._to_sector_range(offset_bytes, length_bytes)
        self.writes.refuse_if_closed()
        pieces = list(self.geometry.pieces(lo, hi))
        if len(pieces) == 1:
            return await self._read_piece(pieces[0])
        result = pooled_buffer(length_bytes)

        async def read_into(piece: Piece) -> None:
            at = (piece.lo_sectors - lo) * SECTOR
            data = await self._read_piece(piece)
            result[at : at + len(data)] = data

        for batch in _batches(pieces):
            await asyncio.gather(*map(read_into, batch))
        return result

    async def write(
        self,
        offset_bytes: int,
        data: memoryview | bytes,
        *,
        fua: bool = False,
        wanted: Callable[[], bool] = lambda: True,
    ) -> None:
        """Write whole blocks, and return once the application may be told of success."""
        lo, hi = self._to_sector_range(offset_bytes, len(data))
        buffer = as_aligned(data)

        def submit(member: EmbeddedMember, at: int, piece: Piece) -> IoRequest:
            first, end = piece.lo_sectors - lo, piece.hi_sectors - lo
            part = buffer[first * SECTOR : end * SECTOR]
            return member.io.start_write(at, part, durable=fua)

        await self._write(lo, hi, hi, submit, wanted)

    async def flush(self) -> None:
        self.writes.refuse_if_closed()
        if not self._is_spectator:
            await self._flush_members()
            await self.writes.wait_until_unblocked()

    async def trim(self, offset_bytes: int, length_bytes: int) -> None:
        """Punch a hole in every copy, unless some member does not support hole punching."""
        await self.discard(offset_bytes, length_bytes, lambda: True)

    async def discard(
        self, offset_bytes: int, length_bytes: int, wanted: Callable[[], bool]
    ) -> None:
        """Trim the range in parts, stopping once `wanted()` says that the client is gone."""
        lo, end = self._to_sector_range(offset_bytes, length_bytes)

        def submit(member: EmbeddedMember, at: int, piece: Piece) -> IoRequest:
            return member.io.start_punch(at, piece.length_sectors)

        while lo < end and all(m.io.can_punch_holes for m in self.members if not m.failed):
            hi = min(end, _next_multiple(lo, _TRIM_STEP_SECTORS))
            dirty_hi = min(
                end,
                _next_multiple(hi - 1, _TRIM_CHUNKS_PER_BITMAP_WRITE * self.bitmap.chunk_sectors),
            )
            await self._write(lo, hi, dirty_hi, submit, wanted)
            lo = hi

    def _to_sector_range(self, offset_bytes: int, length_bytes: int) -> tuple[int, int]:
        if offset_bytes % self.align_bytes or length_bytes % self.align_bytes or length_bytes <= 0:
            raise OSError(errno.EINVAL, f"I/O must be aligned to {self.align_bytes} bytes")
        if offset_bytes < 0 or offset_bytes + length_bytes > self.size_bytes:
            raise OSError(errno.EINVAL, "beyond the end of the array")
        return offset_bytes // SECTOR, (offset_bytes + length_bytes) // SECTOR

    # --- write path ------------------------------------------------------------------------

    async def _write(
        self, lo: int, hi: int, dirty_hi: int, submit: _SubmitWrite, wanted: Callable[[], bool]
    ) -> None:
        """Wait until [lo, hi) is writable, mark [lo, dirty_hi) dirty, then write every copy."""
        if self.read_only:
            raise OSError(errno.EROFS, "the array is read-only on this node")
        write = await self.writes.admit(lo, hi)
        chunks, everywhere = None, False
        try:
            if dirty_hi * SECTOR > self.size_bytes:  # The array shrank while we waited.
                raise OSError(errno.EINVAL, "beyond the end of the array")
            if not wanted():  # A disconnected client's write could overwrite newer data.
                raise OSError(errno.ECONNABORTED, "the client of this write has disconnected")
            if self.has_bitmap:
                chunks = await self.bitmap.begin_write(lo, dirty_hi)
            pieces = list(self.geometry.pieces(lo, hi))
            if len(pieces) == 1:
                everywhere = await self._write_piece(pieces[0], submit)
            else:
                everywhere = await self._write_pieces(pieces, submit)
            await self.writes.wait_until_unblocked(write)
            if self.bad_sectors.unreadable:
                self.bad_sectors.note_write(lo, hi)
        except asyncio.CancelledError:
            self._has_torn_write = True
            raise
        finally:
            self.writes.finish(write)
            if chunks:
                self.bitmap.end_write(chunks, everywhere=everywhere)

    async def _write_pieces(self, pieces: list[Piece], submit: _SubmitWrite) -> bool:
        everywhere = True
        for batch in _batches(pieces):
            results = await asyncio.gather(
                *(self._write_piece(piece, submit) for piece in batch), return_exceptions=True
            )
            everywhere &= all(_raise_first_error(results))
        return everywhere

    async def _write_piece(self, piece: Piece, submit: _SubmitWrite) -> bool:
        """Write a range to all its mirrors, and return whether every role received the write.

        Raise OSError if no in-sync member took the write. Also raise if the write failed on a
        member that must stay in use as a last copy, since other nodes would read old data there.
        """
        members = [
            (m, copy) for copy in piece.copies for m in self.members.members_in_role(copy.role)
        ]
        requests = [submit(m, m.sector_of(copy), piece) for m, copy in members]
        if requests and await IoGroup(requests).succeeded:
            for member, _ in members:
                if member.readable:
                    return len({copy.role for _, copy in members}) == len(piece.copies)
        done = await asyncio.gather(
            *(
                self._write_succeeded(m, request, f"data write of sector {m.sector_of(copy)}")
                for (m, copy), request in zip(members, requests, strict=True)
            )
        )
        took = [m for (m, _), ok in zip(members, done, strict=True) if ok]
        if not any(member.readable for member in took):
            for member in took:  # These recovering members now differ from the in-sync copy.
                self.members.note_error(
                    member, "accepted a write that failed on the last good member"
                )
            raise OSError(errno.EIO, f"array {self.name}: the write failed on every good member")
        for (member, _), ok in zip(members, done, strict=True):
            if not ok and member.readable:
                # The copies now differ, until the resync after this node next stops the array.
                self._has_torn_write = True
                text = f"the write failed on {member.io.path}, which cannot be set faulty"
                raise OSError(errno.EIO, f"array {self.name}: {text}")
        return all(done) and {copy.role for _, copy in members} == {c.role for c in piece.copies}

    async def _write_succeeded(self, member: EmbeddedMember, write: IoRequest, what: str) -> bool:
        try:
            await self.members.await_io_or_fail_member(member, write.future, what)
        except OSError:
            return False
        return True

    async def _flush_members(self) -> bool:
        """Flush, and return whether any role missed it. Raise OSError if a whole mirror set did."""

        async def flush(member: EmbeddedMember) -> bool:
            if member.failed:
                return False
            try:
                await self.members.await_io_or_fail_member(member, member.io.flush(), "flush")
            except OSError:
                return False
            return True

        members = [
            m
            for role in range(self.geometry.raid_disks)
            for m in self.members.members_in_role(role)
        ]
        done = await asyncio.gather(*map(flush, members))
        self._require_good_copy("flush", members, done)
        return self.members.has_vacant_role or not all(done)

    def _require_good_copy(self, what: str, tried: list[EmbeddedMember], done: list[bool]) -> None:
        good = {m.role for m, ok in zip(tried, done, strict=True) if ok and m.readable}
        if any(group.isdisjoint(good) for group in self.geometry.mirror_sets):
            raise OSError(errno.EIO, f"array {self.name}: the {what} failed on every good member")

    # --- read path -------------------------------------------------------------------------

    async def _read_piece(self, piece: Piece) -> memoryview:
        tried: set[DeviceId] = set()
        damaged = 0  # the number of copies with bad sectors or poison
        self._check_read_lease()
        while (found := self.choose_read_source(piece, tried)) is not None:
            member, copy = found
            if damaged and self._demotion(member.entry.device) > min(map(self._demotion, tried)):
                damaged += 1  # A distrusted copy may supply only the sectors that the others lack.
                break
            # Allocate outside the `try`, so that lack of memory is not taken for a member error.
            buffer = pooled_buffer(piece.length_sectors * SECTOR)
            if tried:
                self._read_retries_in_flight += 1
            listed = self.bad_sectors.unreadable
            listed = listed if listed and self.bad_sectors.may_have_poison(piece) else ()
            try:
                await self.members.read(member, member.sector_of(copy), buffer)
            except SectorReadError:
                damaged += 1
                self.bad_sectors.note_read_error(piece)
            except OSError:
                pass  # `MemberSet.read` has reported the error. Try the next copy.
            else:
                self._check_read_lease()  # The daemon may have been frozen during the read.
                if not (listed and has_poison(piece.lo_sectors, buffer, listed)):
                    return buffer
                damaged += 1
            finally:
                if tried:
                    self._read_retries_in_flight -= 1
                tried.add(member.entry.device)
        if damaged > 1:  # The copies may be damaged in different sectors, so try to merge them.
            unit = self.align_bytes // SECTOR
            listed = self.bad_sectors.unreadable
            read = await self.bad_sectors.read_copies(piece, unit, IoPurpose.DATA)
            read.sort(key=lambda one: self._demotion(one[0].entry.device))
            copies = [data for *_, data in read]
            whole = salvage(piece.lo_sectors, copies, SyncKind.CHECK, unit, listed)
            self._check_read_lease()
            if copies and not whole.unreadable:
                return memoryview(whole.data)
        raise OSError(errno.EIO, f"array {self.name}: no good member to read from")

    def _demotion(self, device: DeviceId) -> int:
        return self.passed_over.get(device, 0)

    def _check_read_lease(self) -> None:
        if self.read_lease_end_ms is not None and boottime_ms() >= self.read_lease_end_ms:
            raise OSError(errno.EIO, f"array {self.name}: this spectator's read lease has expired")

    def choose_read_source(
        self, piece: Piece, tried: set[DeviceId] | None = None, *, first: bool = False
    ) -> tuple[EmbeddedMember, CopyLocation] | None:
        """Pick a mirror to read. Pinned reads get the best in-sync member, `first` the first."""
        good = [
            (m, copy)
            for copy in piece.copies
            for m in self.members.members_in_role(copy.role)
            if m.readable and m.entry.device not in (tried or ())
        ]
        if not good:
            return None
        if self.passed_over and not first:
            best = min(self._demotion(member.entry.device) for member, _ in good)
            good = [one for one in good if self._demotion(one[0].entry.device) == best]
        # Mirrors can differ during a write or after a partial one, so always read the same mirror.
        unequal = self._has_torn_write or self.writes.overlaps_in_flight(
            piece.lo_sectors, piece.hi_sectors
        )
        if first or unequal or self.reads_pinned or self.resyncing:
            return good[0]
        good = [one for one in good if one[0].entry.device not in self.avoided_members] or good
        return good[next(self._round_robin_counter) % len(good)]

    # --- member changes and reshaping --------------------------------------------------------

    @property
    def all_writes_complete(self) -> bool:
        """Whether every finished write reached every member that is not faulty."""
        return not self._has_torn_write and not self.members.failure_pending

    @property
    def thread_idle(self) -> bool:
        """Whether no failed read is being retried. The kernel's md retries them in its thread."""
        return not self._read_retries_in_flight

    async def attach(self, member: EmbeddedMember) -> None:
        """Attach a member. If it has a role, it gets this node's bitmap and all later writes."""
        entry = member.entry
        if entry.device in self.members:
            raise DriverError(f"array {self.name}: {member.io.path} is already a member")
        others = [m for m in self.members if m.role == entry.role >= 0 and not m.faulty]
        if others and not (entry.replacement and [m.in_sync for m in others] == [True]):
            raise DriverError(
                f"array {self.name}: {others[0].io.path} already has role {entry.role}"
            )
        self.check_member(member)
        self.members.attach(member)
        if entry.role < 0 or self._is_spectator:
            return
        try:
            await self.copy_bitmap_to(member)
            await self.writes.drain()
            # A write from when the disk was last attached may have timed out during the drain.
            member.io.check_no_timed_out_writes()
        except OSError as error:
            self.members.detach(member)
            raise DriverError(
                f"array {self.name}: the bitmap cannot be written: {error}"
            ) from error
        except DriverError:
            self.members.detach(member)
            raise

    async def set_raid_disks(self, raid_disks: int) -> None:
        """Change the number of roles after draining writes, so that no write sees both layouts."""
        if self.geometry.level != 1 or raid_disks < 1:
            raise DriverError(f"array {self.name}: cannot change to {raid_disks} raid devices")
        shape = replace(self.geometry, raid_disks=raid_disks)
        async with self.writes.lock_range(0, self.geometry.array_sectors):
            self.members.compact_roles(shape)
            self.geometry = shape

    async def set_size(self, size_sectors: int, visible_sectors: int) -> None:
        """Resize the array. A shrink refuses new I/O beyond the end and drains the writes there."""
        shape = replace(self.geometry, size_sectors=size_sectors)
        for member in (m for m in self.members if not m.failed):
            with suppress(OSError):  # On error, the size read earlier is checked instead.
                await member.io.update_size()
            self._check_size(member, shape)
        if not self.bitmap.can_cover(shape.array_sectors):
            raise DriverError(
                f"array {self.name}: its bitmap slot does not cover {size_sectors} sectors"
            )
        self.visible_sectors = min(self.visible_sectors, visible_sectors)
        end = self.geometry.array_sectors_of(self.visible_sectors)
        async with self.writes.lock_range(end, self.geometry.array_sectors):
            self.bitmap.resize(shape.array_sectors)
            self.geometry = self.members.geometry = shape
        self.visible_sectors = visible_sectors

    def _check_size(self, member: EmbeddedMember, shape: Geometry) -> None:
        entry, io = member.entry, member.io
        need = (entry.data_offset_sectors + shape.size_sectors) * SECTOR
        if entry.data_offset_sectors < 0 or io.size_bytes < need:
            raise DriverError(
                f"array {self.name}: {io.path} has {io.size_bytes} bytes, the array needs {need}"
            )

    def check_member(self, member: EmbeddedMember) -> None:
        entry, io = member.entry, member.io
        self._check_size(member, self.geometry)
        if io.align_bytes > self.align_bytes:
            raise DriverError(
                f"array {self.name}: {io.path} has a block size of {io.align_bytes} bytes, the "
                f"running array of {self.align_bytes}; stop the array and assemble it again"
            )
        offsets = [entry.data_offset_sectors, max(self.slot_offset_sectors, 0)]
        if any(offset * SECTOR % self.align_bytes for offset in offsets):
            raise DriverError(
                f"array {self.name}: {io.path}: data and bitmap must start at a multiple of"
                f" {self.align_bytes} bytes"
            )
        if not -1 <= entry.role < self.geometry.raid_disks:
            raise DriverError(f"array {self.name}: {io.path} has role {entry.role}")
        slot_end = self.slot_offset_sectors + self.bitmap.size_bytes // SECTOR
        if self.slot_offset_sectors >= 0 and slot_end > entry.data_offset_sectors:
            raise DriverError(
                f"array {self.name}: the bitmap slot ends at sector {slot_end} of {io.path}, "
                f"beyond the data offset ({entry.data_offset_sectors})"
            )

    def _block_writes(self) -> None:
        if not self._is_spectator:
            self.writes.failure_pending = True
            self.bitmap.mark_all_dirty_chunks_for_sync()

    # --- bitmap slot I/O --------------------------------------------------------------------

    async def set_bitmap(self, slot_offset_sectors: int, chunk_sectors: int = 0) -> None:
        end = self.geometry.array_sectors
        async with self.writes.lock_range(0, end):
            if slot_offset_sectors >= 0:
                self.slot_offset_sectors = slot_offset_sectors
                try:
                    await self._flush_members()
                    if chunk_sectors not in (0, self.bitmap.chunk_sectors):
                        self.bitmap = await self.bitmap.with_chunk_size(chunk_sectors)
                    await self.bitmap.rewrite()
                    if not self.all_writes_complete:  # A member missed writes at unknown places.
                        await self.bitmap.mark_for_sync(0, end)
                except OSError as error:
                    raise DriverError(f"array {self.name}: cannot add a bitmap: {error}") from error
            self.has_bitmap = slot_offset_sectors >= 0

    async def _write_slot(self, offset_bytes: int, content: bytes) -> None:
        data = as_aligned(content)
        at = self.slot_offset_sectors + offset_bytes // SECTOR
        what = f"bitmap write of sector {at}"
        members = [m for m in self.members if m.role >= 0 and not m.failed]
        writes = ((m, m.io.start_write(at, data, IoPurpose.BITMAP, durable=True)) for m in members)
        done = await asyncio.gather(*(self._write_succeeded(m, one, what) for m, one in writes))
        self._require_good_copy("bitmap write", members, done)

    async def copy_bitmap_to(self, member: EmbeddedMember) -> bool:
        """Write this node's bitmap to one member only, since a last copy may refuse writes."""
        at = self.slot_offset_sectors
        async with self.bitmap.frozen() as bits:
            write = member.io.start_write(at, as_aligned(bits), IoPurpose.BITMAP, durable=True)
            return await self._write_succeeded(member, write, f"bitmap write of sector {at}")

    async def load_bits(self) -> None:
        """Load this node's bitmap slot from the members, and pin reads if any chunk is dirty."""
        found = await self._read_slot_copies(self.slot_offset_sectors)
        self.bitmap.load(union(map(strip_header, found)))
        # Rewrite the slot to remove a header left by the kernel driver, or to make its copies
        # equal. They differ if a member was attached while this node was not running the array.
        if any(map(has_header, found)) or len(set(found)) > 1:
            await self.bitmap.rewrite()
        self.reads_pinned = self.reads_pinned or self.bitmap.needs_sync()

    async def read_slot(self, offset_sectors: int) -> bytes:
        """Return a bitmap slot ORed over all members. Raise DriverError if none is readable."""
        return union(map(strip_header, await self._read_slot_copies(offset_sectors)))

    async def _read_slot_copies(self, offset_sectors: int) -> list[bytes]:
        """Read a bitmap slot from each active member. An unreadable last copy reads as all ones."""
        found = []
        for member in self.members:
            if member.role < 0 or member.failed:
                continue
            buffer = aligned_buffer(self.bitmap.size_bytes)
            reading = member.io.read(offset_sectors, buffer, IoPurpose.BITMAP)
            try:
                data = await self.members.await_io_or_fail_member(
                    member, reading, "read of the bitmap"
                )
            except OSError:
                if not member.failed:
                    _LOG.warning(UNREADABLE_SLOT_WARNING, self.name, member.io.path, offset_sectors)
                    found.append(b"\xff" * len(buffer))
                continue
            found.append(bytes(data))
        if not found:
            raise DriverError(f"array {self.name}: no member's bitmap can be read")
        return found

    async def _flush_before_clear(self) -> bool:
        """Flush the members, and return whether they are equal, so that bits may be cleared."""
        if self._is_spectator or self.members.degraded or self.members.failure_pending:
            return False
        try:
            missed = await self._flush_members()
        except OSError:
            return False
        return not missed and not self.members.degraded and not self.members.failure_pending


def _next_multiple(number: int, step: int) -> int:
    return (number // step + 1) * step


def _raise_first_error(results: Iterable[bool | BaseException]) -> list[bool]:
    good = []
    for result in results:
        if isinstance(result, BaseException):
            raise result
        good.append(result)
    return good


def _batches(pieces: Iterable[Piece]) -> Iterable[list[Piece]]:
    source = iter(pieces)
    while batch := list(itertools.islice(source, _PARALLEL_PIECES_MAX)):
        yield batch
