"""The write-intent bitmap of a kernel array: this node's slot, if it has one."""

from dataclasses import dataclass

from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_state import TakeoverState
from mdcluster.md.kernel.parts.local_slot import BIT_CLEAR_DELAY_S, LocalBitmapSlot
from mdcluster.md.kernel.parts.read_policy import ReadPolicy


@dataclass(eq=False)
class Bitmap:
    md: ArrayDevice
    table: MemberTable
    takeover: TakeoverState
    reads: ReadPolicy
    slot: LocalBitmapSlot | None = None

    def mark_chunks_md_will_copy(self) -> None:
        """Set the bits of chunks that md will copy although the bitmap does not ask for it, so that
        other nodes suspend writes there. While a role is vacant, they suspend every window anyway
        (`core/writer/sync/job.py`). While a new member recovers, md does not use the bitmap."""
        assert self.slot is not None
        if not all(m.entry.bitmap_covered for m in self.table.recovering_members):
            return
        by_md = not self.slot.is_for_thin_sync
        if by_md and self.takeover.full_sync and not self.table.vacant_roles:
            self.slot.set(0, self.md.geometry.array_sectors)
        elif self.table.was_degraded:
            self.slot.mark_dirty_for_resync()

    def configure(self, slot_offset_sectors: int, *, has_header: bool, fresh: bool = False) -> None:
        """Prepare the slot and md's bitmap settings. The caller then writes `bitmap/location`."""
        self.slot = LocalBitmapSlot(self, slot_offset_sectors, has_header=has_header)
        for member in self.table.members.values():
            if not member.failed:
                self.slot.convert_format_on_member(member.device, member.io_path, fresh=fresh)
        if not has_header:
            put = self.md.dir.write
            put("bitmap/metadata", "external")
            put("bitmap/chunksize", self.md.state.bitmap_chunk_sectors * 512)
            put("bitmap/time_base", BIT_CLEAR_DELAY_S)
            put("bitmap/space", self.slot.size_sectors)  # Unset, a resize may enlarge the chunks.
        self.slot.load()
        self.set_slot(self.slot)

    def is_in_use(self) -> bool:
        exists = (self.md.dir.path / "bitmap/location").exists()
        return exists and self.md.dir.read("bitmap/location") != "none"

    def set_slot(self, slot: LocalBitmapSlot | None) -> None:
        self.slot = slot
        self.takeover.slot_offset_sectors = -1 if slot is None else slot.offset_sectors
        self.takeover.save()
