"""What is done to the members of an array in the kernel's md. Blocking.

Rules of this file:

* ``external_bbl`` on every member before it gets a role: each failed write then is held, not only
  the first one;
* a member is made faulty only when what was in flight to it has returned, or all other nodes are
  about to: md acknowledges writes that fail on a member which is faulty already.
"""

import errno
import logging
import os
import stat
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial

from mdcluster.blockdev import is_gate
from mdcluster.core.model import ArrayState, DeviceId, Member, MemberState
from mdcluster.md.driver import DriverError, MemberLostError
from mdcluster.md.kernel import read_only
from mdcluster.md.kernel.failure import Event, Phase
from mdcluster.md.kernel.gates import Disk, Gate, answers
from mdcluster.md.kernel.holds import READ_ERRORS_MAX, KernelHolds
from mdcluster.md.kernel.ioctl import MdDevice
from mdcluster.md.kernel.state import TRY_S, Attached, status_of
from mdcluster.md.kernel.sysfs import MemberDir, block_name
from mdcluster.md.raid import geometry_of

log = logging.getLogger(__name__)

BAD_BLOCKS_MAX = 512
"""MAX_BADBLOCKS of include/linux/badblocks.h."""
STUCK_S = 1.0
"""After which a closed gate is released although other nodes are still applying the failure."""


