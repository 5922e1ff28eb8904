"""One array of the embedded driver: its members, application I/O, and what follows an error.

Rules, as md has them for arrays with external metadata and external bad block lists:

* an array that was started admits no write before the first `activate`;
* a member that failed an access is never read or written again; it is `blocked` and reported
  once; the array is write-pending until it was failed, unblocked and the array activated;
* a bad sector is no failure of its member: it is read from a mirror, and reported for a repair;
* a write is done on the members that are left and then held until the array is no longer
  write-pending, also one that was admitted before the failure;
* the last good member of a group of roles that share data never goes: its errors are EIO, and
  no deadline ends the waiting for it.

`activate` is a little stricter than the kernel's bit: while a member is still blocked it
releases nothing, so an error between the last look and `activate` cannot slip through.
"""

import asyncio
import errno
import itertools
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace

from mdcluster.core.model import ArrayState, DeviceId, SyncKind
from mdcluster.core.ranges import Ranges
from mdcluster.gate import boottime_ms
from mdcluster.md.buffers import pooled_buffer
from mdcluster.md.driver import UNREADABLE_SLOT, DriverError
from mdcluster.md.embedded.bad_sectors import BadSectors
from mdcluster.md.embedded.bitmap import PAGE_BYTES, SlotBitmap
from mdcluster.md.embedded.members import Attached, BadSectorError, MemberSet
from mdcluster.md.embedded.writes import Writes
from mdcluster.md.faults import Purpose
from mdcluster.md.io_queue import IoGroup, IoRequest
from mdcluster.md.member_io import SECTOR_BYTES, aligned, aligned_buffer
from mdcluster.md.raid import Copy, Geometry, Piece, geometry_of
from mdcluster.md.salvage import has_poison, salvage
from mdcluster.metadata.bitmap import union
from mdcluster.metadata.slot import bits_of, has_head

_LOG = logging.getLogger(__name__)
_PIECES_AT_ONCE = 32
_TRIM_STEP_SECTORS = 32768  # short, because suspending a range waits for the step in flight
_TRIM_CHUNKS = 16  # bits that a long trim sets with one bitmap write
_Submit = Callable[[Attached, int, Piece], IoRequest]
"""Starts the write of a piece at a sector of a member."""


@dataclass(frozen=True, slots=True)
class ArraySettings:
    """What an array needs besides its state and members. report: called once per failed member."""

    slot_offset_sectors: int
    read_only: bool
    clear_after_s: float
    report: Callable[[DeviceId, str], None]
    report_bad_sectors: Callable[[Ranges], None] = lambda _: None
    report_refusal: Callable[[DeviceId, str], None] = lambda *_: None


