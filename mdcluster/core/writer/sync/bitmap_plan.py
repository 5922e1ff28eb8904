"""A sync's use of the bitmaps: which slots it merges first, and whether it skips clean chunks.

* With a bitmap, md copies only dirty chunks, so the bits must be durable before the copy starts.
  They mark the rest of a resync, dead nodes' writes, and writes that re-added members missed.
* While a member may still be re-added, even a full recovery first merges all slots into the
  writer's. The recovered member may outlive all others, and it lacks the slot of any node that was
  stopped when the member was attached (docs/adr/resync.md).
"""

from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.rules.geometry import awaits_re_add, vacant_roles


class BitmapPlan:
    """Decides which bitmap slots a sync merges into the writer's. `merge_all` merges every node's
    slot, because an earlier writer began the sync and may have merged bits into its own."""

    def __init__(self, state: ArrayState, kind: SyncKind, me: Incarnation, merge_all: bool) -> None:
        self.state = state
        self._is_recovery = kind is SyncKind.RECOVER
        self._is_resync = kind is SyncKind.RESYNC
        dirty = tuple(slot for slot in state.slots if slot.dirty)
        self.dirty_slots = () if self._is_recovery else dirty
        # The writer's own slot is merged too: a write that a re-added member missed may still be
        # blocked. That write's bit is on disk, but md marks the chunk only when the write ends.
        own_too = self._is_recovery and any(m.bitmap_covered for m in state.writable)
        every = tuple(slot for slot in state.slots if own_too or slot.incarnation != me)
        merged = every if merge_all or self._is_recovery else dirty
        self.slots_to_merge = tuple(sorted({*state.reserved_slots, *(s.index for s in merged)}))

    @property
    def skips_clean_chunks(self) -> bool:
        if self._is_recovery:
            return all(m.bitmap_covered for m in self._recovering_members)
        return bool(self.dirty_slots)

    @property
    def marks_rest_dirty(self) -> bool:
        """Whether the remaining range must be marked dirty, so that md copies all of it."""
        if self._is_recovery:
            return self.skips_clean_chunks and any(
                m.full_recovery for m in self._recovering_members
            )
        return self._is_resync

    @property
    def merges_all_slots(self) -> bool:
        """Whether a recovery must merge all slots, because an absent member may be re-added."""
        return self._is_recovery and awaits_re_add(self.state)

    @property
    def recopies_local_writes(self) -> bool:
        """Whether md also marks this node's new writes for copying. It does while a role is vacant
        and, on newer kernels, during a recovery (drivers/md/md-bitmap.c, `bitmap_endwrite`)."""
        return bool(self._recovering_members or vacant_roles(self.state))

    @property
    def resume_sectors(self) -> int:
        """The position that an interrupted full recovery had reached, or 0."""
        members = self._recovering_members if self._is_recovery else ()
        return min((m.resume_sectors for m in members if m.full_recovery), default=0)

    @property
    def _recovering_members(self) -> list[Member]:
        return [m for m in self.state.members if m.state is MemberState.RECOVERING]
