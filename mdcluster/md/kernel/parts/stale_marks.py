"""Dropping md's marks of chunks that the cluster has already copied.

md marks a chunk as *needed* after a write to a degraded array, a growth or `bitmap_set_bits`. Only
its own sync removes the mark, and the chunk's bit stays set until then. After another host's sync,
or a copy in user space, each later re-add would therefore copy the chunk again. The driver makes md
load its bitmap again, which keeps the bits and drops the marks (md-bitmap.c, md_bitmap_load).

Guarantee: no bit is lost that a resync or a re-add needs.

* The last commit has an in-sync member in every role, and no sync or resize is due. The members are
  then equal in all marked chunks. md must agree, with all writes drained and no failure pending.
  A later failure concerns only later writes, which set their own marks.
* The driver clears no bit. md does so after its usual delay, as if each chunk had just been
  written, so `FlushMonitor` has flushed the last writes by then.
* md loads one member's copy, and never writes a bit that it believes to be set. So it first marks
  the bits of all copies, which also ends its clearing, and the copies are read back and compared.
* Writes stay suspended while md has no bitmap, even if the daemon dies. The next daemon then finds
  the bitmap missing, and loads it before it resumes them.
* After a failure in mid-reload, md may give a spare a role, and then refuse to load the bitmap. It
  copies nothing, as `sync_max` is 0. The driver detaches that spare, and the next commit adds it.

Since Linux 6.18, a missing bitmap means an unfinished start (`array.py`), so the marks stay there.
"""

import logging
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.md.kernel.parts.shape import ArrayShape
from mdcluster.md.results import DriverError

log = logging.getLogger(__name__)

LOAD_RETRY_S: Final = 1.0


@dataclass(eq=False)
class StaleMarks:
    _shape: ArrayShape
    _committed: ArrayState | None = None

    def committed(self, state: ArrayState) -> None:
        before, self._committed = self._committed or self._shape.md.state, state
        if before.degraded and (slot := self._shape.bitmap.slot):
            slot.may_have_marks = True

    @property
    def are_suspected(self) -> bool:
        """Whether md may have marks, although the last commit leaves nothing to copy."""
        state, slot = self._committed, self._shape.bitmap.slot
        if state is None or slot is None or slot.has_header or not state.trusts_bitmap:
            return False
        has_work = state.degraded or state.sync or needs_sync(state) or state.old_size_sectors
        return slot.may_have_marks and not (has_work or state.readonly)

    @property
    def may_drop(self) -> bool:
        md, table, shape = self._shape.md, self._shape.table, self._shape
        is_writable = md.should_run and shape.admission.writes_allowed and not md.rejects_writes
        is_whole = not (table.vacant_roles or table.recovering_members or table.io_waits_at_gate)
        is_busy = shape.freezer.syncing or shape.ranges.suspend_all_requested
        # The reload clears `resync_start`, which pins a raid10's reads. Marking lowers it, which
        # makes a raid1 read its first member, even a distrusted one (raid1.c, choose_first_rdev).
        is_pinned = shape.reads.passed_over or (shape.reads.pinned and md.state.level == 10)
        return self.are_suspected and is_writable and is_whole and not (is_busy or is_pinned)

    def drop(self) -> None:
        """Drop the marks if that is safe now. After a DriverError, md still has its bitmap."""
        shape, slot = self._shape, self._shape.bitmap.slot
        if slot is None or not self.may_drop:
            return
        if slot.next_dirty_sector(0) is not None:
            with shape.ranges.all_suspended():
                shape.require_no_failed_write()
                slot.mark_dirty_for_resync()
                is_healthy = shape.md.dir.read("degraded") == "0" and slot.has_equal_copies()
                if not (is_healthy and self.may_drop and shape.table.is_idle_and_healthy):
                    return
                try:
                    shape.set_bitmap_location("none", f"+{slot.offset_sectors}")
                finally:
                    shape.ranges.lacks_bitmap = True  # Assume the worst if md cannot be asked.
                    with suppress(DriverError):
                        self.note_missing_bitmap()
                    self.restore_bitmap()
                    shape.roles.remove_spares_with_role()
        slot.forget_marks()
        shape.takeover.forget_growth()

    def hand_over(self) -> None:
        """Spare the next daemon a needless `drop`, which would suspend the array's writes."""
        slot, md = self._shape.bitmap.slot, self._shape.md
        if slot is not None and not (slot.may_have_marks or md.is_stopped):
            with suppress(DriverError):
                self._shape.takeover.save_without_marks()

    def take_over(self, *, has_no_marks: bool) -> None:
        """Use the earlier daemon's word once, as this one may make marks and then be killed.
        A full /run must not keep the daemon from starting, and stale marks only cost time."""
        if has_no_marks and (slot := self._shape.bitmap.slot):
            with suppress(DriverError):
                self._shape.takeover.save()
                slot.may_have_marks = bool(self._shape.table.vacant_roles)

    def note_missing_bitmap(self) -> None:
        """Keep all writes suspended if md lacks its bitmap. `bitmap/location` cannot tell, as it
        stays set if md runs out of memory (md-bitmap.c, location_store)."""
        shape, slot = self._shape, self._shape.bitmap.slot
        is_raw = slot is not None and not slot.has_header
        shape.ranges.lacks_bitmap = is_raw and not shape.md.dir.read("bitmap/can_clear")

    def restore_bitmap(self) -> None:
        """Load a missing bitmap. Never give up, since neither a write nor a sync may go without."""
        shape, slot, problem = self._shape, self._shape.bitmap.slot, ""
        while slot is not None and shape.ranges.lacks_bitmap and not shape.md.is_stopped:
            try:
                shape.roles.remove_spares_with_role()
                shape.set_bitmap_location("none", f"+{slot.offset_sectors}")
                shape.ranges.lacks_bitmap = False
            except DriverError as error:
                if str(error) != problem:
                    problem = str(error)
                    log.error("array %s: writes stay suspended: %s", shape.md.name, error)
                time.sleep(LOAD_RETRY_S)
