"""Changes to the shape of a running kernel array: its roles, its size and its bitmap."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial

from mdcluster.host.blockdev import read_attribute
from mdcluster.md.kernel.device.array_device import RECHECK_DELAY_S, ArrayDevice, run_in_thread
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_state import TakeoverState
from mdcluster.md.kernel.parts.admission import WriteAdmission
from mdcluster.md.kernel.parts.bitmap import Bitmap
from mdcluster.md.kernel.parts.freezer import Freezer
from mdcluster.md.kernel.parts.read_policy import ReadPolicy
from mdcluster.md.kernel.parts.roles import MemberRoles
from mdcluster.md.kernel.parts.suspended_ranges import SuspendedRanges
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError


@dataclass(eq=False)
class ArrayShape:
    md: ArrayDevice
    table: MemberTable
    takeover: TakeoverState
    admission: WriteAdmission
    ranges: SuspendedRanges
    freezer: Freezer
    reads: ReadPolicy
    bitmap: Bitmap
    roles: MemberRoles
    _inherited_size_sectors = 0  # the size that an interrupted growth has already given md

    def set_raid_disks(self, raid_disks: int) -> None:
        """Change a raid1's number of roles, and close gaps between them (raid1.c, raid1_reshape).
        md may enter write-pending meanwhile (md_allow_write), so this method ends that state."""
        if self.md.state.level != 1:
            raise DriverError(
                f"array {self.md.name}: cannot change the number of devices of a raid10"
            )
        with_role = [m for m in self.table.members.values() if m.dir.slot >= 0]
        if self.freezer.syncing or len(with_role) > raid_disks:
            why = (
                "a sync is running"
                if self.freezer.syncing
                else f"{len(with_role)} members have a role"
            )
            raise DriverError(
                f"array {self.md.name}: cannot change to {raid_disks} raid devices: {why}"
            )
        if raid_disks == self.md.state.raid_disks and any(m.failed for m in with_role):
            raise DriverError(f"array {self.md.name}: a faulty member still has its role")
        # md renumbers the roles only if `raid_disks` changes, so an unchanged value is raised by
        # one and lowered again. Lowering it first would let md clear bitmap bits.
        same = self.md.state.raid_disks == raid_disks
        with self.ranges.all_suspended():
            for number in (raid_disks + 1, raid_disks) if same else (raid_disks,):
                run_in_thread(
                    partial(self.md.dir.write, "raid_disks", number),
                    self.admission.end_write_pending_while_suspended,
                )
        self.table.was_degraded = True
        self.md.state = replace(self.md.state, raid_disks=raid_disks)
        self.md.geometry = geometry_of(self.md.state)
        for member in with_role:
            member.entry = replace(member.entry, role=member.dir.slot)
        self.takeover.save()

    def set_size(self, size_sectors: int, visible_sectors: int) -> None:
        """Use `size_sectors` of each member, and expose `visible_sectors` of that to applications.
        `array_size` is lowered first, since md never uses less than it exposes (raid1_resize). A
        spectator changes only `array_size` (update_size), and grows when its array is restarted."""
        if size_sectors != self.md.state.size_sectors and not self.md.read_only:
            self._check_size(size_sectors)
            self.set_visible_size(min(visible_sectors, self.md.visible_sectors))
            self._set_component_size(size_sectors)
        if visible_sectors < self.md.state.size_sectors:
            self.set_visible_size(visible_sectors)
        else:
            self.md.dir.write("array_size", "default")
            self.md.visible_sectors = self.md.state.size_sectors

    def forget_interrupted_growth(self, old_sectors: int | None) -> None:
        """Report the old size if the earlier daemon may have died before it set the bits of the new
        space. `set_size` then runs again. Such a death leaves all writes suspended."""
        md, old = self.md, old_sectors
        if old is None or not md.visible_sectors <= old < md.state.size_sectors:
            return
        lo, hi = md.dir.suspended_sectors
        if lo == 0 and hi >= md.geometry.array_sectors_of(old):
            self._inherited_size_sectors = md.state.size_sectors
            md.state = replace(md.state, size_sectors=old)
            md.geometry = geometry_of(md.state)

    def set_visible_size(self, size_sectors: int) -> None:
        shown = self.md.geometry.array_sectors_of(size_sectors)
        self.md.dir.write("array_size", shown // 2)
        self.md.visible_sectors = size_sectors

    def _set_component_size(self, size_sectors: int) -> None:
        """Set `component_size`. md drains all I/O and keeps only the bits flagged for resync
        (md-bitmap.c, md_bitmap_resize), so a degraded array flags all its bits before a shrink."""
        if grows := size_sectors > self.md.state.size_sectors:
            self.reload_gates()
            for member in self.table.members.values():
                member.dir.write("size", size_sectors // 2)
        elif self.bitmap.slot is not None and self.table.was_degraded:
            self.bitmap.slot.mark_dirty_for_resync()
        self.takeover.has_unsynced_growth |= grows
        self.takeover.save()
        with self.ranges.all_suspended():
            if size_sectors != self._inherited_size_sectors:  # Each resize drops bits.
                self.md.dir.write("component_size", size_sectors // 2)
            self._inherited_size_sectors = 0
            self.md.state = replace(self.md.state, size_sectors=size_sectors)
            self.md.geometry = geometry_of(self.md.state)
            if (slot := self.bitmap.slot) is not None:
                slot.resize()
                if grows:
                    # md takes the new chunks for dirty without writing their bits, so no write
                    # there would set one (md-bitmap.c, md_bitmap_startwrite).
                    with self.roles.guard_bitmap_update():
                        slot.restore_resync_bits()
        self.reads.apply()

    def reload_gates(self) -> None:
        gates = [m.gate for m in self.table.members.values() if m.gate and not m.failed]
        if outdated := [
            x for x in gates if x.device.is_smaller_than_disk or x.device.drops_flushes
        ]:
            with self._writes_drained():
                for gate in outdated:
                    gate.reload()

    def add_guards(self) -> None:
        self.takeover.save()  # From now on, an older release must not take the gates over.
        with self._writes_drained():
            for member in self.table.unguarded_members:
                assert member.gate is not None
                member.gate.add_guard(member.entry.data_offset_sectors)

    @contextmanager
    def _writes_drained(self) -> Iterator[None]:
        with self.ranges.all_suspended():
            self.md.wait_until(
                lambda: self.table.is_idle_and_healthy, "md did not finish its writes"
            )
            yield

    def _capacity_sectors(self, member: AttachedMember) -> int:
        disk = self.md.root / "dev/block" / f"{member.disk_number[0]}:{member.disk_number[1]}"
        now = int(read_attribute(disk, "size") or 0) - member.entry.data_offset_sectors
        return max(now, member.entry.data_size_sectors)

    def _check_size(self, size_sectors: int) -> None:
        members = (m for m in self.table.members.values() if not m.failed)
        small = [m for m in members if self._capacity_sectors(m) < size_sectors]
        why = ""
        if self.freezer.syncing:
            why = "a sync is running"
        elif small:
            why = f"{small[0].path} has {self._capacity_sectors(small[0])}"
        elif self.bitmap.slot is not None and not self.bitmap.slot.is_large_enough_for(
            size_sectors
        ):
            why = "its bitmap slot does not cover that size"
        if why:
            raise DriverError(
                f"array {self.md.name}: cannot use {size_sectors} sectors of each member: {why}"
            )

    def set_bitmap(self, slot_offset_sectors: int, chunk_sectors: int = 0) -> None:
        """Add a bitmap to the running array, or remove it if the offset is -1."""
        if self.freezer.syncing:
            raise DriverError(f"array {self.md.name}: cannot change its bitmap during a sync")
        with self.ranges.all_suspended():
            self.require_no_failed_write()
            try:
                if slot_offset_sectors < 0:
                    self.set_bitmap_location("none")
                else:
                    fresh = chunk_sectors not in (0, self.md.state.bitmap_chunk_sectors)
                    if fresh:
                        self.md.state = replace(self.md.state, bitmap_chunk_sectors=chunk_sectors)
                    has_header = not (self.md.dir.path / "bitmap/metadata").exists()
                    self.bitmap.configure(slot_offset_sectors, has_header=has_header, fresh=fresh)
                    self.set_bitmap_location(f"+{slot_offset_sectors}")
            finally:
                self.bitmap.set_slot(self.bitmap.slot if self.bitmap.is_in_use() else None)

    def require_no_failed_write(self) -> None:
        """Raise if a write has failed: a raid1 counts it as drained, and a new bitmap lacks it."""
        for gap_s in (0, RECHECK_DELAY_S):
            time.sleep(gap_s)
            self.md.wait_until(lambda: self.md.raid_thread_idle, "md did not finish its writes")
            self.admission.raise_if_writes_blocked()

    def set_bitmap_location(self, *locations: str) -> None:
        """Set `bitmap/location`, which md refuses while frozen (md-bitmap.c, location_store). The
        array is unfrozen meanwhile, but `sync_max` keeps md from copying."""
        self.roles.prevent_auto_recovery()
        self.freezer.disable_refreeze()
        with self.reads.resync_start_cleared():
            try:
                self.freezer.start_sync_action("idle")
                for one in locations:
                    self.table.retry_while_busy(partial(self.md.dir.write, "bitmap/location", one))
            finally:
                self.freezer.freeze()
