"""The own bitmap slot of an array in the kernel's md. Blocking.

md keeps the bits, in memory and in the slot on each member: raw (external bitmap metadata) before
Linux 6.18, behind a head of its own since then (:mod:`mdcluster.metadata.slot`). A sync copies only
the chunks that md has marked as *needed*: those that it found set when the array was started, or
that `bitmap_set_bits` has set; what an application has just written is set, but not needed.
`needed` here is what md is known to have marked so.
"""

import logging
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final, Protocol

from mdcluster.md.driver import UNREADABLE_SLOT, DriverError
from mdcluster.md.kernel.reads import ReadPolicy
from mdcluster.md.kernel.state import ArrayDevice
from mdcluster.md.kernel.table import MemberTable
from mdcluster.metadata import bitmap as raw
from mdcluster.metadata import slot
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.superblock import BLOCK, SUPER_OFFSET_BYTES

log = logging.getLogger(__name__)

TEXT_BYTES_MAX: Final = 4000
"""One write to a sysfs attribute is at most a page."""
AGE_S: Final = 5
"""After how long without a write md clears a bit, at the earliest (`time_base`)."""
_SECTOR: Final = 512


class _Parts(Protocol):
    md: ArrayDevice
    table: MemberTable
    reads: ReadPolicy


class OwnSlot:
    """offset_sectors: where the slot lies on each member. has_head: whether md wants one there."""

    def __init__(self, array: _Parts, offset_sectors: int, *, has_head: bool) -> None:
        self.offset_sectors = offset_sectors
        self._array = array
        self._chunk = array.md.state.bitmap_chunk_sectors
        self._covered = array.md.geometry.array_sectors
        self._count = raw.chunk_count(self._covered, self._chunk)
        self._bytes = array.md.state.slot_pages * BLOCK
        self._needed = bytearray(self._bytes)
        self._head = b""
        if has_head:
            self._head = slot.head(self._covered, self._chunk, self._bytes, AGE_S)

    def reaches(self, size_sectors: int) -> bool:
        """Whether the bits of an array with so much of each member fit where the slot lies."""
        geometry = replace(self._array.md.geometry, size_sectors=size_sectors)
        return raw.slot_bytes(geometry.array_sectors, self._chunk) <= self._bytes

    def resize(self) -> None:
        """The array has another size; md has done the same with its bits. What is new it means to
        copy, on every host, and no disk says so (md_bitmap_resize of drivers/md/md-bitmap.c)."""
        before, self._covered = self._count, self._array.md.geometry.array_sectors
        self._count = raw.chunk_count(self._covered, self._chunk)
        raw.set_range(self._needed, before, max(before, self._count))
        raw.clear_range(self._needed, self._count, 8 * self._bytes)

    @property
    def size_sectors(self) -> int:
        """The room of the slot."""
        return self._bytes // _SECTOR

    def lay_out(self, path: str, *, fresh: bool = False) -> None:
        """On a member that md is to write the bits to: it takes what it wants there for granted.

        fresh: discard the bits that are there.
        """
        at_bytes = self.offset_sectors * _SECTOR
        if self._head and self._count > 8 * (self._bytes - len(self._head)):
            raise DriverError(
                f"array {self._array.md.name}: this kernel needs a {len(self._head)}-byte header "
                "in each bitmap slot, and there is no room; run mdcadm --release and then --adopt, "
                "or boot a kernel before 6.18"
            )
        try:
            with DeviceReader(path) as reader:
                found = reader.read(at_bytes, self._bytes)
            empty = self._head.ljust(self._bytes, b"\0")
            for data in (empty,) if fresh else slot.laid_out(found, self._head):
                with DeviceWriter(path, lambda: None) as writer:  # this node's own: no gate
                    writer.write(at_bytes, data)
        except MetadataError as error:
            raise DriverError(f"array {self._array.md.name}: its bitmap slot: {error}") from error

    def load(self) -> None:
        """Before md starts: all that it will find set is needed."""
        self._mark(self._possible_bits(self.offset_sectors))
        self.equalize()  # md reads one member's copy, and does not write a set bit again

    def equalize(self) -> None:
        """Give every member with a role the bits that any has. md must set no bit meanwhile."""
        found = self._read(self.offset_sectors)
        wanted = raw.union(filter(None, found.values()))
        at_bytes = self.offset_sectors * _SECTOR
        try:
            for path in (path for path, bits in found.items() if bits not in (None, wanted)):
                with DeviceReader(path) as reader:
                    head = reader.read(at_bytes, self._bytes)[: len(self._head)]
                with DeviceWriter(path, lambda: None) as writer:  # this node's own: no gate
                    writer.write(at_bytes, (head + wanted)[: self._bytes])
        except MetadataError as error:
            raise DriverError(f"array {self._array.md.name}: its bitmap slot: {error}") from error

    def tell_needed(self) -> None:
        """All over again, to an md that has found the bits set, and takes none of them for that."""
        self._tell(list(raw.extents(bytes(self._needed), self._count)))

    def set(self, lo_sectors: int, hi_sectors: int) -> None:
        """Array sectors, outward to chunks; durable on return."""
        chunks = raw.chunks_of(lo_sectors, hi_sectors, self._chunk)
        if chunks:
            self._tell([(chunks.start, chunks.stop)])

    def merge(self, offsets_sectors: Iterable[int]) -> None:
        """What is set in these slots on any member with a role; durable on return.

        md does not wait for a page that it is just writing for somebody else (__bitmap_unplug of
        drivers/md/md-bitmap.c), and behind this the other slots are emptied.
        """
        bits = raw.union(self._possible_bits(offset) for offset in offsets_sectors)
        # What md has copied in a step that failed it has forgotten, and we count on it still.
        self._tell(raw.extents(raw.union((bits, self._needed)), self._count))
        self._array.md.until(lambda: self._has(bits), "md did not write the requested bitmap bits")

    def _has(self, bits: bytes) -> bool:
        """Whether they stand in the own slot."""
        found = raw.union(filter(None, self._read(self.offset_sectors).values()))
        return raw.count(raw.union((found, bits)), self._count) == raw.count(found, self._count)

    def merge_own(self) -> None:
        """What stands in the own slot: all that a member has missed while it was away."""
        self.merge([self.offset_sectors])

    def take_from(self, path: str) -> None:
        """Set the bits that a returning member has, before md overwrites its copy of the slot.

        md clears a bit on the others even if the flush that goes with it never reaches this
        member, which may since have lost its write cache.
        """
        try:
            theirs = self._bits_on(path, self.offset_sectors)
        except MetadataError as error:
            raise DriverError(f"array {self._array.md.name}: its bitmap slot: {error}") from error
        if theirs is None:
            self.set(0, self._covered)
        elif not self._has(theirs):
            self._tell(raw.extents(theirs, self._count))

    def copied(self, lo_sectors: int, hi_sectors: int) -> None:
        """md has copied [lo, hi): chunks that end in it are needed no more."""
        first = lo_sectors // self._chunk
        end = self._count if hi_sectors >= self._covered else hi_sectors // self._chunk
        if first < end:
            raw.clear_range(self._needed, first, end)

    def needed_sectors(self, lo_sectors: int, hi_sectors: int) -> int:
        """How much of [lo, hi) md has to copy."""
        return sum(hi - lo for lo, hi in self.needed_in(lo_sectors, hi_sectors))

    def needed_in(self, lo_sectors: int, hi_sectors: int) -> Iterator[tuple[int, int]]:
        """Which parts of [lo, hi) are to be copied."""
        hi = min(hi_sectors, self._covered)
        return raw.sector_extents(bytes(self._needed), hi, self._chunk, lo_sectors=lo_sectors)

    def next_needed(self, from_sectors: int) -> int | None:
        """The first sector from there on that is to be copied."""
        return next((lo for lo, _ in self.needed_in(from_sectors, self._covered)), None)

    def next_set(self, from_sectors: int) -> int | None:
        """The first sector from there on whose bit is set on the members, needed or not."""
        return next((lo for lo, _ in self.set_in(from_sectors, self._covered)), None)

    def set_in(self, lo_sectors: int, hi_sectors: int) -> Iterator[tuple[int, int]]:
        """Which parts of [lo, hi) have their bits set on the members."""
        bits = raw.union(filter(None, self._read(self.offset_sectors).values()))
        hi = min(hi_sectors, self._covered)
        return raw.sector_extents(bits, hi, self._chunk, lo_sectors=lo_sectors)

    def _mark(self, bits: bytes) -> None:
        for first, end in raw.extents(bits, self._count):
            raw.set_range(self._needed, first, end)

    def _tell(self, extents: Iterable[tuple[int, int]]) -> None:
        """md sets them, in memory and on the members, and moves resync_start back there."""
        text = ""
        for first, end in extents:
            word = f"{first}-{end - 1} " if end - first > 1 else f"{first} "
            if len(text) + len(word) > TEXT_BYTES_MAX:
                self._array.md.dir.write("bitmap_set_bits", text)
                text = ""
            text += word
            raw.set_range(self._needed, first, end)
        if text:
            self._array.md.dir.write("bitmap_set_bits", text)
        self._array.reads.apply()

    def _possible_bits(self, offset_sectors: int) -> bytes:
        """What may stand in a slot: anything, under a bad sector."""
        found = self._read(offset_sectors)
        if bad := [path for path, bits in found.items() if bits is None]:
            log.warning(UNREADABLE_SLOT, self._array.md.name, bad[0], offset_sectors)
            return b"\xff" * self._bytes
        return raw.union(filter(None, found.values()))

    def _read(self, offset_sectors: int) -> dict[str, bytes | None]:
        """By path, of all members that md writes the bits to: where a host lost the members in
        sync, its last writes and their bits may have reached one that recovers alone."""
        members = self._array.table.members.values()
        paths = [m.path for m in members if m.entry.role >= 0 and not m.failed]
        try:
            return {path: self._bits_on(path, offset_sectors) for path in paths}
        except MetadataError as error:
            raise DriverError(
                f"array {self._array.md.name}: bitmap slot at sector {offset_sectors}: {error}"
            ) from error

    def _bits_on(self, path: str, offset_sectors: int) -> bytes | None:
        """None for a bad sector; MetadataError for a disk that gives nothing else, either."""
        with DeviceReader(path) as reader:
            try:
                return slot.bits_of(reader.read(offset_sectors * _SECTOR, self._bytes))
            except DeviceError:
                reader.read(SUPER_OFFSET_BYTES, BLOCK)
                return None
