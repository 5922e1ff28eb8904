"""How a pass uses the bitmaps: what it merges first, and whether it may skip clean chunks.

* Before md copies by a bitmap it ignores positions, so the bits must be durable first: all that
  is left of a resync, and the slots of dead nodes and re-added members.
* While a member may still be re-added, every recovery first merges all slots into the writer's,
  even a full recovery. The recovered member may outlive all others, and a node that was stopped
  when it was attached has not written its slot there (docs/adr/0021).
"""

from mdcluster.core.model import ArrayState, Life, Member, MemberState, SyncKind
from mdcluster.core.rules.geometry import awaits_re_add, vacant_roles


class BitmapUse:
    """For one pass, which keeps `state` current.

    merge_all: another writer began the pass, and its slot may hold the only copy of merged bits.
    """

    def __init__(self, state: ArrayState, kind: SyncKind, me: Life, merge_all: bool) -> None:
        self.state = state
        self._recovers = kind is SyncKind.RECOVER
        self._resyncs = kind is SyncKind.RESYNC
        dirty = tuple(slot for slot in state.slots if slot.dirty)
        self.dirty_slots = () if self._recovers else dirty
        # A write of this node that the returning member missed may still be blocked. Its bit is
        # on disk, but md marks the chunk for copying only when the write ends.
        own_too = self._recovers and any(m.by_bitmap for m in state.writable)
        every = tuple(slot for slot in state.slots if own_too or slot.life != me)
        merged = every if merge_all or self._recovers else dirty
        self.slots_to_merge = tuple(sorted({*state.kept_slots, *(s.index for s in merged)}))

    @property
    def skips_clean(self) -> bool:
        """Whether clean ranges need no copying: not for a resync, nor for a new member."""
        if self._recovers:
            return all(m.by_bitmap for m in self._recovering)
        return bool(self.dirty_slots)

    @property
    def marks_all(self) -> bool:
        """Whether everything has to be copied although md goes by its bitmap."""
        if self._recovers:
            return self.skips_clean and any(m.full_recovery for m in self._recovering)
        return self._resyncs

    @property
    def hands_on_bits(self) -> bool:
        """Whether the recovering members need all slots' bits for the sake of an absent member."""
        return self._recovers and awaits_re_add(self.state)

    @property
    def notes_writes(self) -> bool:
        """Whether md also copies what this node writes meanwhile: while a role is vacant, and on
        newer kernels while a member recovers (drivers/md/md-bitmap.c, bitmap_endwrite)."""
        return bool(self._recovering or vacant_roles(self.state))

    @property
    def resume_sectors(self) -> int:
        """Below this, interrupted full recoveries need only what the bitmaps show."""
        members = self._recovering if self._recovers else ()
        return min((m.resume_sectors for m in members if m.full_recovery), default=0)

    @property
    def _recovering(self) -> list[Member]:
        return [m for m in self.state.members if m.state is MemberState.RECOVERING]
