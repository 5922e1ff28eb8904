"""Bad sectors of an embedded array: reading around them and reporting them to the cluster."""

from collections.abc import Callable
from contextlib import nullcontext, suppress

from mdcluster.core.model import ranges
from mdcluster.core.model.ranges import Ranges
from mdcluster.md.embedded.members import EmbeddedMember, MemberSet, SectorReadError
from mdcluster.md.io.buffers import aligned_buffer
from mdcluster.md.io.faults import IoPurpose
from mdcluster.md.raid import Piece
from mdcluster.md.salvage import PAGE_SECTORS, PartialRead
from mdcluster.metadata.superblock import SECTOR
from mdcluster.scheduling.clock import boottime_ms

REPORT_INTERVAL_MS = 60_000
"""The time between reports of one bad sector, so that repeated reads do not each start a repair."""


class SectorRepairs:
    def __init__(
        self, members: MemberSet, unreadable: Ranges, request_repair: Callable[[Ranges], None]
    ) -> None:
        self._members = members
        self._request_repair = request_repair
        self.unreadable = unreadable  # the ranges in which members may hold poison
        self._rewritten_ranges: Ranges = ()
        self._reported_ranges: Ranges = ()
        self._reported_since_ms = 0

    def set_unreadable(self, unreadable: Ranges) -> None:
        self.unreadable, self._rewritten_ranges = unreadable, ()

    def may_have_poison(self, piece: Piece) -> bool:
        return ranges.overlaps(self.unreadable, piece.lo_sectors, piece.hi_sectors)

    def note_read_error(self, piece: Piece) -> None:
        if boottime_ms() >= self._reported_since_ms + REPORT_INTERVAL_MS:
            self._reported_ranges, self._reported_since_ms = (), boottime_ms()
        span = [(piece.lo_sectors, piece.hi_sectors)]
        if not self.may_have_poison(piece) and ranges.difference(span, self._reported_ranges):
            self._reported_ranges = ranges.union(self._reported_ranges, span)
            self._request_repair(tuple(span))

    def note_write(self, lo_sectors: int, hi_sectors: int) -> None:
        hit = ranges.intersection([(lo_sectors, hi_sectors)], self.unreadable)
        if ranges.difference(hit, self._rewritten_ranges):
            self._rewritten_ranges = ranges.union(self._rewritten_ranges, hit)
            self._request_repair(hit)

    async def read_copies(
        self, piece: Piece, unit_sectors: int, purpose: IoPurpose
    ) -> list[tuple[EmbeddedMember, int, bytes]]:
        """Return (member, sector, data) per in-sync copy. Bad sectors read as poison.
        If a whole member fails, a sync gets OSError, and an application gets the other copies."""
        found = []
        for copy in piece.copies:
            for member in self._members.members_in_role(copy.role):
                if member.readable:
                    at = member.sector_of(copy)
                    span = piece.lo_sectors, piece.hi_sectors
                    with suppress(OSError) if purpose is IoPurpose.DATA else nullcontext():
                        data = await self.read_copy(member, at, span, unit_sectors, purpose)
                        found.append((member, at, data))
        return found

    async def read_copy(
        self, member: EmbeddedMember, at: int, span: tuple[int, int], unit: int, purpose: IoPurpose
    ) -> bytes:
        """Read `span`. Failed reads are slow, so locate bad sectors by page, then by block."""
        lo, hi = span
        buffer = aligned_buffer((hi - lo) * SECTOR)
        try:
            await self._members.read(member, at, buffer, purpose)
        except SectorReadError:
            if hi - lo <= unit:
                return PartialRead.all_poison(lo, hi)
        else:
            return bytes(buffer)
        step = PAGE_SECTORS if hi - lo > PAGE_SECTORS else unit
        parts = [
            await self.read_copy(member, at + n - lo, (n, min(n + step, hi)), unit, purpose)
            for n in range(lo, hi, step)
        ]
        return PartialRead.joined(parts)