class EmbeddedArray:
    """A set-up array. Read, write, flush, trim are the block device (OSError)."""

    def __init__(
        self, state: ArrayState, members: Iterable[Attached], settings: ArraySettings
    ) -> None:
        self.name = state.name
        self.geometry: Geometry = geometry_of(state)
        self.shown_sectors = state.exposed_sectors
        self.writes = Writes()
        self.members = MemberSet(
            state.name,
            self.geometry,
            members,
            self.writes,
            report=settings.report,
            on_failure=self._hold_for_failure,
            report_refusal=settings.report_refusal,
        )
        self.bad_sectors = BadSectors(self.members, state.unreadable, settings.report_bad_sectors)
        self.pinned = state.resync_sectors is not None or any(slot.dirty for slot in state.slots)
        self.avoided: frozenset[DeviceId] = frozenset()  # by balanced reads
        self.resyncing = False
        self.reads_until_ms: int | None = None  # a spectator's read lease
        self._torn = False
        self.slot_offset_sectors = settings.slot_offset_sectors
        self._read_only = settings.read_only or settings.slot_offset_sectors < 0
        self.shut = state.readonly
        self.has_bitmap = state.writes_bitmap
        self._retrying = 0
        self._turn = itertools.count()
        self.align_bytes = max([state.block_bytes, *(one.io.align_bytes for one in self.members)])
        self.bitmap = SlotBitmap(
            self.geometry.array_sectors,
            state.bitmap_chunk_sectors,
            state.slot_pages * PAGE_BYTES,
            self._write_slot,
            self._prepare_clear,
            settings.clear_after_s,
        )

    # --- the block device ------------------------------------------------------------------

    @property
    def size_bytes(self) -> int:
        """Size of the array, as applications see it."""
        return self.geometry.array_sectors_of(self.shown_sectors) * SECTOR_BYTES

    @property
    def read_only(self) -> bool:
        """Whether writes are refused."""
        return self._read_only or self.shut

    @property
    def spectated(self) -> bool:
        """Whether nothing at all is written, neither bits nor data, for as long as it runs."""
        return self._read_only

    async def read(self, offset_bytes: int, length_bytes: int) -> memoryview:
        """Read whole blocks of `align_bytes`."""
        lo, hi = self._sectors(offset_bytes, length_bytes)
        self.writes.refuse_if_closed()
        pieces = list(self.geometry.pieces(lo, hi))
        if len(pieces) == 1:
            return await self._read_piece(pieces[0])
        result = pooled_buffer(length_bytes)

        async def read_into(piece: Piece) -> None:
            at = (piece.lo_sectors - lo) * SECTOR_BYTES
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
        """Write whole blocks; returns when it may be acknowledged."""
        lo, hi = self._sectors(offset_bytes, len(data))
        buffer = aligned(data)

        def submit(member: Attached, at: int, piece: Piece) -> IoRequest:
            first, end = piece.lo_sectors - lo, piece.hi_sectors - lo
            part = buffer[first * SECTOR_BYTES : end * SECTOR_BYTES]
            return member.io.start_write(at, part, durable=fua)

        await self._write(lo, hi, hi, submit, wanted)

    async def flush(self) -> None:
        """Make what was acknowledged durable on all members."""
        self.writes.refuse_if_closed()
        if not self._read_only:
            await self._flush_members()
            await self.writes.released()

    async def trim(self, offset_bytes: int, length_bytes: int) -> None:
        """Punch a hole into every copy. Ignored once a member has shown that it cannot."""
        await self.discard(offset_bytes, length_bytes, lambda: True)

    async def discard(
        self, offset_bytes: int, length_bytes: int, wanted: Callable[[], bool]
    ) -> None:
        """`trim` for as long as it is `wanted`. Each step follows the rules of a write."""
        lo, end = self._sectors(offset_bytes, length_bytes)

        def submit(member: Attached, at: int, piece: Piece) -> IoRequest:
            return member.io.start_punch(at, piece.length_sectors)

        while lo < end and all(m.io.can_punch for m in self.members if not m.failed):
            hi = min(end, _next_multiple(lo, _TRIM_STEP_SECTORS))
            dirty_hi = min(end, _next_multiple(hi - 1, _TRIM_CHUNKS * self.bitmap.chunk_sectors))
            await self._write(lo, hi, dirty_hi, submit, wanted)
            lo = hi

    def _sectors(self, offset_bytes: int, length_bytes: int) -> tuple[int, int]:
        if offset_bytes % self.align_bytes or length_bytes % self.align_bytes or length_bytes <= 0:
            raise OSError(errno.EINVAL, f"I/O must be aligned to {self.align_bytes} bytes")
        if offset_bytes < 0 or offset_bytes + length_bytes > self.size_bytes:
            raise OSError(errno.EINVAL, "beyond the end of the array")
        return offset_bytes // SECTOR_BYTES, (offset_bytes + length_bytes) // SECTOR_BYTES

    # --- writing ---------------------------------------------------------------------------

    async def _write(
        self, lo: int, hi: int, dirty_hi: int, submit: _Submit, wanted: Callable[[], bool]
    ) -> None:
        """Admit a write to [lo, hi), set the bits of [lo, dirty_hi), then write every copy."""
        if self.read_only:
            raise OSError(errno.EROFS, "the array is read-only on this node")
        ticket = await self.writes.enter(lo, hi)
        chunks, everywhere = None, False
        try:
            if dirty_hi * SECTOR_BYTES > self.size_bytes:  # the array has shrunk meanwhile
                raise OSError(errno.EINVAL, "beyond the end of the array")
            if not wanted():  # others may have written here since, on this node or another
                raise OSError(errno.ECONNABORTED, "the client of this write has disconnected")
            if self.has_bitmap:
                chunks = await self.bitmap.begin(lo, dirty_hi)
            pieces = list(self.geometry.pieces(lo, hi))
            if len(pieces) == 1:
                everywhere = await self._write_piece(pieces[0], submit)
            else:
                everywhere = await self._write_pieces(pieces, submit)
            await self.writes.released(ticket)
            if self.bad_sectors.unreadable:
                self.bad_sectors.written(lo, hi)
        except asyncio.CancelledError:
            self._torn = True
            raise
        finally:
            self.writes.leave(ticket)
            if chunks:
                self.bitmap.end(chunks, everywhere=everywhere)

    async def _write_pieces(self, pieces: list[Piece], submit: _Submit) -> bool:
        everywhere = True
        for batch in _batches(pieces):
            results = await asyncio.gather(
                *(self._write_piece(piece, submit) for piece in batch), return_exceptions=True
            )
            everywhere &= all(_unless_failed(results))
        return everywhere

    async def _write_piece(self, piece: Piece, submit: _Submit) -> bool:
        """False if a role has missed it; OSError if no good member has it, or one that lacks it
        stays in use for the last copy of other data: then other nodes read that one, too."""
        members = [(m, copy) for copy in piece.copies for m in self.members.of_role(copy.role)]
        requests = [submit(m, m.at(copy), piece) for m, copy in members]
        if requests and await IoGroup(requests).succeeded:
            for member, _ in members:
                if member.readable:
                    return len({copy.role for _, copy in members}) == len(piece.copies)
        done = await asyncio.gather(
            *(
                self._took(m, request, f"data write of sector {m.at(copy)}")
                for (m, copy), request in zip(members, requests, strict=True)
            )
        )
        took = [m for (m, _), ok in zip(members, done, strict=True) if ok]
        if not any(member.readable for member in took):
            for member in took:  # it recovers, and may be past here: nobody would copy this again
                self.members.failed(member, "accepted a write that failed on the last good member")
            raise OSError(errno.EIO, f"array {self.name}: the write failed on every good member")
        for (member, _), ok in zip(members, done, strict=True):
            if not ok and member.readable:
                self._torn = True  # both stay in use: once it is stopped here this is copied
                text = f"the write failed on {member.io.path}, which cannot be set faulty"
                raise OSError(errno.EIO, f"array {self.name}: {text}")
        return all(done) and {copy.role for _, copy in members} == {c.role for c in piece.copies}

    async def _took(self, member: Attached, write: IoRequest, what: str) -> bool:
        try:
            await self.members.tried(member, write.future, what)
        except OSError:
            return False
        return True

    async def _flush_members(self) -> bool:
        """True if a role has missed it; OSError if a group has no good member."""

        async def flush(member: Attached) -> bool:
            if member.failed:
                return False
            try:
                await self.members.tried(member, member.io.flush(), "flush")
            except OSError:
                return False
            return True

        members = [
            m for role in range(self.geometry.raid_disks) for m in self.members.of_role(role)
        ]
        done = await asyncio.gather(*map(flush, members))
        good = {m.role for m, ok in zip(members, done, strict=True) if ok and m.readable}
        if any(group.isdisjoint(good) for group in self.geometry.groups):
            raise OSError(errno.EIO, f"array {self.name}: the flush failed on every good member")
        return self.members.incomplete or not all(done)

    # --- reading ---------------------------------------------------------------------------

    async def _read_piece(self, piece: Piece) -> memoryview:
        tried: set[DeviceId] = set()
        damaged = 0  # copies
        self._check_read_lease()
        while (found := self.choose(piece, tried)) is not None:
            member, copy = found
            buffer = pooled_buffer(piece.length_sectors * SECTOR_BYTES)  # no fault of the member
            self._retrying += bool(tried)
            listed = self.bad_sectors.unreadable
            listed = listed if listed and self.bad_sectors.may_have_poison(piece) else ()
            try:
                await self.members.read(member, member.at(copy), buffer)
            except BadSectorError:
                damaged += 1
                self.bad_sectors.read_failed(piece)
            except OSError:
                pass  # reported; another member may have it
            else:
                self._check_read_lease()  # the daemon may have been frozen meanwhile
                if not (listed and has_poison(piece.lo_sectors, buffer, listed)):
                    return buffer
                damaged += 1
            finally:
                self._retrying -= bool(tried)
                tried.add(member.entry.device)
        if damaged > 1:  # perhaps in different sectors
            unit = self.align_bytes // SECTOR_BYTES
            listed = self.bad_sectors.unreadable
            copies = [x for *_, x in await self.bad_sectors.read_copies(piece, unit, Purpose.DATA)]
            whole = salvage(piece.lo_sectors, copies, SyncKind.CHECK, unit, listed)
            self._check_read_lease()
            if copies and not whole.unreadable:
                return memoryview(whole.data)
        raise OSError(errno.EIO, f"array {self.name}: no good member to read from")

    def _check_read_lease(self) -> None:
        if self.reads_until_ms is not None and boottime_ms() >= self.reads_until_ms:
            raise OSError(errno.EIO, f"array {self.name}: this spectator's read lease has expired")

    def choose(
        self, piece: Piece, tried: set[DeviceId] | None = None, *, first: bool = False
    ) -> tuple[Attached, Copy] | None:
        """The member to read a piece from; while pinned, or if asked so, the first in sync."""
        good = [
            (m, copy)
            for copy in piece.copies
            for m in self.members.of_role(copy.role)
            if m.readable and m.entry.device not in (tried or ())
        ]
        if not good:
            return None
        # What a write has left on some members only, or does so now, must not come and go.
        unequal = self._torn or self.writes.meets(piece.lo_sectors, piece.hi_sectors)
        if first or unequal or self.pinned or self.resyncing:
            return good[0]
        good = [one for one in good if one[0].entry.device not in self.avoided] or good
        return good[next(self._turn) % len(good)]

    # --- members -----------------------------------------------------------------------------

    @property
    def finished_everywhere(self) -> bool:
        """Whether every admitted write that is over was finished on every non-faulty member."""
        return not self._torn and not self.members.failure_pending

    @property
    def thread_idle(self) -> bool:
        """No access is being repeated."""
        return not self._retrying

    async def attach(self, member: Attached) -> None:
        """Take a member in. With a role: it has our bits, and every write from the return on."""
        entry = member.entry
        if entry.device in self.members:
            raise DriverError(f"array {self.name}: {member.io.path} is already a member")
        others = [m for m in self.members if m.role == entry.role >= 0 and not m.faulty]
        if others and not (entry.replacement and [m.in_sync for m in others] == [True]):
            raise DriverError(
                f"array {self.name}: {others[0].io.path} already has role {entry.role}"
            )
        self.check(member)
        self.members.put(member)
        if entry.role < 0 or self._read_only:
            return
        try:
            await self.bitmap.rewrite()
            await self.writes.drain()
            member.io.refuse_if_late()  # a write from before it was removed may be late by now
        except OSError as error:
            self.members.drop(member)
            raise DriverError(
                f"array {self.name}: the bitmap cannot be written: {error}"
            ) from error
        except DriverError:
            self.members.drop(member)
            raise

    async def set_raid_disks(self, raid_disks: int) -> None:
        """A write finds the roles of one shape or of the other: those in flight come first."""
        if self.geometry.level != 1 or raid_disks < 1:
            raise DriverError(f"array {self.name}: cannot change to {raid_disks} raid devices")
        shape = replace(self.geometry, raid_disks=raid_disks)
        async with self.writes.locked(0, self.geometry.array_sectors):
            self.members.close_ranks(shape)
            self.geometry = shape

    async def set_size(self, size_sectors: int, shown_sectors: int) -> None:
        """What is cut off is refused from here on, and what was in flight there comes first."""
        shape = replace(self.geometry, size_sectors=size_sectors)
        for member in (m for m in self.members if not m.failed):
            with suppress(OSError):  # the next line tells, if it matters
                await member.io.update_size()
            self._check_size(member, shape)
        if not self.bitmap.reaches(shape.array_sectors):
            raise DriverError(
                f"array {self.name}: its bitmap slot does not cover {size_sectors} sectors"
            )
        self.shown_sectors = min(self.shown_sectors, shown_sectors)
        end = self.geometry.array_sectors_of(self.shown_sectors)
        async with self.writes.locked(end, self.geometry.array_sectors):
            self.bitmap.cover(shape.array_sectors)
            self.geometry = self.members.geometry = shape
        self.shown_sectors = shown_sectors

    def _check_size(self, member: Attached, shape: Geometry) -> None:
        entry, io = member.entry, member.io
        need = (entry.data_offset_sectors + shape.size_sectors) * SECTOR_BYTES
        if entry.data_offset_sectors < 0 or io.size_bytes < need:
            raise DriverError(
                f"array {self.name}: {io.path} has {io.size_bytes} bytes, the array needs {need}"
            )

    def check(self, member: Attached) -> None:
        """DriverError if the member is too small, too coarse, or its slot meets its data."""
        entry, io = member.entry, member.io
        self._check_size(member, self.geometry)
        if io.align_bytes > self.align_bytes:
            raise DriverError(
                f"array {self.name}: {io.path} has a block size of {io.align_bytes} bytes, the "
                f"running array of {self.align_bytes}; stop the array and assemble it again"
            )
        offsets = [entry.data_offset_sectors, max(self.slot_offset_sectors, 0)]
        if any(offset * SECTOR_BYTES % self.align_bytes for offset in offsets):
            raise DriverError(
                f"array {self.name}: {io.path}: data and bitmap must start at a multiple of"
                f" {self.align_bytes} bytes"
            )
        if not -1 <= entry.role < self.geometry.raid_disks:
            raise DriverError(f"array {self.name}: {io.path} has role {entry.role}")
        slot_end = self.slot_offset_sectors + self.bitmap.size_bytes // SECTOR_BYTES
        if self.slot_offset_sectors >= 0 and slot_end > entry.data_offset_sectors:
            raise DriverError(
                f"array {self.name}: the bitmap slot ends at sector {slot_end} of {io.path}, "
                f"beyond the data offset ({entry.data_offset_sectors})"
            )

    def _hold_for_failure(self) -> None:
        if not self._read_only:
            self.writes.pending = True
            self.bitmap.need_all()

    # --- the bitmap slot --------------------------------------------------------------------

    async def set_bitmap(self, slot_offset_sectors: int, chunk_sectors: int = 0) -> None:
        """Record writes in this slot, or (-1) in none."""
        end = self.geometry.array_sectors
        async with self.writes.locked(0, end):
            if slot_offset_sectors >= 0:
                self.slot_offset_sectors = slot_offset_sectors
                try:
                    await self._flush_members()
                    if chunk_sectors not in (0, self.bitmap.chunk_sectors):
                        self.bitmap = await self.bitmap.replaced(chunk_sectors)
                    await self.bitmap.rewrite()
                    if not self.finished_everywhere:  # a member lacks writes that have no bits
                        await self.bitmap.need(0, end)
                except OSError as error:
                    raise DriverError(f"array {self.name}: cannot add a bitmap: {error}") from error
            self.has_bitmap = slot_offset_sectors >= 0

    async def _write_slot(self, offset_bytes: int, content: bytes) -> None:
        data = aligned(content)
        at = self.slot_offset_sectors + offset_bytes // SECTOR_BYTES
        what = f"bitmap write of sector {at}"
        members = [m for m in self.members if m.role >= 0 and not m.failed]
        done = await asyncio.gather(
            *(
                self._took(m, m.io.start_write(at, data, Purpose.BITMAP, durable=True), what)
                for m in members
            )
        )
        good = {m.role for m, ok in zip(members, done, strict=True) if ok and m.readable}
        if any(group.isdisjoint(good) for group in self.geometry.groups):
            raise OSError(
                errno.EIO, f"array {self.name}: the bitmap write failed on every good member"
            )

    async def load_bits(self) -> None:
        """Take over what stands in the own slot; until it is copied, reads are pinned."""
        found = await self._raw_slots(self.slot_offset_sectors)
        self.bitmap.load(union(map(bits_of, found)))
        # A head is the kernel's, whose slot this was. Copies differ if a member was attached while
        # the array was stopped here.
        if any(map(has_head, found)) or len(set(found)) > 1:
            await self.bitmap.rewrite()
        self.pinned = self.pinned or self.bitmap.any_needed()

    async def read_slot(self, offset_sectors: int) -> bytes:
        """The union of a slot over all that have a role. DriverError if none of them answers."""
        return union(map(bits_of, await self._raw_slots(offset_sectors)))

    async def _raw_slots(self, offset_sectors: int) -> list[bytes]:
        """As it stands on each of them; all set where the last good member cannot tell."""
        found = []
        for member in self.members:
            if member.role < 0 or member.failed:
                continue
            buffer = aligned_buffer(self.bitmap.size_bytes)
            reading = member.io.read(offset_sectors, buffer, Purpose.BITMAP)
            try:
                data = await self.members.tried(member, reading, "read of the bitmap")
            except OSError:
                if not member.failed:
                    _LOG.warning(UNREADABLE_SLOT, self.name, member.io.path, offset_sectors)
                    found.append(b"\xff" * len(buffer))
                continue
            found.append(bytes(data))
        if not found:
            raise DriverError(f"array {self.name}: no member's bitmap can be read")
        return found

    async def _prepare_clear(self) -> bool:
        """Before bits are cleared: what they stand for is durable on every member, or they stay."""
        if self._read_only or self.members.degraded or self.members.failure_pending:
            return False
        try:
            missed = await self._flush_members()
        except OSError:
            return False
        return not missed and not self.members.degraded and not self.members.failure_pending


def _next_multiple(number: int, step: int) -> int:
    return (number // step + 1) * step


def _unless_failed(results: Iterable[bool | BaseException]) -> list[bool]:
    """The results, or the first error among them."""
    good = []
    for result in results:
        if isinstance(result, BaseException):
            raise result
        good.append(result)
    return good


def _batches(pieces: Iterable[Piece]) -> Iterable[list[Piece]]:
    """At most so many pieces are under way for one request."""
    source = iter(pieces)
    while batch := list(itertools.islice(source, _PIECES_AT_ONCE)):
        yield batch