class KernelMembers(KernelHolds):
    """An array, and every step that changes its members."""

    def attach(self, entry: Member, path: str) -> Attached:
        """With its role if it is in sync; a recovering one gets its role when md runs."""
        number = _device_number(path)
        place = self._place_of(number)
        if place.path.exists():  # without our udev rule, stock `mdadm -I` adds what looks like ours
            self._take_out(place, number)
        if self.slot is not None:
            self.slot.lay_out(path)
        member = Attached(entry, path, number, place, good=entry.state is MemberState.IN_SYNC)
        if self.gates is not None and self.wants_gates:
            for stranger in filter(_is_gate, self.strangers):
                self._expel(stranger)
            member.gate = self.gates.create(Disk(path, number))
            member.dir = place = self._place_of(member.md_number)
        number = member.md_number
        try:
            self.dir.write("new_dev", f"{number[0]}:{number[1]}")
            place.write("offset", entry.data_offset_sectors)
            place.write("size", self.state.size_sectors // 2)
            place.write("state", "external_bbl")
            if member.good:
                place.write("slot", entry.role)
        except DriverError:
            if place.path.exists():
                self._take_out(place, number)
            if member.gate and self.gates:
                self.gates.remove(member.gate)
            raise
        self.keep_member(member)
        self.note_members()
        return member

    def _place_of(self, number: tuple[int, int]) -> MemberDir:
        return self.dir.member(block_name(number, self._root).replace("/", "!"))

    @property
    def wants_gates(self) -> bool:
        """A read-only array acknowledges no write."""
        return self.gates is not None and self.gates.enabled and not self.read_only

    @property
    def ungated(self) -> list[Attached]:
        """Members in use that should have a gate: an earlier daemon attached them without."""
        members = self.members.values()
        return [m for m in members if self.wants_gates and not m.gate and not m.failed]

    def add_gate(self, member: Attached) -> None:
        """md claims its members, so this one leaves the array for a moment. No write can miss it,
        and the next daemon adds it again if this one dies in between."""
        if self.is_last_good(member) or not answers(member.disk):
            return
        with self.whole_held():
            if not self.calm:
                return
            member.set_changing(True)
            if member.entry.role >= 0:
                self._set_faulty(member)
                member.dir.write("state", "-blocked")
                self.answer_nobody()
            self._take_out(member.dir, member.number)
            self.drop_member(member.device)
            self.note_members()
            # md gives up its claim in a work queue, and the gate needs it.
            self.until(lambda: not _is_claimed(member.path), f"md did not let go of {member.path}")
            self.add(member.entry, member.path)
            self.answer_nobody()

    def note_copies_all(self, on: bool) -> None:
        if self.copies_all != on:
            self.copies_all = on
            self.note_members()

    def note_resynced(self) -> None:
        """By the bitmap, all of it."""
        self.copies_all = self.grown = False
        self.note_members()

    def tell_what_it_copies(self) -> None:
        """Before a sync by the bitmap: what md copies of itself, for others have to hold that, too.

        While a role is vacant they hold all that it comes by (mdcluster.core.leader.resync). While
        a new
        member recovers md copies nothing by the bitmap.
        """
        assert self.slot is not None
        if not all(m.entry.by_bitmap for m in self.recovering):
            return
        if self.copies_all and not self.vacant:
            self.slot.set(0, self.geometry.array_sectors)
        elif self.was_degraded:
            self.slot.merge_own()

    # --- out of use ----------------------------------------------------------------------------

    def committed(self, state: ArrayState) -> None:
        """Close the gates of members that this state has dropped. Never waits.

        Left to `fail`: a member that md needs until another is taken in, and one that is split off,
        which must get the writes in flight.
        """
        in_use = {m.device for m in state.writable}
        replaced = {m.entry.role for m in self.members.values() if m.entry.replacement}
        for member in self.members.values():
            if member.gate is None:
                continue
            needed = member.good and (member.entry.role in replaced or self.is_last_good(member))
            if member.device in in_use:
                member.gate.handle(Event.COMMITTED_IN_USE)
            elif member.phase is Phase.INHERITED or not (needed or state.is_split(member.device)):
                member.gate.handle(Event.COMMITTED_FAULTY)

    def fail(self, device: DeviceId, drain_s: float) -> None:
        """Stop using a member. With a gate, that closes, and md learns of it in `unblock`.

        Without a gate: `faulty`, once its I/O has returned; `hasten`, or drain_s, end that wait.
        """
        member = self.attached(device)
        if member.failed and "faulty" in member.dir.flags:
            return
        if self.read_only:
            read_only.fail_member(self, member)
            self.write_pin()
            return
        if self.is_last_good(member):
            raise MemberLostError(
                f"array {self.name}: {member.path} is the last good member, it cannot be failed"
            )
        with self.answering:
            self.activated = False
        if member.gate:
            member.gate.handle(Event.COMMITTED_FAULTY)
        self.mark_failed(member)
        self.note_members()
        member.set_changing(False)
        # Also if md failed it by itself: the sync thread may be waiting for a failed write, and
        # `hasten` can end that wait only while this commit is being applied.
        if self.syncing:
            self.freeze()
        if "faulty" in member.dir.flags:
            return
        if member.phase is Phase.ISOLATED and member.entry.role >= 0:
            self.dir.write("max_read_errors", READ_ERRORS_MAX if self._alone else 0)
            return
        if member.entry.role >= 0:
            self._block_writes(member)
            end_s = time.monotonic() + drain_s
            while self._is_waited_for(member) and time.monotonic() < end_s:
                time.sleep(TRY_S)
        self._set_faulty(member)
        self.guard_reads()

    def _set_faulty(self, member: Attached) -> None:
        """Takes no lock of md's."""
        with MdDevice(self.device_path) as array:
            array.set_disk_faulty(member.md_number)

    def _block_writes(self, member: Attached) -> None:
        """raid10 heeds `blocked` only on its first roles, whichever members a write goes to
        (raid10.c, wait_blocked_dev). So one of those stands in for a later one."""
        member.dir.write("state", "blocked")
        copies = self.geometry.copies
        if self.state.level == 10 and member.entry.role >= copies:
            first = (
                m for m in self.members.values() if 0 <= m.entry.role < copies and not m.failed
            )
            if other := next(first, None):
                other.standing_in = True
                self.note_members()
                other.dir.write("state", "blocked")

    def _end_standing_in(self) -> None:
        for member in self.members.values():
            if member.standing_in:
                if "faulty" not in member.dir.flags and not member.dir.unacknowledged:
                    member.dir.write("state", "-blocked")
                member.standing_in = False
                self.note_members()

    def report(self, member: Attached) -> None:
        """It has failed where md does not see it: told like any other, and pending until then."""
        if member.gate and not answers(member.disk):
            member.gate.trip()
        elif not self.is_last_good(member):
            member.standing_in = False
            self._block_writes(member)

    @staticmethod
    def _is_waited_for(member: Attached) -> bool:
        """What was in flight to a device that is gone may still return, and nothing shows it; nor
        does anything while it has no path."""
        place = member.dir
        unknown = not member.gate and (place.is_gone or place.has_no_path)
        waits = unknown or place.writes_in_flight > 0
        return waits and "faulty" not in place.flags

    def hasten(self, failed: frozenset[DeviceId], *, free: bool) -> None:
        """`fail` waits for these no longer; to set them faulty takes no lock."""
        members = [m for m in self.members.values() if m.device in failed]
        gated = [m for m in members if m.gate and _may_release(m.gate, everywhere=free)]
        if self.in_the_way:  # `faulty` would block writes until md's lock is free
            for member in gated:
                assert member.gate is not None
                member.gate.release()
            if free or gated:
                self.free(failed)
            return
        for member in members:
            if member in gated:
                self._release_early(member)
            elif member.failed and not member.held_at_gate and self._is_waited_for(member):
                self._set_faulty(member)

    def _release_early(self, member: Attached) -> None:
        """A step ahead of `unblock` waits for I/O that the gate holds."""
        with self.releasing:
            self._release_gate(member)
            if "faulty" in member.dir.flags:
                self.mark_failed(member)
                member.dir.write("state", "-write_error")
                member.dir.write("state", "-blocked")

    def _release_gate(self, member: Attached) -> None:
        """`faulty` first, so that md does not retry the held writes sector by sector."""
        assert member.gate is not None
        try:
            if "faulty" not in member.dir.flags and not self.is_last_good(member):
                self._set_faulty(member)
        finally:
            member.gate.release()

    def unblock(self, device: DeviceId) -> None:
        """`-blocked`; the last good member's failed writes are let go, and fail.

        What md remembers as failed is dealt with first, of a faulty member as well: a raid10 would
        else wait for it in each later write to that block (raid10.c, wait_blocked_dev).
        """
        member = self.members.get(device)
        if member is None:
            return
        if member.gate and member.failed:
            self._release_gate(member)
            self.guard_reads()
        status = status_of(member)
        holds = not status.faulty and (status.blocked or status.unacknowledged_errors)
        if holds and not self.is_last_good(member):
            raise DriverError(
                f"array {self.name}: {member.path} is not faulty; its writes stay blocked"
            )
        if status.faulty and not member.failed:  # md has done it by itself
            self.mark_failed(member)
            self.guard_reads()
            if member.gate:
                member.gate.release()
        if not status.faulty:
            if member.gate:
                member.gate.refused()
            self.free_last()  # before 6.7 md's lock is needed for what follows
            self._acknowledge(member)
        # With this flag md would leave the member out of every later write to a bad block.
        member.dir.write("state", "-write_error")
        member.dir.write("state", "-blocked")
        self._end_standing_in()

    def _acknowledge(self, member: Attached) -> None:
        """All its bad blocks; one read shows a page of them, and md remembers BAD_BLOCKS_MAX.
        More may come meanwhile: none is acknowledged before it is complete."""
        for _ in range(BAD_BLOCKS_MAX):
            extents = member.dir.unacknowledged
            self.complete(member, extents)
            for first, length in extents:
                member.dir.write("bad_blocks", f"{first} {length}")
            if not extents:
                return

    def remove(self, device: DeviceId) -> None:
        """A faulty member or a spare. md may need a moment to let go of it."""
        member = self.attached(device)
        if member.entry.role >= 0 and not member.failed and "faulty" not in member.dir.flags:
            raise DriverError(f"array {self.name}: {member.path} is in use, fail it first")
        self.once_released(f"remove {device}", partial(self._remove, member))

    def _remove(self, member: Attached) -> None:
        if member not in self.members.values():
            return
        if member.held_at_gate and member.entry.role >= 0:
            self._refuse_if_pending()
        with self.drained():
            member.set_changing(member.entry.role < 0)  # a spare has not failed
            self._take_out(member.dir, member.md_number)
        self.drop_member(member.device)
        self.note_members()

    def _take_out(self, place: MemberDir, number: tuple[int, int]) -> None:
        """`remove` alone would first give a spare a role that is vacant, and then find it in use
        (state_store and remove_and_add_spares of drivers/md/md.c)."""
        running = self.dir.state != "inactive"
        if running and self.read_only:
            read_only.set_faulty(self, place, number)
        elif running and "faulty" not in place.flags:
            with MdDevice(self.device_path) as array:
                array.set_disk_faulty(number)
        self.retry(partial(place.write, "state", "remove"))

    # --- into use ------------------------------------------------------------------------------

    def add(self, entry: Member, path: str) -> None:
        """A spare, a write target of its role (RECOVERING), or in sync. A spare may get a role."""
        if self.reads_blocked:
            return
        spare = self.members.get(entry.device)
        if spare is not None and (spare.entry.role >= 0 or spare.failed or entry.role < 0):
            raise DriverError(f"array {self.name}: {path} is already attached")
        self._check_role(entry)
        wanted = replace(entry, state=MemberState.RECOVERING) if entry.role >= 0 else entry
        if spare is None:
            with self.drained():
                member = self.attach(wanted, path)
        else:
            member = spare
        before, member.entry = member.entry, wanted
        if entry.role < 0:
            return
        if self.read_only:  # it is not written, so it needs no role before it is in sync
            self._take_in([member] if entry.state is MemberState.IN_SYNC else [])
            return
        try:
            in_sync = entry.state is MemberState.IN_SYNC
            self.give_role(member, None if in_sync else 0)
            if in_sync:
                with self.drained():
                    self._finish_recovery([member])
                member.good, member.entry = True, entry
            self.write_pin()
        except DriverError:
            if spare is not None and member.dir.slot < 0:
                member.entry = before  # it stays one: to take it out waits for held writes
            elif member.dir.slot < 0:
                self._take_out(member.dir, member.md_number)
                self.drop_member(entry.device)
                self.note_members()
            raise

    def _check_role(self, entry: Member) -> None:
        """A role has one member; a replacement stands beside one in sync."""
        same = [m for m in self.members.values() if m.entry.role == entry.role >= 0]
        others = [m for m in same if not (m.failed or "faulty" in m.dir.flags)]
        if others and not (entry.replacement and [m.good for m in others] == [True]):
            raise DriverError(f"array {self.name}: role {entry.role} belongs to {others[0].path}")

    def give_role(self, member: Attached, valid_sectors: int | None) -> None:
        """Written from here on, read below `valid_sectors` (None: it is copied whole).

        `insync` before `slot` keeps md from a full recovery: only what the bitmap says is copied
        (slot_store of drivers/md/md.c: saved_raid_disk). Where another member has the role md takes
        it as its replacement: of one in sync until it has it all, of a faulty one until that goes.
        """
        member.dir.write("recovery_start", "none" if valid_sectors is None else valid_sectors)
        if member.entry.by_bitmap and valid_sectors is not None:
            member.dir.write("state", "insync")
        else:
            self.note_copies_all(True)
        for other in self.members.values():
            if other is not member and other.dir.slot == member.entry.role:
                other.dir.write("state", "want_replacement")
        with self.balanced() if self.state.level == 10 else nullcontext():
            member.dir.write("slot", member.entry.role)

    def take_in(self, devices: Iterable[DeviceId]) -> None:
        """Members that were recovered: read from here on. All writes are held meanwhile; while a
        failure holds any, md learns of it by `activate`."""
        members = [self.attached(device) for device in devices]
        for member in members:
            if member.failed or member.entry.role < 0:
                what = "failed" if member.failed else "a spare"
                kind = MemberLostError if member.failed else DriverError
                raise kind(f"array {self.name}: {member.path} is {what}, not recovered")
        names = " ".join(member.device for member in members)
        self.once_released(f"activate {names}", partial(self._take_in, members))

    def _take_in(self, recovered: Iterable[Attached]) -> None:
        members = [m for m in recovered if m in self.members.values() and not m.failed]
        fresh = [m for m in members if "in_sync" not in m.dir.flags]
        if self.read_only:
            for member in fresh:
                read_only.make_readable(self, member)
        elif fresh:
            with self.whole_held(), self._replaced_by(fresh):
                self.change_role(fresh, None)
                self._finish_recovery(fresh)
        for member in members:
            member.good = True
            member.entry = replace(member.entry, state=MemberState.IN_SYNC, replacement=False)
        self.write_pin()

    @contextmanager
    def _replaced_by(self, fresh: Iterable[Attached]) -> Iterator[None]:
        """Those that md sets faulty within, as others take their roles; `fail` is to follow."""
        roles = {m.entry.role for m in fresh if m.entry.replacement}
        in_use = [m for m in self.members.values() if m.good and not m.failed]
        replaced = [m for m in in_use if m.entry.role in roles]
        for member in replaced:
            member.set_changing(True)
        try:
            yield
        except DriverError:
            for member in replaced:
                member.set_changing(False)
            raise

    # --- the shape -----------------------------------------------------------------------------

    def set_raid_disks(self, raid_disks: int) -> None:
        """raid1_reshape of drivers/md/raid1.c: members close ranks. Where nobody has written yet it
        asks for a write-pending to be answered, and waits for that (md_allow_write of md.c)."""
        if self.state.level != 1:
            raise DriverError(f"array {self.name}: cannot change the number of devices of a raid10")
        held = [m for m in self.members.values() if m.dir.slot >= 0]
        if self.syncing or len(held) > raid_disks:
            why = "a sync is running" if self.syncing else f"{len(held)} members have a role"
            raise DriverError(
                f"array {self.name}: cannot change to {raid_disks} raid devices: {why}"
            )
        with self.whole_held():
            self._aside(partial(self.dir.write, "raid_disks", raid_disks), self.answer_nobody)
        self.was_degraded = True
        self.state = replace(self.state, raid_disks=raid_disks)
        self.geometry = geometry_of(self.state)
        for member in held:
            member.entry = replace(member.entry, role=member.dir.slot)

    def set_size(self, size_sectors: int, shown_sectors: int) -> None:
        """array_size is pinned to the smaller size before component_size changes: md never uses
        less than it shows (raid1_resize of drivers/md/raid1.c). Of a spectator's array it changes
        only what it shows (update_size of drivers/md/md.c): that grows when it is started anew."""
        if size_sectors != self.state.size_sectors and not self.read_only:
            self._check_size(size_sectors)
            self.show(min(shown_sectors, self.shown_sectors))
            self._use(size_sectors)
        if shown_sectors < self.state.size_sectors:
            self.show(shown_sectors)
        else:
            self.dir.write("array_size", "default")
            self.shown_sectors = self.state.size_sectors

    def show(self, size_sectors: int) -> None:
        """To applications: so much of each member, whatever md uses."""
        shown = geometry_of(replace(self.state, size_sectors=size_sectors)).array_sectors
        self.dir.write("array_size", shown // 2)
        self.shown_sectors = size_sectors

    def _use(self, size_sectors: int) -> None:
        """md waits for all I/O where it has a bitmap, and keeps only those bits of it that it has
        to copy (md_bitmap_resize of drivers/md/md-bitmap.c): all that a member may miss are."""
        if size_sectors > self.state.size_sectors:
            for member in self.members.values():
                member.dir.write("size", size_sectors // 2)
        elif self.slot is not None and self.was_degraded:
            self.slot.merge_own()
        self.grown = self.grown or size_sectors > self.state.size_sectors
        self.note_members()
        with self.whole_held():
            self.dir.write("component_size", size_sectors // 2)
        self.state = replace(self.state, size_sectors=size_sectors)
        self.geometry = geometry_of(self.state)
        if self.slot is not None:
            self.slot.resize()
        self.write_pin()

    def _check_size(self, size_sectors: int) -> None:
        small = [m for m in self.members.values() if m.entry.data_size_sectors < size_sectors]
        why = ""
        if self.syncing:
            why = "a sync is running"
        elif small:
            why = f"{small[0].path} has {small[0].entry.data_size_sectors}"
        elif self.slot is not None and not self.slot.reaches(size_sectors):
            why = "its bitmap slot does not cover that size"
        if why:
            raise DriverError(
                f"array {self.name}: cannot use {size_sectors} sectors of each member: {why}"
            )

    def change_role(self, members: Iterable[Attached], valid_sectors: int | None) -> None:
        """Out of the role and in again, for md takes `recovery_start` only without one."""
        for member in members:
            with self._without_role(member, valid_sectors):
                pass

    @contextmanager
    def _without_role(self, member: Attached, valid_sectors: int | None) -> Iterator[None]:
        """All writes are held: none can miss the member meanwhile."""
        member.set_changing(True)
        try:
            self._set_faulty(member)
            member.dir.write("state", "-blocked")
            if self.activated:
                self.dir.write("array_state", "active")
            self.retry(partial(member.dir.write, "slot", "none"))
            member.dir.write("state", "re-add")
            try:
                yield
            finally:
                self.give_role(member, valid_sectors)
        finally:
            member.set_changing(False)

    @contextmanager
    def marking(self) -> Iterator[None]:
        """Bits are set within. md moves `resync_start` there, and reads what lies behind that from
        the first member of a raid1, since Linux 6.9 even if that one recovers (raid1.c,
        choose_first_rdev): so none of those has a role meanwhile.

        While a role is vacant, recovering members end up with the whole slot: one of them may be
        the only member left when the absent one returns.
        """
        exposed = [m for m in self.recovering if not m.entry.replacement]
        if self.state.level != 1 or self.is_old_md:
            exposed = []
        shared = self.slot if self.recovering and self.vacant else None
        if not exposed and shared is None:
            yield
            return
        with self.whole_held(), ExitStack() as roles:
            for member in exposed:
                roles.enter_context(self._without_role(member, 0))
            try:
                yield
                if shared is not None:
                    shared.equalize()
            finally:
                if exposed:
                    self.balance()

    def keep_spares(self) -> None:
        """Of a member whose replacement has failed md would go on to replace it, by any spare, as
        soon as it may copy (raid1.c, raid1_add_disk). And it would give a vacant role to whatever
        is attached: see `_expel`."""
        for place in self.strangers:
            self._expel(place)
        replaced = {m.entry.role for m in self.members.values() if m.entry.replacement}
        for member in self.members.values():
            if member.good and not member.failed and member.entry.role not in replaced:
                member.set_flag("want_replacement", "want_replacement", on=False)

    @property
    def strangers(self) -> list[MemberDir]:
        """What md has attached, and this driver did not."""
        known = {member.dir.name for member in self.members.values()}
        return [place for place in self.dir.members() if place.name not in known]

    def _expel(self, place: MemberDir) -> None:
        """Stock `mdadm -I` adds a former member, without a data offset: md would write over its
        superblock (md_add_new_disk of drivers/md/md.c). Or a daemon was killed as it attached it.
        """
        log.warning("array %s: removed %s, which is not a member", self.name, place.name)
        with self.drained():
            if "faulty" not in place.flags:  # else `remove` would give it a role first
                place.write("state", "faulty")
            self.retry(partial(place.write, "state", "remove"))

    @contextmanager
    def _spares_detached(self) -> Iterator[None]:
        """md would recover a spare into the role that a split keeps vacant, on this host alone."""
        spares = [m for m in self.members.values() if m.entry.role < 0 and not m.failed]
        if not spares or not self.vacant:
            yield
            return
        with self.whole_held(), ExitStack() as detached:
            for spare in spares:
                self._remove(spare)
                detached.callback(self.attach, spare.entry, spare.path)
            yield

    def _finish_recovery(self, members: Iterable[Attached]) -> None:
        """Let md see that nothing is left to copy. It must find nothing else to do, either."""
        self.keep_spares()
        self.claim_sync()
        with self._spares_detached(), self.balanced():
            try:
                self.dir.write("sync_max", "max")
                self.start_action("recover")
                self.until(
                    lambda: all("in_sync" in m.dir.flags for m in members),
                    "md did not activate a recovered member",
                )
                self.note_copies_all(False)
            finally:
                self.freeze()


def _may_release(gate: Gate, *, everywhere: bool) -> bool:
    """Whether md may see the errors of a member whose failure is committed. everywhere: all other
    nodes have applied that; otherwise they are at it, and have closed their gates already."""
    if gate.phase is Phase.ISOLATED:
        return everywhere or gate.phase_age_s >= STUCK_S
    return gate.failure.in_outage and (everywhere or gate.failure.reported)


def _is_gate(place: MemberDir) -> bool:
    return is_gate(place.block)


def _is_claimed(path: str) -> bool:
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC))
    except OSError as error:
        return error.errno == errno.EBUSY
    return False


def _device_number(path: str) -> tuple[int, int]:
    try:
        status = os.stat(path)
    except OSError as error:
        raise DriverError(f"{path} cannot be used: {error.strerror}") from None
    if not stat.S_ISBLK(status.st_mode):
        raise DriverError(f"{path} is not a block device, which the kernel driver requires")
    return os.major(status.st_rdev), os.minor(status.st_rdev)
