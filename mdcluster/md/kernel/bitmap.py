"""The write-intent bitmap of a kernel array: this node's slot, if it has one."""

from dataclasses import dataclass

from mdcluster.md.kernel.bits import AGE_S, OwnSlot
from mdcluster.md.kernel.reads import ReadPolicy
from mdcluster.md.kernel.record import Record
from mdcluster.md.kernel.state import ArrayDevice
from mdcluster.md.kernel.table import MemberTable


@dataclass(eq=False)
class Bitmap:
    md: ArrayDevice
    table: MemberTable
    record: Record
    reads: ReadPolicy
    slot: OwnSlot | None = None

    def mark_what_md_copies(self) -> None:
        """Before a bitmap sync, mark the extra chunks that md copies, so that they get suspended.

        While a role is vacant, other nodes suspend every range anyway (`core/leader/resync.py`).
        While a new member recovers, md does not use the bitmap.
        """
        assert self.slot is not None
        if not all(m.entry.by_bitmap for m in self.table.recovering):
            return
        if self.record.copies_all and not self.table.vacant:
            self.slot.set(0, self.md.geometry.array_sectors)
        elif self.table.was_degraded:
            self.slot.merge_own()

    def configure(self, slot_offset_sectors: int, *, has_head: bool, fresh: bool = False) -> None:
        """Prepare the slot and md's bitmap settings. The caller then writes `bitmap/location`."""
        self.slot = OwnSlot(self, slot_offset_sectors, has_head=has_head)
        for member in self.table.members.values():
            if not member.failed:
                self.slot.lay_out(member.path, fresh=fresh)
        if not has_head:
            put = self.md.dir.write
            put("bitmap/metadata", "external")
            put("bitmap/chunksize", self.md.state.bitmap_chunk_sectors * 512)
            put("bitmap/time_base", AGE_S)
            put("bitmap/space", self.slot.size_sectors)  # This keeps the chunk size on a resize.
        self.slot.load()
        self.use(self.slot)

    def is_in_use(self) -> bool:
        exists = (self.md.dir.path / "bitmap/location").exists()
        return exists and self.md.dir.read("bitmap/location") != "none"

    def use(self, slot: OwnSlot | None) -> None:
        self.slot = slot
        self.record.slot_offset_sectors = -1 if slot is None else slot.offset_sectors
        self.record.save()
