"""The life of an array in the kernel's md, with metadata that we manage: set up, run, stopped, or
taken over while it runs. Blocking.

Each method is called in a thread that may be lost (see :mod:`mdcluster.workers`), those of one
array one after the other, but for `suspend`. The recipes were tried on Linux 6.1 and 6.12
(docs/KERNEL.md). Rules of this file:

* metadata is ``external:mdcluster``: the kernel writes no superblock, and holds what must wait;
* readonly -> frozen -> active is the only way to start without a resync; it stays frozen but while
  a sync that was asked for runs (:mod:`mdcluster.md.kernel.sync`);
* since Linux 6.18 md takes a bitmap only from an array that runs, and is not frozen: then all its
  writes are held, and nothing is attached yet that md could copy to.
"""

import errno
import logging
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from mdcluster.core.model import DeviceId, Member, MemberState
from mdcluster.devnames import kernel_names
from mdcluster.md.driver import ArrayBusyError, DriverError
from mdcluster.md.kernel import read_only
from mdcluster.md.kernel.bits import AGE_S, OwnSlot
from mdcluster.md.kernel.block_size import start_readonly
from mdcluster.md.kernel.failure import GatePolicy, Position
from mdcluster.md.kernel.flushes import flush
from mdcluster.md.kernel.gates import Gates
from mdcluster.md.kernel.holds import PendingError
from mdcluster.md.kernel.ioctl import MdDevice
from mdcluster.md.kernel.members import KernelMembers
from mdcluster.md.kernel.notes import Notes
from mdcluster.md.kernel.state import FIRST_ASKS, SAMPLE_GAP_S, Attached, kernel_version
from mdcluster.md.kernel.sysfs import ArrayDir, AttributeFault, MemberDir, write_attribute
from mdcluster.md.raid import geometry_of

log = logging.getLogger(__name__)
T = TypeVar("T")

KIND: Final = "mdcluster"
NAME_MAX: Final = 31
"""DISK_NAME_LEN of include/linux/blkdev.h, less its end."""

SPEED_KIB: Final = 10_000_000
"""md's own throttle sleeps while ranges are held: the pace is that of the windows."""
PROBED_S: Final = 3.0
"""How long a program that only looks at an array may have it open when it is to be stopped."""
PROBED_TRY_S: Final = 0.2
"""Each attempt is a line in the kernel's log."""
STOPPING_S: Final = 1.0
"""A stop that takes this long has found the array unused, and is waiting for a member."""


