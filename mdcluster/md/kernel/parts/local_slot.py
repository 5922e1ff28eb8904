"""This node's bitmap slot in a kernel array.

md keeps the bits in memory and in the slot on each member. They are raw before Linux 6.18 (external
bitmap metadata), and follow md's own header since then (`metadata/bitmap_slot.py`). A sync copies
only the chunks that md has marked as *needed*: chunks that were set when the array started, or were
set through `bitmap_set_bits`. An application's write sets a bit without marking it as needed.
`LocalBitmapSlot._resync_bits` tracks the chunks that md is known to have marked.

Only md's own sync removes a mark, or a reload of the bitmap (`stale_marks.py`). The driver copies
to thin members itself, so it keeps the range of a full sync from md. That range need not be
durable, as the committed state implies it.
"""

import logging
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

from mdcluster.core.model.ids import DeviceId
from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.parts.read_policy import ReadPolicy
from mdcluster.md.results import UNREADABLE_SLOT_WARNING, DriverError
from mdcluster.metadata import bitmap as raw
from mdcluster.metadata import bitmap_slot
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.superblock import BLOCK, SECTOR, SUPER_OFFSET_BYTES

log = logging.getLogger(__name__)

SYSFS_WRITE_BYTES_MAX: Final = 4000  # sysfs accepts at most a page per write.
BIT_CLEAR_DELAY_S: Final = 5
"""The minimum time without a write before md clears a bit (`bitmap/time_base`)."""


class _ArrayParts(Protocol):
    md: ArrayDevice
    table: MemberTable
    reads: ReadPolicy


