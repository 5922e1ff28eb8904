"""Attaching and removing the members of a kernel array, and giving them roles.

Every member gets the flag `external_bbl` before it has a role. md then blocks every failed write,
and not only the first.
"""

import errno
import logging
import os
import stat
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial

from mdcluster.core.model.array import Member, MemberState
from mdcluster.core.model.ids import DeviceId
from mdcluster.host import disk_io
from mdcluster.host.blockdev import is_error_gate
from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_state import TakeoverState
from mdcluster.md.kernel.error_gates.gates import Disk, is_reachable
from mdcluster.md.kernel.error_gates.redirect import is_held_only_by_redirects
from mdcluster.md.kernel.linux.sysfs import MemberDir
from mdcluster.md.kernel.parts import read_only
from mdcluster.md.kernel.parts.admission import WriteAdmission
from mdcluster.md.kernel.parts.bad_blocks import BadBlocks
from mdcluster.md.kernel.parts.bitmap import Bitmap
from mdcluster.md.kernel.parts.freezer import Freezer
from mdcluster.md.kernel.parts.read_policy import ReadPolicy
from mdcluster.md.kernel.parts.suspended_ranges import SuspendedRanges
from mdcluster.md.results import DriverError, MemberLostError

log = logging.getLogger(__name__)