class KernelArray(KernelMembers):
    """An array from `assemble` or `inherit` to `stop`."""

    _opened: MdDevice | None = None
    _bitmap_due = False
    """Whether md takes one when it runs, and not before."""
    _due: tuple[tuple[Member, str], ...] = ()
    """What is attached behind that, with their paths."""

    # --- set up --------------------------------------------------------------------------------

    def assemble(self, paths: Mapping[DeviceId, str], slot_offset_sectors: int) -> None:
        """Configured, not running. Whatever fails, nothing is left of it."""
        self._check_name()
        self._create()
        try:
            self._configure()
            found = [(m, paths[m.device]) for m in self.state.writable if m.device in paths]
            if self._bitmap_due:
                self._due = tuple(x for x in found if x[0].state is not MemberState.IN_SYNC)
            for entry, path in found:
                if (entry, path) not in self._due:
                    self.attach(entry, path)
            self._need_every_copy()
            roles = {m.entry.role for m in self.members.values() if m.good}
            self.was_degraded = len(roles) < self.state.raid_disks
            if not self.read_only and self.state.writes_bitmap:
                self._configure_bitmap(slot_offset_sectors, has_head=self._bitmap_due)
                if not self._bitmap_due:
                    self.dir.write("bitmap/location", f"+{slot_offset_sectors}")
            self.dir.write("resync_start", "none" if self._bitmap_due else 0)
        except DriverError:
            self._clear()
            self._remove_gates()
            raise

    def _check_name(self) -> None:
        if len(self.dir.name) > NAME_MAX or "/" in self.name:
            raise DriverError(
                f"array {self.name}: its name is too long for the kernel's {self.dir.name}: at most"
                f" {NAME_MAX - len('md_')} characters"
            )

    def _create(self) -> None:
        """Under the first name that no other array has. Beside one of ours that runs already there
        is none: it may be this very array."""
        places = [ArrayDir(name, self._root) for name in kernel_names(self.name)]
        taken = [place for place in places if not _is_free(place)]
        free = [place for place in places if place not in taken]
        for place in taken:
            if not free or place.read("metadata_version") == f"external:{KIND}":
                raise DriverError(
                    f"array {self.name}: the kernel already has an array {place.name}, in state "
                    f"{place.state}; stop it (mdadm --stop {self._dev / place.name})"
                )
            log.warning(
                "array %s: %s is a local array on this host; the cluster array is %s here",
                *(self.name, place.name, self._dev / free[0].name),
            )
        self.dir = free[0]
        self._clear()
        try:
            write_attribute(self._parameters / "new_array", self.dir.name)
        except AttributeFault as error:  # newer kernels keep an empty array under its name
            if error.errno != errno.EEXIST or not _is_free(self.dir):
                raise

    @property
    def _parameters(self) -> Path:
        return self._root / "module/md_mod/parameters"

    def _configure(self) -> None:
        state, put = self.state, self.dir.write
        put("metadata_version", f"external:{KIND}")
        wants_head = not self.read_only and not (self.dir.path / "bitmap").is_dir()
        self._bitmap_due = wants_head and state.writes_bitmap
        if wants_head:  # else the bitmap could only stand where md 0.90 has it
            with MdDevice(self.device_path) as array:
                array.set_version(1, 2)
        put("raid_disks", state.raid_disks)  # from here on mdadm finds the name taken
        put("level", f"raid{state.level}")
        if state.level == 10:
            put("layout", state.layout)
            put("chunk_size", state.chunk_sectors * 512)
        put("component_size", state.size_sectors // 2)

    def _configure_bitmap(
        self, slot_offset_sectors: int, *, has_head: bool, fresh: bool = False
    ) -> None:
        """Everything but its location, which makes md use it."""
        self.slot = OwnSlot(self, slot_offset_sectors, has_head=has_head)
        for member in self.members.values():
            if not member.failed:
                self.slot.lay_out(member.path, fresh=fresh)
        if not has_head:
            put = self.dir.write
            put("bitmap/metadata", "external")
            put("bitmap/chunksize", self.state.bitmap_chunk_sectors * 512)
            put("bitmap/time_base", AGE_S)
            put("bitmap/space", self.slot.size_sectors)  # or md may change the chunk when it grows
        self.slot.load()
        self.note_members()

    def set_bitmap(self, slot_offset_sectors: int, chunk_sectors: int = 0) -> None:
        """Add a bitmap to the running array, or (-1) remove it."""
        if self.syncing:
            raise DriverError(f"array {self.name}: cannot change its bitmap during a sync")
        with self.whole_held():
            # A raid1 counts a failed write as drained; that write would have no bit.
            for gap_s in (0, SAMPLE_GAP_S):
                time.sleep(gap_s)
                self.until(lambda: self.thread_idle, "md did not finish its writes")
                self._refuse_if_pending()
            try:
                if slot_offset_sectors < 0:
                    self._move_bitmap("none")
                else:
                    fresh = chunk_sectors not in (0, self.state.bitmap_chunk_sectors)
                    if fresh:
                        self.state = replace(self.state, bitmap_chunk_sectors=chunk_sectors)
                    self._configure_bitmap(
                        slot_offset_sectors, has_head=kernel_version() >= (6, 18), fresh=fresh
                    )
                    self._move_bitmap(f"+{slot_offset_sectors}")
            finally:
                if not self._has_bitmap():
                    self.slot = None
                self.note_members()

    def _move_bitmap(self, location: str) -> None:
        """md refuses that while frozen (md-bitmap.c, location_store); sync_max bars any copying."""
        self.keep_spares()
        self.claim_sync()
        with self.balanced():
            try:
                self.start_action("idle")
                self.retry(partial(self.dir.write, "bitmap/location", location))
            finally:
                self.freeze()

    def _has_bitmap(self) -> bool:
        exists = (self.dir.path / "bitmap/location").exists()
        return exists and self.dir.read("bitmap/location") != "none"

    def _need_every_copy(self) -> None:
        good = {m.entry.role for m in self.members.values() if m.good}
        for roles in self.geometry.groups:
            if roles.isdisjoint(good):
                raise DriverError(
                    f"array {self.name}: no member in sync has any of the roles {sorted(roles)}"
                )

    def run(self) -> None:
        """What was set before is in force before anybody can write."""
        if self.dir.state not in ("inactive", "clear"):
            return
        start_readonly(self.dir, self.state.block_bytes, (path for _, path in self._due))
        if self.read_only:
            self._set_up()
        else:
            with self.whole_held():
                if self._bitmap_due:
                    self._take_bitmap()
                self._set_up()
                self.dir.write("safe_mode_delay", 0)
                self.prepare_syncs()
                if not self.shut and self.dir.state == "readonly":
                    self.dir.write("array_state", "active")
        self._thread = self._find_thread()
        self._link()
        self._keep_open()

    def _take_bitmap(self) -> None:
        """As it is to be writable for that, and md waits for writes that have come: none may."""
        assert self.slot is not None
        self.dir.write("array_state", "active")
        self.retry(partial(self.dir.write, "bitmap/location", f"+{self.slot.offset_sectors}"))
        if self.shut:
            self._once_unused(partial(self.dir.write, "array_state", "readonly"), PROBED_S)

    def _set_up(self) -> None:
        """All members, their roles, what is shown of it and where reads go."""
        self.freeze()
        for entry, path in self._due:
            self.attach(entry, path)
        if self._bitmap_due and self.slot is not None:
            self.slot.tell_needed()
        self.balance()  # else a raid1 may read from who recovers: see `marking`
        for member in self.members.values():
            if member.entry.state is MemberState.RECOVERING:
                self.give_role(member, 0)
        if self.shown_sectors != self.state.size_sectors:
            self.show(self.shown_sectors)
        self.write_pin()

    def _keep_open(self) -> None:
        """So nobody stops it or makes it read-only behind the daemon: md refuses both for what is
        open (drivers/md/md.c, do_md_stop and md_set_readonly)."""
        try:
            self._opened = MdDevice(self.device_path)
        except DriverError as error:
            log.warning("array %s: cannot protect it from being stopped: %s", self.name, error)

    def let_go(self) -> None:
        """Of the array, which runs on."""
        if self._opened is not None:
            self._opened.close()
        self._opened = None

    def prepare_syncs(self) -> None:
        """Full speed, and no waiting for arrays on other partitions of the same disks."""
        self.dir.write("sync_speed_max", SPEED_KIB)
        self.dir.write("sync_speed_min", SPEED_KIB)
        self.dir.write("sync_force_parallel", 1)

    def _link(self) -> None:
        """/dev/md/NAME, where mdadm's users look; udev may have made it.

        One that leads to another array of this host is left to that: it may stand in its fstab.
        """
        link, device = self._dev / "md" / self.name, self._dev / self.dir.name
        link.parent.mkdir(exist_ok=True)
        if not link.exists():
            link.unlink(missing_ok=True)
            with suppress(FileExistsError):
                link.symlink_to(f"../{self.dir.name}")
        elif link.resolve() != device.resolve():
            log.warning(
                "array %s: %s is the local array %s on this host; use %s",
                *(self.name, link, link.resolve(), device),
            )

    def _unlink(self) -> None:
        link = self._dev / "md" / self.name
        if link.is_symlink() and os.readlink(link) == f"../{self.dir.name}":
            link.unlink(missing_ok=True)

    def set_read_only(self, on: bool, patience_s: float = PROBED_S) -> None:
        """md_set_readonly of drivers/md/md.c: refused while it is open, and ends what is frozen.

        It is written to again at once if it was activated and no member failed since.
        """
        if not on:
            with self.answering:
                self.shut = False
                again = self.activated and not self.held_by_failure()
                if again and self.dir.state == "readonly":
                    self.dir.write("array_state", "active")
            return
        if self.held_by_failure():
            raise ArrayBusyError(
                f"array {self.name}: a member failure has not been applied on every node yet"
            )
        self.let_go()
        try:
            self._once_unused(self._admit_no_write, patience_s)
        finally:
            self._keep_open()
        self.freeze()

    def _admit_no_write(self) -> None:
        with self.answering:
            if self.dir.state != "readonly":
                self.dir.write("array_state", "readonly")
            self.shut = True

    def stop(self, patience_s: float = PROBED_S) -> bool:
        """Whether no failure was pending at its end. ArrayBusyError, after patience_s at most,
        while anybody has it open."""
        self.let_go()
        try:
            clean = self._once_unused(self._end, patience_s)
        except ArrayBusyError:
            if not self.dir.exists():
                return True
            self._keep_open()
            raise
        self._unlink()
        self._notes.unlink(missing_ok=True)
        self._remove_gates()
        return clean

    def _remove_gates(self) -> None:
        for member in self.members.values():
            if member.gate and self.gates:
                self.gates.remove(member.gate)

    def pause_gates(self, on: bool) -> None:
        """Hold all I/O below md, reads included, or stop doing so."""
        for member in self.members.values():
            if member.gate:
                member.gate.pause(on)

    def cut_off(self) -> bool:
        """Make all further I/O fail, so that its users can let go of it. False while a write is
        under way: md would acknowledge it if only one member had it."""
        if not self.all_held or not self._is_whole_held() or self.dir.writes_in_flight:
            return False
        for member in self.members.values():
            if member.entry.role >= 0 and not member.failed and not member.in_outage:
                flush(member.path, member.number)
        for member in self.members.values():
            member.failed = True
            if member.entry.role >= 0:
                read_only.set_faulty(self, member.dir, member.md_number)
            if member.gate:
                member.gate.release()
        self.all_held, self.held_sectors = False, (0, 0)
        self.activate()
        self.suspend()
        return True

    def _end(self) -> bool:
        """Members that md lets go of have not failed; who had it open may have seen one fail."""
        clean = not self.held_by_failure()
        members = self.members.values()
        for member in members:
            member.set_changing(True)
        try:
            with self._gates_out_of_the_way():
                self._clear()
        except AttributeFault:
            for member in members:
                member.set_changing(False)
            raise
        return clean

    @contextmanager
    def _gates_out_of_the_way(self) -> Iterator[None]:
        """md writes its bitmap as it stops, and no commit may come to release a closed gate. Once
        nobody uses the array, errors harm no one."""
        gates = [member.gate for member in self.members.values() if member.gate]
        ended = threading.Event()

        def release() -> None:
            while not ended.wait(STOPPING_S):
                for gate in gates:
                    closed = gate.failure.position is Position.CLOSED
                    with suppress(DriverError):
                        if closed and not self.dir.is_accessed:
                            gate.release()

        if gates:
            threading.Thread(target=release, name=f"stop {self.dir.name}", daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def _once_unused(self, step: Callable[[], T], patience_s: float) -> T:
        """Once nobody has it open: udev looks at an array each time that a writer closes it.

        What has claimed it (a mount, another array) is not waited for. So does Manage_stop of
        mdadm. Between the steps all is as ever: whoever has it open may write.
        """
        end_s = time.monotonic() + patience_s
        while True:
            try:
                with self.thawed_by_md():
                    return step()
            except AttributeFault as error:
                passing = error.errno == errno.EBUSY and not self._is_claimed()
                if not passing or time.monotonic() >= end_s:
                    raise ArrayBusyError(
                        f"array {self.name} is in use on this node (mounted, or open by a program):"
                        f" {error}"
                    ) from None
            time.sleep(PROBED_TRY_S)

    def _is_claimed(self) -> bool:
        try:
            os.close(os.open(self.device_path, os.O_RDONLY | os.O_EXCL | os.O_CLOEXEC))
        except OSError:
            return True
        return False

    def _clear(self) -> None:
        """Newer kernels keep an array that was made by its name: with all that only a running one
        has, if it was not made inactive first (md_clean and mddev_unlock of drivers/md/md.c)."""
        if not self.dir.exists():
            return
        if (self._parameters / "legacy_async_del_gendisk").exists():
            self.dir.write("array_state", "inactive")
        self.dir.write("array_state", "clear")

    # --- taken over ----------------------------------------------------------------------------

    def inherit(self, notes: Notes) -> None:
        """It runs: know its members. `settle` is to follow."""
        self._find_shape()
        for place in self.dir.members():
            if place.name not in notes.members:
                if place.slot < 0:
                    continue  # `attach` was cut short, or stock mdadm has added it: nobody uses it
                raise DriverError(
                    f"array {self.name}: {place.name} is attached in the kernel, but the daemon "
                    "has no record of it; stop the array by hand (mdadm --stop "
                    f"{self.device_path})"
                )
            number, device, path = notes.members[place.name]
            member = self._known(device, path, number, place)
            member.standing_in = device in notes.standing_in
            if place.name in notes.gated:
                self.gates = self.gates or Gates(GatePolicy(), enabled=False)
                member.gate = self.gates.adopt(member.disk, faulty="faulty" in place.flags)
            self.keep_member(member)
        self.just_failed = tuple(m for m in self.members.values() if m.device in notes.just_failed)
        if not self.read_only and (self.state.trusts_bitmap or self._has_bitmap()):
            raw = self.dir.read("bitmap/metadata") == "external"
            self.slot = OwnSlot(self, notes.slot_offset_sectors, has_head=not raw)
        self.was_degraded = True  # for all that is known
        self.copies_all = notes.copies_all
        self.shut = not self.read_only and self.dir.state == "readonly"
        self.held_sectors = (0, self.geometry.array_sectors)
        self.settled = False
        self._keep_open()

    def settle(self) -> None:
        """Hold all its writes, stop its copying, release nothing."""
        if not self.read_only and self.dir.state not in FIRST_ASKS:
            with suppress(PendingError):  # md holds them until `activate`, which suspends first
                self._suspend_if_calm()  # once it copies no more, it lets them wait by itself
        self.freeze()
        self.write_pin()
        self.settled = True

    def _find_shape(self) -> None:
        """The daemon before may have ended between storing a commit and applying it."""
        self.state = replace(
            self.state,
            raid_disks=int(self.dir.read("raid_disks")),
            size_sectors=2 * int(self.dir.read("component_size")),
        )
        self.geometry = geometry_of(self.state)
        shown, whole = self.dir.read("array_size"), self.state.size_sectors
        if shown == "default":
            self.shown_sectors = whole
        else:
            self.shown_sectors = self.geometry.sync_position(2 * int(shown))

    def _known(
        self, device: DeviceId, path: str, number: tuple[int, int], place: MemberDir
    ) -> Attached:
        """As the kernel has it; in sync only if the cluster says so as well."""
        flags, slot = place.flags, place.slot
        listed = self.state.member(device)
        entry = replace(
            listed or Member(device, 0, slot, MemberState.IN_SYNC, 0, self.state.size_sectors),
            role=slot,
        )
        good = "in_sync" in flags and entry.state is MemberState.IN_SYNC
        failed = "faulty" in flags and "blocked" not in flags
        return Attached(entry, path, number, place, good, failed)


def _is_free(place: ArrayDir) -> bool:
    """Whether an array can be made there: also in the place of one that a daemon had not started
    yet, or not taken away, when it was killed."""
    if not place.exists() or place.state == "clear":
        return True
    return place.state == "inactive" and place.read("metadata_version") == f"external:{KIND}"
