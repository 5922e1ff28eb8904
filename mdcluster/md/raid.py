"""The data layout of raid1 and raid10 near, as pure arithmetic.

In raid1, every role holds every sector. In raid10 with N near copies (layout 0x100 + N), number the
device chunks row by row across all devices. Array chunk k is then stored in chunks Nk to Nk+N-1
(drivers/md/raid10.c, __raid10_find_phys), so its copies may wrap into the next row.

As in md, there are two kinds of position. Applications, suspended ranges and bitmaps use *array
sectors*. Checkpoints use *sync positions*, which are per-device sectors and differ only in raid10.
Offsets on a member count from its data offset.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from mdcluster.core.model.array import ArrayState
from mdcluster.core.rules.geometry import NEAR_LAYOUT_BASE, copies_of
from mdcluster.errors import MdclusterError

_SECTOR_BYTES = 512
_COMPARE_BLOCK_BYTES = 64 * 1024  # Blocks are compared as `bytes`, because memoryviews are slow.


class GeometryError(MdclusterError):
    """The array has an unsupported level, layout or chunk size."""


@dataclass(frozen=True, slots=True)
class CopyLocation:
    """The location of one copy of a range of array sectors."""

    role: int
    offset_sectors: int


@dataclass(frozen=True, slots=True)
class Piece:  # an array range that is contiguous on each device
    """A range [lo, hi) of array sectors that is contiguous on each device."""

    lo_sectors: int
    hi_sectors: int
    copies: tuple[CopyLocation, ...]  # in the order in which md picks a source; by role for raid1

    @property
    def length_sectors(self) -> int:
        return self.hi_sectors - self.lo_sectors


@dataclass(frozen=True, slots=True)
class Geometry:
    """The layout of an array. `size_sectors` is per device, and `copies` applies only to raid10."""

    level: int
    raid_disks: int
    chunk_sectors: int
    size_sectors: int
    copies: int = 2

    @property
    def array_sectors(self) -> int:
        return self.array_sectors_of(self.size_sectors)

    def array_sectors_of(self, size_sectors: int) -> int:
        """Return the array's capacity if it uses this much of each device (md's raid10_size)."""
        if self.level == 1:
            return size_sectors
        rows = size_sectors // self.chunk_sectors
        return rows * self.raid_disks // self.copies * self.chunk_sectors

    @property
    def mirror_sets(self) -> frozenset[frozenset[int]]:
        """The sets of roles that mirror each other. Each set must keep one in-sync member."""
        if self.level == 1:
            return frozenset({frozenset(range(self.raid_disks))})
        disks, copies = range(self.raid_disks), range(self.copies)
        first = (self.copies * chunk for chunk in disks)
        return frozenset(frozenset((one + n) % self.raid_disks for n in copies) for one in first)

    def pieces(self, lo_sectors: int, hi_sectors: int) -> Iterator[Piece]:
        if self.level == 1:
            if lo_sectors < hi_sectors:
                copies = tuple(CopyLocation(role, lo_sectors) for role in range(self.raid_disks))
                yield Piece(lo_sectors, hi_sectors, copies)
            return
        grown: Piece | None = None
        while lo_sectors < hi_sectors:
            end = min(hi_sectors, (lo_sectors // self.chunk_sectors + 1) * self.chunk_sectors)
            piece = Piece(lo_sectors, end, self._copies_of(lo_sectors))
            if grown is not None and _is_contiguous(grown, piece):
                grown = Piece(grown.lo_sectors, end, grown.copies)
            else:
                if grown is not None:
                    yield grown
                grown = piece
            lo_sectors = end
        if grown is not None:
            yield grown

    def _copies_of(self, sector: int) -> tuple[CopyLocation, ...]:
        chunk, within = divmod(sector, self.chunk_sectors)
        positions = (
            divmod(self.copies * chunk + copy, self.raid_disks) for copy in range(self.copies)
        )
        return tuple(
            CopyLocation(role, row * self.chunk_sectors + within) for row, role in positions
        )

    def range_to_suspend(self, lo_sectors: int, hi_sectors: int) -> tuple[int, int]:
        """Return the array sectors that cover the per-device sectors [lo, hi), rounded outward."""
        if self.level == 1 or lo_sectors >= hi_sectors:
            return self._clip_to_array(lo_sectors, hi_sectors) if self.level == 1 else (0, 0)
        first = lo_sectors // self.chunk_sectors * self.raid_disks // self.copies
        return self._clip_to_array(first * self.chunk_sectors, self._array_end_sectors(hi_sectors))

    def range_to_copy(self, lo_sectors: int, hi_sectors: int) -> tuple[int, int]:
        """Return the array sectors whose first copy lies in the per-device sectors [lo, hi).

        Adjacent windows get ranges without overlap or gap, so a sync copies every sector once.
        """
        if self.level == 1 or lo_sectors >= hi_sectors:
            return self._clip_to_array(lo_sectors, hi_sectors) if self.level == 1 else (0, 0)
        first = -(-(lo_sectors // self.chunk_sectors) * self.raid_disks // self.copies)
        return self._clip_to_array(first * self.chunk_sectors, self._array_end_sectors(hi_sectors))

    def _array_end_sectors(self, hi_sectors: int) -> int:
        rows = -(-hi_sectors // self.chunk_sectors)
        return -(-rows * self.raid_disks // self.copies) * self.chunk_sectors

    def _clip_to_array(self, lo_sectors: int, hi_sectors: int) -> tuple[int, int]:
        lo = min(max(lo_sectors, 0), self.array_sectors)
        return lo, max(lo, min(hi_sectors, self.array_sectors))

    def sync_position(self, array_sector: int) -> int:
        """Return the per-device sector at which the stripe that holds `array_sector` starts."""
        if array_sector >= self.array_sectors:
            return self.size_sectors
        if self.level == 1:
            return array_sector
        row = self.copies * (array_sector // self.chunk_sectors) // self.raid_disks
        return row * self.chunk_sectors


def _is_contiguous(piece: Piece, after: Piece) -> bool:
    return all(
        one.role == two.role and one.offset_sectors + piece.length_sectors == two.offset_sectors
        for one, two in zip(piece.copies, after.copies, strict=True)
    )


def differing_sectors(one: bytes | memoryview, two: bytes | memoryview) -> int:
    differing = 0
    for at in range(0, len(one), _COMPARE_BLOCK_BYTES):
        ours, theirs = (bytes(copy[at : at + _COMPARE_BLOCK_BYTES]) for copy in (one, two))
        if ours != theirs:
            starts = range(0, len(ours), _SECTOR_BYTES)
            differing += sum(
                ours[n : n + _SECTOR_BYTES] != theirs[n : n + _SECTOR_BYTES] for n in starts
            )
    return differing


def geometry_of(state: ArrayState) -> Geometry:
    if state.level == 1 and state.raid_disks >= 1:
        return Geometry(1, state.raid_disks, 0, state.used_sectors)
    copies = copies_of(state.layout)
    if (
        state.level == 10
        and state.layout == NEAR_LAYOUT_BASE + copies
        and 2 <= copies <= state.raid_disks
    ):
        if state.chunk_sectors >= 8 and state.chunk_sectors & (state.chunk_sectors - 1) == 0:
            return Geometry(10, state.raid_disks, state.chunk_sectors, state.used_sectors, copies)
        raise GeometryError(
            f"array {state.name}: a chunk of {state.chunk_sectors} sectors is not a power of two"
            " of 8 or more"
        )
    raise GeometryError(
        f"array {state.name}: level {state.level} with layout {state.layout:#x} on "
        f"{state.raid_disks} devices is not supported; use raid1 or raid10 near"
    )