@dataclass(eq=False)
class MemberRoles:
    md: ArrayDevice
    table: MemberTable
    takeover: TakeoverState
    admission: WriteAdmission
    ranges: SuspendedRanges
    freezer: Freezer
    reads: ReadPolicy
    bitmap: Bitmap
    bad_blocks: BadBlocks

    def attach(self, entry: Member, path: str) -> AttachedMember:
        """Attach a disk. An in-sync member gets its role now, and others later by `give_role`."""
        number = _device_number(path)
        member_dir = self.md.member_dir(number)
        if member_dir.path.exists():  # Without our udev rule, `mdadm -I` may have added the disk.
            self._detach(member_dir, number)
            self._wait_until_closed(path)
        if self.bitmap.slot is not None:
            self.bitmap.slot.convert_format_on_member(entry.device, path)
        member = AttachedMember(
            entry, path, number, member_dir, committed_in_sync=entry.state is MemberState.IN_SYNC
        )
        gates = self.table.gates
        # md itself cannot open a disk that an earlier daemon's redirect holds.
        if gates and (self.table.uses_error_gates or is_held_only_by_redirects(number)):
            for unknown in filter(_is_gate, self.table.unknown_devices):
                self._remove_unknown_device(unknown)
            member.gate = gates.create(Disk(path, number), entry.data_offset_sectors)
            member.dir = member_dir = self.md.member_dir(member.md_major_minor)
        number = member.md_major_minor
        try:
            self.md.dir.write("new_dev", f"{number[0]}:{number[1]}")
            member_dir.write("offset", entry.data_offset_sectors)
            member_dir.write("size", self.md.state.size_sectors // 2)
            member_dir.write("state", "external_bbl")
            self.bad_blocks.add_to_member(member)
            if member.committed_in_sync:
                member_dir.write("slot", entry.role)
        except DriverError:
            if member_dir.path.exists():
                self._detach(member_dir, number)
            if member.gate and self.table.gates:
                self.table.gates.remove(member.gate)
            raise
        self.table.add(member)
        self.takeover.save()
        return member

    def reattach(self, member: AttachedMember) -> None:
        """Detach and attach a member, to give it an error gate or an empty bad block list. Writes
        are suspended meanwhile. If this daemon dies in between, the next daemon adds the member."""
        affected = member, *self.table.recovering_members
        if self.table.is_last_in_sync_copy(member) or not all(map(self._answers, affected)):
            return
        with self.ranges.all_suspended():
            self.md.wait_until(
                lambda: self.table.is_idle_and_healthy, "md did not finish its writes"
            )
            if self.bitmap.slot is not None:
                for one in affected:  # With a bad sector in its slot, a member could not return.
                    self.bitmap.slot.convert_format_on_member(one.device, one.io_path)
            with self._recovering_members_detached(other_than=[member]):
                self._put_back(member)
            if member.device not in self.table.left_detached:
                log.info("array %s: %s was attached again", self.md.name, member.path)
            self.admission.end_write_pending_while_suspended()

    def _answers(self, member: AttachedMember) -> bool:
        read = partial(is_reachable, member.disk)
        return self.table.direct_io.read(member.device, member.path, read)

    @contextmanager
    def _recovering_members_detached(
        self, other_than: Collection[AttachedMember]
    ) -> Iterator[None]:
        """Keep md from recovering these members by itself, and from moving a replacement into its
        original's role. They miss no write, since all writes are suspended meanwhile."""
        recovering = [m for m in self.table.recovering_members if m not in other_than]
        with ExitStack() as detached:
            if recovering:
                detached.enter_context(self.ranges.all_suspended())
                detached.callback(self.admission.end_write_pending_while_suspended)
            for member in recovering:
                detached.callback(self._put_back, member)
                self._take_out(member)
            yield

    def _put_back(self, member: AttachedMember) -> None:
        """Attach a member anew, after detaching it if necessary. Writes must be suspended.

        The member must miss no write, so this gives up only once a commit has dropped it. Writes
        then stay suspended until `unblock`, when every node has applied that commit.
        """
        problem = ""
        while not self._is_reattached(member):
            try:
                self._take_out(member)
                self._wait_until_closed(member.io_path)
                self.add(member.entry, member.io_path)
            except DriverError as error:
                if self.table.is_dropped(member.device):
                    self.table.left_detached |= {member.device}
                    self.table.was_degraded = True
                    self.reads.set_read_error_policy()
                    return
                if str(error) != problem:
                    problem = str(error)
                    log.error("array %s: writes stay suspended: %s", self.md.name, error)
                time.sleep(1)

    def _is_reattached(self, old: AttachedMember) -> bool:
        new = self.table.members.get(old.device)
        return new is not None and new is not old and new.dir.slot == old.entry.role

    def _take_out(self, member: AttachedMember) -> None:
        if self.table.members.get(member.device) is member:
            member.set_in_transition(True)
            if member.entry.role >= 0:
                self.md.set_faulty(member.md_major_minor)
                member.dir.write("state", "-blocked")
                self.admission.end_write_pending_while_suspended()
            self._detach(member.dir, member.md_major_minor)
            self.table.remove(member.device)
            self.takeover.save()

    def _wait_until_closed(self, path: str) -> None:
        """Wait until md's work queue has closed a removed disk, so an error gate can open it."""
        if self.table.uses_error_gates:
            self.md.wait_until(
                lambda: not _is_open_exclusively(path), f"md did not let go of {path}"
            )

    def remove(self, device: DeviceId) -> None:
        """Remove a faulty member or a spare. While writes are blocked, `activate` does it later."""
        member = self.table.require_member(device)
        if member.entry.role >= 0 and not member.failed and "faulty" not in member.dir.flags:
            raise DriverError(f"array {self.md.name}: {member.path} is in use, fail it first")
        self.admission.run_or_postpone(f"remove {device}", partial(self._remove, member))

    def _remove(self, member: AttachedMember) -> None:
        if member not in self.table.members.values():
            return
        if member.gate_holds_io and member.entry.role >= 0:
            self.admission.raise_if_writes_blocked()
        with self.ranges.suspended_if_md_drains():
            member.set_in_transition(member.entry.role < 0)  # Do not report a spare as failed.
            self._detach(member.dir, member.md_major_minor)
        self.table.remove(member.device)
        self.takeover.save()

    def _detach(self, member_dir: MemberDir, number: tuple[int, int]) -> None:
        """Set a device faulty, then remove it. "remove" alone would give a spare a vacant role, and
        then find it busy (md.c, state_store and remove_and_add_spares)."""
        running = self.md.dir.state != "inactive"
        if running and self.md.read_only:
            read_only.set_faulty(self.md, member_dir, number)
        elif running and "faulty" not in member_dir.flags:
            self.md.set_faulty(number)
        self.table.retry_while_busy(partial(member_dir.write, "state", "remove"))

    def add(self, entry: Member, path: str) -> None:
        """Add a spare, a recovering member or an in-sync member, or give a spare its role."""
        if self.reads.blocked:
            return
        spare = self.table.members.get(entry.device)
        if spare is not None and (spare.entry.role >= 0 or spare.failed or entry.role < 0):
            raise DriverError(f"array {self.md.name}: {path} is already attached")
        self._check_role(entry)
        wanted = replace(entry, state=MemberState.RECOVERING) if entry.role >= 0 else entry
        if spare is None:
            if entry.bitmap_covered and self.bitmap.slot is not None:
                self.bitmap.slot.merge_from_member(entry.device, path)
            with self.ranges.suspended_if_md_drains():
                member = self.attach(wanted, path)
        else:
            member = spare
        before, member.entry = member.entry, wanted
        if entry.role < 0:
            return
        self.bad_blocks.add_to_member(member)
        if self.md.read_only:  # Nothing is written, so a member needs no role until it is in sync.
            self._mark_in_sync([member] if entry.state is MemberState.IN_SYNC else [])
            return
        try:
            in_sync = entry.state is MemberState.IN_SYNC
            self.give_role(member, None if in_sync else 0)
            if in_sync:
                with self.ranges.suspended_if_md_drains():
                    self._finish_recovery([member])
                member.committed_in_sync, member.entry = True, entry
            self.reads.apply()
        except DriverError:
            if spare is not None and member.dir.slot < 0:
                member.entry = before  # Keep it as a spare. Removal would wait for blocked writes.
            elif member.dir.slot < 0:
                self._detach(member.dir, member.md_major_minor)
                self.table.remove(entry.device)
                self.takeover.save()
            raise

    def _check_role(self, entry: Member) -> None:
        """Raise DriverError if another member has the role, unless `entry` is its replacement."""
        same = [m for m in self.table.members.values() if m.entry.role == entry.role >= 0]
        others = [m for m in same if not (m.failed or "faulty" in m.dir.flags)]
        if others and not (entry.replacement and [m.committed_in_sync for m in others] == [True]):
            raise DriverError(
                f"array {self.md.name}: role {entry.role} belongs to {others[0].path}"
            )

    def give_role(self, member: AttachedMember, valid_sectors: int | None) -> None:
        """Give a member its role. Its data is valid below `valid_sectors`, or everywhere if None.
        Writing "insync" before `slot` makes md recover by the bitmap (md.c, slot_store and
        saved_raid_disk). If another member has the role, md treats this member as its replacement,
        until the recovery ends or the other member is faulty and removed."""
        member.dir.write("recovery_start", "none" if valid_sectors is None else valid_sectors)
        if member.entry.bitmap_covered and valid_sectors is not None:
            member.dir.write("state", "insync")
        else:
            self.takeover.set_full_sync(True)
        for other in self.table.members.values():
            if other is not member and other.dir.slot == member.entry.role:
                other.dir.write("state", "want_replacement")
        with self.reads.resync_start_cleared() if self.md.state.level == 10 else nullcontext():
            member.dir.write("slot", member.entry.role)

    def mark_in_sync(self, devices: Iterable[DeviceId]) -> None:
        """Mark recovered members as in sync, so that reads may use them. All writes are suspended
        meanwhile. If a member failure is blocking writes, `activate` does this later."""
        members = [self.table.require_member(device) for device in devices]
        for member in members:
            if member.failed or member.entry.role < 0:
                what = "failed" if member.failed else "a spare"
                kind = MemberLostError if member.failed else DriverError
                raise kind(f"array {self.md.name}: {member.path} is {what}, not recovered")
        names = " ".join(member.device for member in members)
        self.admission.run_or_postpone(f"activate {names}", partial(self._mark_in_sync, members))

    def _mark_in_sync(self, recovered: Iterable[AttachedMember]) -> None:
        members = [m for m in recovered if m in self.table.members.values() and not m.failed]
        fresh = [m for m in members if "in_sync" not in m.dir.flags]
        if self.md.read_only:
            for member in fresh:
                read_only.make_readable(self.reads, member)
        elif fresh:
            with self.ranges.all_suspended(), self._ignoring_replaced_members(fresh):
                self.set_recovery_start(fresh, None)
                self._finish_recovery(fresh)
        for member in members:
            member.committed_in_sync = True
            member.entry = replace(member.entry, state=MemberState.IN_SYNC, replacement=False)
        self.reads.apply()

    @contextmanager
    def _ignoring_replaced_members(self, fresh: Iterable[AttachedMember]) -> Iterator[None]:
        """Keep `ArrayWatcher` from reporting the old members that md fails after a `--replace`."""
        roles = {m.entry.role for m in fresh if m.entry.replacement}
        replaced = [m for m in self.table.in_sync_members if m.entry.role in roles]
        for member in replaced:
            member.set_in_transition(True)
        try:
            yield
        except DriverError:
            for member in replaced:
                member.set_in_transition(False)
            raise

    def replaced_members(self) -> list[AttachedMember]:
        """Return the faulty raid10 members that still share a role with their replacement. md then
        ignores the replacement (raid10.c, _enough), and would fail all I/O if its mirror failed."""
        if self.md.state.level != 10:
            return []
        members = self.table.members.values()
        roles = {m.entry.role for m in members if m.committed_in_sync and not m.failed}
        out = (m for m in members if m.failed and m.dir.slot in roles)
        return [m for m in out if "faulty" in m.dir.flags and "blocked" not in m.dir.flags]

    def vacate_role(self, member: AttachedMember) -> None:
        with self.ranges.all_suspended():
            self.table.retry_while_busy(partial(member.dir.write, "slot", "none"))
            self.admission.end_write_pending_while_suspended()

    def set_recovery_start(
        self, members: Iterable[AttachedMember], valid_sectors: int | None
    ) -> None:
        """Set the members' `recovery_start`, which md accepts only while a member has no role."""
        for member in members:
            with self._without_role(member, valid_sectors):
                pass

    @contextmanager
    def _without_role(self, member: AttachedMember, valid_sectors: int | None) -> Iterator[None]:
        """Take a member out of its role temporarily. The caller must suspend all writes."""
        member.set_in_transition(True)
        try:
            self.md.set_faulty(member.md_major_minor)
            member.dir.write("state", "-blocked")
            if self.admission.writes_allowed:
                self.md.dir.write("array_state", "active")
            self.table.retry_while_busy(partial(member.dir.write, "slot", "none"))
            member.dir.write("state", "re-add")
            try:
                yield
            finally:
                self.give_role(member, valid_sectors)
        finally:
            member.set_in_transition(False)

    @contextmanager
    def guard_bitmap_update(self) -> Iterator[None]:
        """Protect recovering members while the caller sets bitmap bits. Setting bits lowers
        `resync_start`, above which a raid1 reads its first member. Since Linux 6.9 that may be a
        recovering member (raid1.c, choose_first_rdev), so such members briefly lose their roles. In
        a degraded array they also get a full copy of the bitmap, because one of them may be the
        only member left when the missing member returns."""
        exposed = [m for m in self.table.recovering_members if not m.entry.replacement]
        if self.md.state.level != 1 or self.md.is_linux_6_1:
            exposed = []
        shared = (
            self.bitmap.slot if self.table.recovering_members and self.table.vacant_roles else None
        )
        if not exposed and shared is None:
            yield
            return
        with self.ranges.all_suspended(), ExitStack() as roles:
            for member in exposed:
                roles.enter_context(self._without_role(member, 0))
            try:
                yield
                if shared is not None:
                    shared.write_union_to_members()
            finally:
                if exposed:
                    self.reads.clear_resync_start()

    def prevent_auto_recovery(self) -> None:
        """Keep md from starting its own recovery. After a failed `--replace`, md would recover onto
        any spare (raid1.c, raid1_add_disk). It would also give a vacant role to a non-member."""
        for member_dir in self.table.unknown_devices:
            self._remove_unknown_device(member_dir)
        replaced = {m.entry.role for m in self.table.members.values() if m.entry.replacement}
        for member in self.table.members.values():
            if member.committed_in_sync and not member.failed and member.entry.role not in replaced:
                member.set_flag("want_replacement", "want_replacement", on=False)

    def remove_spares_with_role(self) -> None:
        """Remove the spares that md has begun to recover by itself. The array must be frozen."""
        for member in self.table.members.values():
            if member.entry.state is MemberState.SPARE and member.dir.slot >= 0:
                self.takeover.set_full_sync(True)
                member.set_in_transition(True)
                self.md.set_faulty(member.md_major_minor)
                member.dir.write("state", "-blocked")
                self._detach(member.dir, member.md_major_minor)
                self.table.remove(member.device)
                self.takeover.save()

    def _remove_unknown_device(self, member_dir: MemberDir) -> None:
        """Remove a device left by an interrupted `attach` or by `mdadm -I`. mdadm sets no data
        offset, so a recovery would overwrite the superblock (md.c, md_add_new_disk)."""
        log.warning("array %s: removed %s, which is not a member", self.md.name, member_dir.name)
        with self.ranges.suspended_if_md_drains():
            if "faulty" not in member_dir.flags:  # "remove" would give a working spare a role.
                member_dir.write("state", "faulty")
            self.table.retry_while_busy(partial(member_dir.write, "state", "remove"))

    @contextmanager
    def _spares_detached(self) -> Iterator[None]:
        """Keep this host's md from recovering a spare into a role that `--split` keeps vacant."""
        spares = [m for m in self.table.members.values() if m.entry.role < 0 and not m.failed]
        if not spares or not self.table.vacant_roles:
            yield
            return
        with self.ranges.all_suspended(), ExitStack() as detached:
            for spare in spares:
                self._remove(spare)
                detached.callback(self.attach, spare.entry, spare.io_path)
            yield

    def _finish_recovery(self, members: Collection[AttachedMember]) -> None:
        """Run an empty recovery, so that md marks `members` as in sync and does nothing else."""
        done = [m for m in self.table.recovering_members if "in_sync" in m.dir.flags]
        with self._recovering_members_detached(other_than=[*members, *done]):
            self._run_empty_recovery(members)

    def _run_empty_recovery(self, members: Iterable[AttachedMember]) -> None:
        self.prevent_auto_recovery()
        self.freezer.disable_refreeze()
        with self._spares_detached(), self.reads.resync_start_cleared():
            try:
                self.md.dir.write("sync_max", "max")
                self.freezer.start_sync_action("recover")
                self.md.wait_until(
                    lambda: all("in_sync" in m.dir.flags for m in members),
                    "md did not activate a recovered member",
                )
                self.takeover.set_full_sync(False)
            finally:
                self.freezer.freeze()


def _is_gate(member_dir: MemberDir) -> bool:
    return is_error_gate(member_dir.block_dir)


def _is_open_exclusively(path: str) -> bool:
    try:
        disk_io.close(disk_io.open_disk(path, os.O_RDONLY | os.O_EXCL))
    except OSError as error:
        return error.errno == errno.EBUSY and not is_held_only_by_redirects(_device_number(path))
    return False


def _device_number(path: str) -> tuple[int, int]:
    try:
        status = os.stat(path)
    except OSError as error:
        raise DriverError(f"{path} cannot be used: {error.strerror}") from None
    if not stat.S_ISBLK(status.st_mode):
        raise DriverError(f"{path} is not a block device, which the kernel driver requires")
    return os.major(status.st_rdev), os.minor(status.st_rdev)