class LocalBitmapSlot:
    """This node's bitmap, at `offset_sectors` on each member. Linux 6.18 and up need a header."""

    def __init__(self, array: _ArrayParts, offset_sectors: int, *, has_header: bool) -> None:
        self.offset_sectors = offset_sectors
        self._array = array
        self._chunk_sectors = array.md.state.bitmap_chunk_sectors
        self._array_sectors = array.md.geometry.array_sectors
        self._chunk_count = raw.chunk_count(self._array_sectors, self._chunk_sectors)
        self._size_bytes = array.md.state.slot_pages * BLOCK
        self._resync_bits = bytearray(self._size_bytes)
        self.is_for_thin_sync = False  # md must not sync by these bits, as its marks differ.
        self._withheld_bits = bytearray(self._size_bytes)  # chunks to copy that md is not told of
        self.may_have_marks = True  # An inherited array's marks are unknown.
        self.has_header = has_header
        self._header = b""
        if has_header:
            self._header = bitmap_slot.encode_slot_header(
                self._array_sectors, self._chunk_sectors, self._size_bytes, BIT_CLEAR_DELAY_S
            )

    def is_large_enough_for(self, size_sectors: int) -> bool:
        """Return whether the slot is large enough if md uses `size_sectors` of each member."""
        geometry = replace(self._array.md.geometry, size_sectors=size_sectors)
        return raw.slot_bytes(geometry.array_sectors, self._chunk_sectors) <= self._size_bytes

    def resize(self) -> None:
        """Adapt the tracked bits to the array's new size. On every host md flags the new space for
        resync, in memory only (md-bitmap.c, md_bitmap_resize)."""
        before, self._array_sectors = self._chunk_count, self._array.md.geometry.array_sectors
        self._chunk_count = raw.chunk_count(self._array_sectors, self._chunk_sectors)
        raw.set_range(self._resync_bits, before, max(before, self._chunk_count))
        for bits in (self._resync_bits, self._withheld_bits):
            raw.clear_range(bits, self._chunk_count, 8 * self._size_bytes)

    @property
    def size_sectors(self) -> int:
        return self._size_bytes // SECTOR

    def convert_format_on_member(self, device: DeviceId, path: str, *, fresh: bool = False) -> None:
        """Convert one member's bitmap slot to this kernel's format. `fresh` clears all its bits."""
        if self._header and self._chunk_count > 8 * (self._size_bytes - len(self._header)):
            raise DriverError(
                f"array {self._array.md.name}: this kernel needs a {len(self._header)}-byte header "
                "in each bitmap slot, and there is no room; run mdcadm --release and then --adopt, "
                "or boot a kernel before 6.18"
            )
        try:
            found = self._array.table.direct_io.read(device, path, partial(self._read_own, path))
            empty = self._header.ljust(self._size_bytes, b"\0")
            for data in (empty,) if fresh else bitmap_slot.conversion_writes(found, self._header):
                self._write_own(path, data)
        except MetadataError as error:
            raise DriverError(f"array {self._array.md.name}: its bitmap slot: {error}") from error

    def _read_own(self, path: str) -> bytes:
        slot = self.offset_sectors * SECTOR, self._size_bytes
        with DeviceReader(path, [slot]) as reader:
            return reader.read(*slot)

    def _write_own(self, path: str, data: bytes) -> None:
        """A node may write its own bitmap slot without passing the write gate."""
        with self._array.table.direct_io.outstanding(), DeviceWriter(path, lambda: None) as writer:
            writer.write(self.offset_sectors * SECTOR, data)

    def load(self) -> None:
        """Read the bitmap slot before md starts. md will resync every chunk that it finds set."""
        self._add_resync_bits(self._read_union(self.offset_sectors))
        self.may_have_marks = any(self._resync_bits)
        self.write_union_to_members()  # md reads just one copy, and never rewrites a set bit.

    def write_union_to_members(self) -> None:
        """Write the union of our bitmap's copies to all members. md must set no bit meanwhile."""
        found = self._read_copies(self.offset_sectors)
        wanted = raw.union(filter(None, found.values()))
        try:
            for path in (path for path, bits in found.items() if bits not in (None, wanted)):
                with self._array.table.direct_io.outstanding():
                    head = self._read_own(path)[: len(self._header)]
                self._write_own(path, (head + wanted)[: self._size_bytes])
        except MetadataError as error:
            raise DriverError(f"array {self._array.md.name}: its bitmap slot: {error}") from error

    def restore_resync_bits(self) -> None:
        """Flag the dirty chunks for resync, which md omits if it loads a bitmap after the start."""
        self._set_bits_in_md(list(raw.extents(bytes(self._resync_bits), self._chunk_count)))

    def set(self, lo_sectors: int, hi_sectors: int) -> None:
        """Durably set the bits of these array sectors, so that the next sync copies them."""
        if chunks := raw.chunks_covering(lo_sectors, hi_sectors, self._chunk_sectors):
            self._set_bits_in_md([(chunks.start, chunks.stop)])

    def set_without_md(self, lo_sectors: int, hi_sectors: int) -> None:
        if chunks := raw.chunks_covering(lo_sectors, hi_sectors, self._chunk_sectors):
            raw.set_range(self._withheld_bits, chunks.start, chunks.stop)

    def prepare_for_sync(self, *, is_thin: bool) -> None:
        """Before md syncs again after a thin sync, make its marks agree with `_resync_bits`."""
        if self.is_for_thin_sync and not is_thin:
            self._add_resync_bits(bytes(self._withheld_bits))
            self.mark_dirty_for_resync()
        self.is_for_thin_sync = is_thin

    def merge(self, offsets_sectors: Iterable[int]) -> None:
        """Set the bits of the given bitmap slots, from any member, in this node's slot. The caller
        erases those slots next, so wait until the bits are on disk. md itself does not wait for a
        bitmap page that is already being written (md-bitmap.c, __bitmap_unplug)."""
        bits = raw.union(self._read_union(offset) for offset in offsets_sectors)
        # Include `_resync_bits`, as md clears a window's flags even if the window later fails.
        self._set_bits_in_md(raw.extents(raw.union((bits, self._resync_bits)), self._chunk_count))
        self._array.md.wait_until(
            lambda: self._is_on_disk(bits), "md did not write the requested bitmap bits"
        )

    def _is_on_disk(self, bits: bytes) -> bool:
        found = raw.union(filter(None, self._read_copies(self.offset_sectors).values()))
        merged = raw.union((found, bits))
        return raw.count_set_bits(merged, self._chunk_count) == raw.count_set_bits(
            found, self._chunk_count
        )

    def mark_dirty_for_resync(self) -> None:
        """Flag all dirty chunks of our bitmap for resync. They cover the writes a member missed."""
        self.merge([self.offset_sectors])

    def merge_from_member(self, device: DeviceId, path: str) -> None:
        """Merge a returning member's copy of our bitmap, before md overwrites that copy. It may
        have bits that md cleared on the other members although this member missed the flush, and
        the member may since have lost those writes from its cache."""
        try:
            theirs = self._read_member_bits(device, path, self.offset_sectors)
        except MetadataError as error:
            raise DriverError(f"array {self._array.md.name}: its bitmap slot: {error}") from error
        if theirs is None:
            self.set(0, self._array_sectors)
        elif not self._is_on_disk(theirs):
            self._set_bits_in_md(raw.extents(theirs, self._chunk_count))

    def mark_copied(self, lo_sectors: int, hi_sectors: int) -> None:
        """Record that md has copied [lo, hi). A chunk counts as copied once its end is reached."""
        first = lo_sectors // self._chunk_sectors
        to_the_end = hi_sectors >= self._array_sectors
        end = self._chunk_count if to_the_end else hi_sectors // self._chunk_sectors
        if first < end:
            raw.clear_range(self._resync_bits, first, end)
            raw.clear_range(self._withheld_bits, first, end)

    def forget_marks(self) -> None:
        self._resync_bits, self.may_have_marks = bytearray(self._size_bytes), False

    def has_equal_copies(self) -> bool:
        copies = self._read_copies(self.offset_sectors).values()
        versions = {tuple(raw.extents(bits, self._chunk_count)) for bits in copies if bits}
        return None not in copies and len(versions) == 1

    def sectors_to_copy(self, lo_sectors: int, hi_sectors: int) -> int:
        return sum(hi - lo for lo, hi in self.ranges_to_copy(lo_sectors, hi_sectors))

    def ranges_to_copy(self, lo_sectors: int, hi_sectors: int) -> Iterator[tuple[int, int]]:
        hi = min(hi_sectors, self._array_sectors)
        bits = bytes(self._resync_bits)
        if self.is_for_thin_sync:
            bits = raw.union((bits, bytes(self._withheld_bits)))
        return raw.sector_extents(bits, hi, self._chunk_sectors, lo_sectors=lo_sectors)

    def next_sector_to_copy(self, from_sectors: int) -> int | None:
        return next((lo for lo, _ in self.ranges_to_copy(from_sectors, self._array_sectors)), None)

    def next_dirty_sector(self, from_sectors: int) -> int | None:
        return next((lo for lo, _ in self.dirty_ranges(from_sectors, self._array_sectors)), None)

    def dirty_ranges(self, lo_sectors: int, hi_sectors: int) -> Iterator[tuple[int, int]]:
        bits = raw.union(filter(None, self._read_copies(self.offset_sectors).values()))
        hi = min(hi_sectors, self._array_sectors)
        return raw.sector_extents(bits, hi, self._chunk_sectors, lo_sectors=lo_sectors)

    def _add_resync_bits(self, bits: bytes) -> None:
        for first, end in raw.extents(bits, self._chunk_count):
            raw.set_range(self._resync_bits, first, end)

    def _set_bits_in_md(self, extents: Iterable[tuple[int, int]]) -> None:
        """Set these chunks' bits and flag them for resync. md also lowers `resync_start`."""
        text = ""
        for first, end in extents:
            word = f"{first}-{end - 1} " if end - first > 1 else f"{first} "
            if len(text) + len(word) > SYSFS_WRITE_BYTES_MAX:
                self._array.md.dir.write("bitmap_set_bits", text)
                text = ""
            text += word
            self.may_have_marks = True
            raw.set_range(self._resync_bits, first, end)
        if text:
            self._array.md.dir.write("bitmap_set_bits", text)
        self._array.reads.apply()

    def _read_union(self, offset_sectors: int) -> bytes:
        """Return the union of a slot's copies, or all ones if any copy has a bad sector."""
        found = self._read_copies(offset_sectors)
        if bad := [path for path, bits in found.items() if bits is None]:
            log.warning(UNREADABLE_SLOT_WARNING, self._array.md.name, bad[0], offset_sectors)
            return b"\xff" * self._size_bytes
        return raw.union(filter(None, found.values()))

    def _read_copies(self, offset_sectors: int) -> dict[str, bytes | None]:
        """Return each member's copy of a bitmap slot, by path. Recovering members count too: if a
        host lost its in-sync members, its last writes and their bits may be on no other disk."""
        disks = [(m.device, m.io_path) for m in self._array.table.members_with_role]
        try:
            return {path: self._read_member_bits(one, path, offset_sectors) for one, path in disks}
        except MetadataError as error:
            raise DriverError(
                f"array {self._array.md.name}: bitmap slot at sector {offset_sectors}: {error}"
            ) from error

    def _read_member_bits(self, device: DeviceId, path: str, offset_sectors: int) -> bytes | None:
        read = partial(self._read_bits, path, offset_sectors)
        return self._array.table.direct_io.read(device, path, read)

    def _read_bits(self, path: str, offset_sectors: int) -> bytes | None:
        """Return None for a bad sector. Raise MetadataError if the superblock is unreadable too."""
        slot = offset_sectors * SECTOR, self._size_bytes
        with DeviceReader(path, [slot]) as reader:
            try:
                return bitmap_slot.strip_header(reader.read(*slot))
            except DeviceError:
                reader.read(SUPER_OFFSET_BYTES, BLOCK)
                return None
