"""The life cycle of a kernel array: assembly, start, stop, and takeover from an earlier daemon.

The methods run in worker threads that may hang, and `driver/calls.py` says which can overlap.
The package's docstring lists the faults of md that remain.

* The metadata type is "external:mdcluster", so md writes no superblock and blocks failed writes.
* The order readonly, frozen, active is the only way to start without a resync. The array then stays
  frozen, except during a sync that the cluster has requested (`operation.py`).
* Since Linux 6.18, md accepts a bitmap only for a running array that is not frozen. During that
  step all writes are suspended, and no member that md could recover is attached.
"""

import errno
import logging
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.core.local.read_pinning import must_pin
from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.reads import distrusted, passed_over
from mdcluster.core.rules.copies.records import Copies
from mdcluster.host import helper, syscalls
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.devnames import kernel_names
from mdcluster.md.kernel.device import deletion
from mdcluster.md.kernel.device.array_device import (
    DEV,
    WRITE_BLOCKING_STATES,
    ArrayDevice,
    poll_delays_s,
)
from mdcluster.md.kernel.device.attached_member import AttachedMember, flush_disk
from mdcluster.md.kernel.device.block_size import start_readonly
from mdcluster.md.kernel.device.link import NameLink
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_file import TakeoverFile
from mdcluster.md.kernel.device.takeover_state import TakeoverState
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePolicy, GatePosition
from mdcluster.md.kernel.linux.ioctl import MdDevice
from mdcluster.md.kernel.linux.sysfs import SYS, ArrayDir, MemberDir, SysfsError, write_attribute
from mdcluster.md.kernel.parts.admission import WriteAdmission, WritesBlockedError
from mdcluster.md.kernel.parts.bad_blocks import BadBlocks
from mdcluster.md.kernel.parts.bitmap import Bitmap
from mdcluster.md.kernel.parts.blocked_writes import BlockedWrites
from mdcluster.md.kernel.parts.freezer import Freezer
from mdcluster.md.kernel.parts.local_slot import LocalBitmapSlot
from mdcluster.md.kernel.parts.member_failures import MemberFailures
from mdcluster.md.kernel.parts.read_only import set_faulty
from mdcluster.md.kernel.parts.read_policy import ReadPolicy
from mdcluster.md.kernel.parts.roles import MemberRoles
from mdcluster.md.kernel.parts.shape import ArrayShape
from mdcluster.md.kernel.parts.stale_marks import StaleMarks
from mdcluster.md.kernel.parts.steady import was_left_steady
from mdcluster.md.kernel.parts.suspended_ranges import SuspendedRanges
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import ArrayBusyError, DriverError

log = logging.getLogger(__name__)

METADATA_TYPE: Final = "mdcluster"
NAME_MAX: Final = 31
"""The longest device name: DISK_NAME_LEN of include/linux/blkdev.h, minus the final NUL."""

UNTHROTTLED_SPEED_KIB: Final = 10_000_000
"""A sync speed that disables md's throttle, which would sleep while ranges are suspended."""
CLOSE_WAIT_S: Final = 3.0
"""How long stopping an array waits for a program, such as udev, that has opened it briefly."""
CLOSE_RETRY_S: Final = 0.2
"""The pause between attempts to stop an open array. The kernel logs each attempt."""
STOP_STALLED_AFTER_S: Final = 1.0
"""A stop that takes this long has passed md's check for openers, and is waiting for a disk."""


class KernelArray:
    """One kernel array, composed of the objects in `parts/`. A part uses only parts made before it.
    `kernel_name` names an array that is already running. `notes_dir` is the directory of the
    takeover files, `root` is /sys and `dev` is /dev. `gates=None` disables error gates."""

    metadata_type = METADATA_TYPE
    _adds_bitmap_after_start = False  # Linux 6.18 and newer accept a bitmap only after the start.
    # Members that are not in sync, with their paths. They are attached after the bitmap is added.
    _deferred_members: tuple[tuple[Member, str], ...] = ()

    def __init__(
        self,
        state: ArrayState,
        *,
        read_only: bool,
        kernel_name: str = "",
        notes_dir: Path,
        root: Path = SYS,
        dev: Path = DEV,
        gates: ErrorGates | None,
    ) -> None:
        md = self.md = ArrayDevice(
            state, read_only=read_only, kernel_name=kernel_name, root=root, dev=dev
        )
        table = self.table = MemberTable(md, gates)
        takeover_state = self.takeover = TakeoverState(md, table, notes_dir)
        admission = self.admission = WriteAdmission(md, table, takeover_state)
        blocked = self.blocked_writes = BlockedWrites(md, table)
        ranges = self.ranges = SuspendedRanges(md, table, admission, blocked)
        freezer = self.freezer = Freezer(md, table, blocked)
        reads = self.reads = ReadPolicy(md, table, admission, ranges, freezer)
        bitmap = self.bitmap = Bitmap(md, table, takeover_state, reads)
        self.failures = MemberFailures(
            md, table, takeover_state, admission, blocked, freezer, reads, bitmap
        )
        bad = self.bad_blocks = BadBlocks(
            md, table, state.unreadable, None, bool(state.suspect_ranges)
        )
        roles = self.roles = MemberRoles(
            md, table, takeover_state, admission, ranges, freezer, reads, bitmap, bad
        )
        self.shape = ArrayShape(
            md, table, takeover_state, admission, ranges, freezer, reads, bitmap, roles
        )
        self.stale_marks = StaleMarks(self.shape)
        self.link = NameLink(md)
        self._size_before_resize_sectors = state.old_size_sectors
        self.thin_devices: set[DeviceId] = set()
        # After `inherit`, this is False until `quiesce` has suspended writes and stopped the sync.
        self.quiesced = True
        self.was_inherited_steady = False

    def assemble(self, paths: Mapping[DeviceId, str], slot_offset_sectors: int) -> None:
        """Create and configure the array without starting it. Remove it again on DriverError."""
        self._check_name()
        self._create()
        try:
            self._configure()
            found = [(m, paths[m.device]) for m in self.md.state.writable if m.device in paths]
            if self._adds_bitmap_after_start:
                self._deferred_members = tuple(
                    x for x in found if x[0].state is not MemberState.IN_SYNC
                )
            for entry, path in found:
                if (entry, path) not in self._deferred_members:
                    self.roles.attach(entry, path)
            self._require_complete_data()
            roles = {m.entry.role for m in self.table.members.values() if m.committed_in_sync}
            self.table.was_degraded = len(roles) < self.md.state.raid_disks
            if not self.md.read_only and self.md.state.writes_bitmap:
                self.bitmap.configure(slot_offset_sectors, has_header=self._adds_bitmap_after_start)
                if not self._adds_bitmap_after_start:
                    self.md.dir.write("bitmap/location", f"+{slot_offset_sectors}")
            self.md.dir.write("resync_start", "none" if self._adds_bitmap_after_start else 0)
        except DriverError:
            self._clear_md_device()
            self._remove_gates()
            raise

    def _check_name(self) -> None:
        if len(self.md.dir.name) > NAME_MAX or "/" in self.md.name:
            raise DriverError(
                f"array {self.md.name}: its name is too long for the kernel's {self.md.dir.name}:"
                f" at most {NAME_MAX - len('md_')} characters"
            )

    def _create(self) -> None:
        """Create the md device under the first free name of `kernel_names`. Raise DriverError if a
        running cluster array has one of these names, because it could be this same array."""
        array_dirs = [ArrayDir(name, self.md.root) for name in kernel_names(self.md.name)]
        taken = [place for place in array_dirs if not _is_name_free(place)]
        free = [place for place in array_dirs if place not in taken]
        for array_dir in taken:
            if not free or array_dir.read("metadata_version") == f"external:{METADATA_TYPE}":
                raise DriverError(
                    f"array {self.md.name}: the kernel already has an array {array_dir.name}, "
                    f"in state {array_dir.state}; "
                    f"stop it (mdadm --stop {self.md.dev / array_dir.name})"
                )
            log.warning(
                "array %s: %s is a local array on this host; the cluster array is %s here",
                *(self.md.name, array_dir.name, self.md.dev / free[0].name),
            )
        self.md.dir = free[0]
        self._clear_md_device()
        try:
            write_attribute(self._module_parameters / "new_array", self.md.dir.name)
        except SysfsError as error:  # Newer kernels keep a stopped array under its name.
            if error.errno != errno.EEXIST or not _is_name_free(self.md.dir):
                raise

    @property
    def _module_parameters(self) -> Path:
        return self.md.root / deletion.PARAMETERS

    def _configure(self) -> None:
        state, put = self.md.state, self.md.dir.write
        put("metadata_version", f"external:{self.metadata_type}")
        needs_header = not self.md.read_only and not (self.md.dir.path / "bitmap").is_dir()
        self._adds_bitmap_after_start = needs_header and state.writes_bitmap
        if needs_header:  # With the default version, 0.90, md fixes the location of the bitmap.
            with MdDevice(self.md.device_path) as array:
                array.set_version(1, 2)
        put("raid_disks", state.raid_disks)  # From now on, mdadm sees that the name is taken.
        put("level", f"raid{state.level}")
        if state.level == 10:
            put("layout", state.layout)
            put("chunk_size", state.chunk_sectors * 512)
        put("component_size", state.size_sectors // 2)
        if not self.md.visible_sectors:  # Hide the data from udev and LVM before the array starts.
            put("array_size", 0)

    def _require_complete_data(self) -> None:
        good = {m.entry.role for m in self.table.members.values() if m.committed_in_sync}
        for roles in self.md.geometry.mirror_sets:
            if roles.isdisjoint(good):
                raise DriverError(
                    f"array {self.md.name}: no member in sync has any of the roles {sorted(roles)}"
                )

    def run(self) -> None:
        """Start the array. Its suspended range and read policy apply before the first write."""
        if self.md.dir.state not in ("inactive", "clear"):
            return
        start_readonly(
            self.md.dir, self.md.state.block_bytes, (path for _, path in self._deferred_members)
        )
        if self.md.read_only:
            self._finish_start()
        else:
            with self.ranges.all_suspended():
                if self._adds_bitmap_after_start:
                    self._add_bitmap()
                self._finish_start()
                self.md.dir.write("safe_mode_delay", 0)
                self.unthrottle_syncs()
                if not self.md.rejects_writes and self.md.dir.state == "readonly":
                    self.md.dir.write("array_state", "active")
        self.md.raid_thread = self.md.find_raid_thread()
        if not self.md.read_only and self.md.dir.state == "broken":
            log.error(
                "array %s: md still refuses writes because of an earlier failure of its last "
                "member; stop and assemble it on this node",
                self.md.name,
            )
        if self.md.visible_sectors:
            self.link.create()
        with self.md.opened_briefly():  # The first open makes Linux read the partition table.
            self.md.should_run = True

    def _add_bitmap(self) -> None:
        """Add the bitmap, which needs a writable array. The caller must suspend all writes."""
        assert self.bitmap.slot is not None
        self.md.dir.write("array_state", "active")
        if not (self.md.dir.path / "bitmap/location").exists():
            raise DriverError(
                f"array {self.md.name}: this kernel cannot add a bitmap to an array; boot one with "
                "commit f2926a533d03 (Linux 7.1), or one before 6.18"
            )
        self.table.retry_while_busy(
            partial(self.md.dir.write, "bitmap/location", f"+{self.bitmap.slot.offset_sectors}")
        )
        if self.md.rejects_writes:
            self._retry_while_open(
                partial(self.md.dir.write, "array_state", "readonly"), CLOSE_WAIT_S
            )

    def _finish_start(self) -> None:
        self.freezer.freeze()
        for entry, path in self._deferred_members:
            self.roles.attach(entry, path)
        if self._adds_bitmap_after_start and self.bitmap.slot is not None:
            self.bitmap.slot.restore_resync_bits()
        self.reads.clear_resync_start()  # Otherwise a raid1 may read from a recovering member.
        for member in self.table.members.values():
            if member.entry.state is MemberState.RECOVERING:
                self.roles.give_role(member, 0)
        if self.md.visible_sectors != self.md.state.size_sectors:
            self.shape.set_visible_size(self.md.visible_sectors)
        self.reads.apply()

    def unthrottle_syncs(self) -> None:
        """Let syncs run at full speed, without waiting for other arrays on the same disks."""
        self.md.dir.write("sync_speed_max", UNTHROTTLED_SPEED_KIB)
        self.md.dir.write("sync_speed_min", UNTHROTTLED_SPEED_KIB)
        self.md.dir.write("sync_force_parallel", 1)

    def set_read_only(self, on: bool, timeout_s: float = CLOSE_WAIT_S) -> None:
        """Make the array read-only for applications, or writable again. md refuses read-only while
        the array is open, and unfreezes it on success (md.c, md_set_readonly). Once it is writable,
        writes resume at once if `activate` has allowed them and no member failure is pending."""
        if not on:
            with self.admission.activation_lock:
                self.md.rejects_writes = False
                again = self.admission.writes_allowed and not self.table.pending_failure()
                if again and self.md.dir.state == "readonly":
                    self.md.dir.write("array_state", "active")
            return
        self.require_no_pending_failure()
        self._retry_while_open(self._enter_read_only, timeout_s)
        self.freezer.freeze()

    def require_no_pending_failure(self) -> None:
        if self.table.pending_failure():
            raise ArrayBusyError(
                f"array {self.md.name}: a member failure has not been applied on every node yet"
            )

    def _enter_read_only(self) -> None:
        with self.admission.activation_lock:
            if self.md.dir.state != "readonly":
                self.md.dir.write("array_state", "readonly")
            self.md.rejects_writes = True

    def stop(self, timeout_s: float = CLOSE_WAIT_S) -> bool:
        """Stop the array, and return whether no member failure was pending. Raise ArrayBusyError if
        the array is still open after `timeout_s`."""
        is_foreign, should_run = self.md.was_stopped_by_others, self.md.should_run
        self.md.should_run = False
        try:
            clean = self._retry_while_open(self._stop_device, timeout_s) and not is_foreign
        except ArrayBusyError:
            if not self.md.dir.exists():
                return True
            self.md.should_run = should_run
            raise
        self.link.remove()
        self.takeover.path.unlink(missing_ok=True)
        self._remove_gates()
        return clean

    def _remove_gates(self) -> None:
        for member in self.table.members.values():
            if member.gate and self.table.gates:
                self.table.gates.remove(member.gate)

    def pause_gates(self, on: bool) -> None:
        gates = [member.gate for member in self.table.members.values() if member.gate]
        if on:  # `pause` may wait for a member, and no gate may stay open meanwhile.
            for gate in gates:
                gate.begin_pause()
        for gate in gates:
            gate.pause(on)

    def fail_all_io(self) -> bool:
        """Make all further I/O fail, so that programs can close the array. Return False until all
        writes have drained, because md would acknowledge a write that reached only one member."""
        if (
            not self.ranges.suspend_all_requested
            or not self.ranges.is_all_suspended()
            or self.md.dir.writes_in_flight
        ):
            return False
        for member in self.table.members.values():
            if member.entry.role >= 0 and not member.failed and not member.has_path_outage:
                flush_disk(member.io_path, member.disk_number)
        for member in self.table.members.values():
            member.failed = True
            if member.entry.role >= 0:
                set_faulty(self.md, member.dir, member.md_major_minor)
            if member.gate:
                member.gate.fail_io_for_good()
        self.ranges.suspend_all_requested, self.ranges.requested_sectors = False, (0, 0)
        self.table.left_detached, self.table.inherited_suspension = frozenset(), False
        self.admission.activate()
        self.ranges.suspend()
        return True

    def _stop_device(self) -> bool:
        """Stop the array, and return whether no member failure was pending. `in_transition` is set
        first, so that `ArrayWatcher` does not report the members' disappearance as a failure."""
        clean = not self.table.pending_failure()
        members = self.table.members.values()
        for member in members:
            member.set_in_transition(True)
        try:
            with self._releasing_stalled_gates():
                self._clear_md_device()
        except SysfsError:
            for member in members:
                member.set_in_transition(False)
            raise
        return clean

    @contextmanager
    def _releasing_stalled_gates(self) -> Iterator[None]:
        """While the array stops, make closed error gates fail md's final bitmap writes, which could
        otherwise wait for ever. The errors are harmless once no application I/O is in flight."""
        gates = [member.gate for member in self.table.members.values() if member.gate]
        ended = threading.Event()

        def release() -> None:
            while not ended.wait(STOP_STALLED_AFTER_S):
                for gate in gates:
                    closed = gate.state.position is GatePosition.CLOSED
                    with suppress(DriverError):
                        if closed and not self.md.dir.has_io_in_flight:
                            gate.fail_io_for_good()

        if gates:
            threading.Thread(target=release, name=f"stop {self.md.dir.name}", daemon=True).start()
        try:
            yield
        finally:
            ended.set()

    def _retry_while_open[T](self, step: Callable[[], T], timeout_s: float) -> T:
        """Retry `step` while the array is open, as udev probes it whenever a program that wrote
        closes it. Programs can still write between attempts. Like mdadm's Manage_stop, give up at
        once if the array is mounted or otherwise open exclusively."""
        end_s, delays_s = time.monotonic() + timeout_s, poll_delays_s(CLOSE_RETRY_S)
        while True:
            try:
                with self.freezer.expecting_unfreeze():
                    return step()
            except SysfsError as error:
                transient = error.errno == errno.EBUSY and not self._is_open_exclusively()
                if not transient or time.monotonic() >= end_s:
                    raise ArrayBusyError(
                        f"array {self.md.name} is in use on this node (mounted, or open by a "
                        f"program): {error}"
                    ) from None
            time.sleep(max(CLOSE_RETRY_S, min(next(delays_s), end_s - time.monotonic())))

    def _is_open_exclusively(self) -> bool:
        try:
            helper.call(syscalls.probe_exclusive, self.md.device_path)
        except OSError:
            return True
        return False

    def _clear_md_device(self) -> None:
        """Remove the array. Newer kernels keep a removed array's device for reuse, and reset its
        state only if it was made inactive first (md.c, md_clean and mddev_unlock)."""
        if not self.md.dir.exists():
            return
        if not (self._module_parameters / deletion.LEGACY).exists():
            self.md.dir.write("array_state", "clear")
            return
        delete = deletion.may_be_broken(self.md.dir)
        self.md.dir.write("array_state", "inactive")
        deletion.clear(self.md.dir, self.md.root, self.takeover.path.parent, delete=delete)

    def inherit(self, notes: TakeoverFile) -> None:
        """Rebuild the driver's state of an array that is already running. Call `quiesce` next."""
        committed = self.md.state
        self._read_geometry()
        if notes.full_sync:
            self.shape.forget_interrupted_growth(self._size_before_resize_sectors)
        for member_dir in self.md.dir.members():
            if member_dir.name not in notes.members:
                if member_dir.slot < 0:
                    continue  # An interrupted `attach` or stock mdadm has left an unused spare.
                raise DriverError(
                    f"array {self.md.name}: {member_dir.name} is attached in the kernel, but the "
                    "daemon has no record of it; stop the array by hand (mdadm --stop "
                    f"{self.md.device_path})"
                )
            number, device, path = notes.members[member_dir.name]
            member = self._inherited_member(device, path, number, member_dir)
            member.blocked_for_other = device in notes.blocked_for_other
            if member_dir.name in notes.gate_names:
                self.table.gates = self.table.gates or ErrorGates(GatePolicy(), enabled=False)
                member.gate = self.table.gates.take_over(
                    member.disk, faulty="faulty" in member_dir.flags
                )
            self.table.add(member)
        self.table.failed_since_unblock = tuple(
            m for m in self.table.members.values() if m.device in notes.failed_since_unblock
        )
        if not self.md.read_only and (self.md.state.trusts_bitmap or self.bitmap.is_in_use()):
            raw = self.md.dir.read("bitmap/metadata") == "external"
            self.bitmap.slot = LocalBitmapSlot(self, notes.slot_offset_sectors, has_header=not raw)
            self.takeover.slot_offset_sectors = notes.slot_offset_sectors
            self.stale_marks.note_missing_bitmap()
        self.bad_blocks.inherit()
        self.table.was_degraded = True  # The array's history is unknown, so assume the worst.
        self.takeover.full_sync = notes.full_sync
        self.stale_marks.take_over(has_no_marks=notes.has_no_marks and not notes.full_sync)
        self.md.rejects_writes = not self.md.read_only and self.md.dir.state == "readonly"
        self.ranges.requested_sectors = (0, self.md.geometry.array_sectors)
        is_moving = self.md.dir.has_earlier_move
        self.table.inherited_suspension = is_moving or self.ranges.is_request_applied
        self.quiesced = False
        if read_attribute(self.md.dir.path, "last_sync_action") not in ("", "none", "idle"):
            self.reads.note_md_sync()
        self.reads.passed_over = passed_over(copies := Copies(committed))
        if committed.level == 10 and distrusted(copies):  # Pinning could select the damaged copy.
            self.reads.pinned = must_pin(committed, frozenset())
        if self.md.visible_sectors:
            self.link.create()
        self.md.should_run = True

    def keep_writing_if_steady(self, stored: ArrayState) -> None:
        """Call this after `inherit`. If the array is steady, it then needs no `quiesce`."""
        if not was_left_steady(stored, self.md, self.table, self.ranges, self.roles):
            return
        self.ranges.requested_sectors = (0, 0)
        self.admission.writes_allowed = self.was_inherited_steady = True
        self.freezer.adopt_frozen()
        # Without another node or a repair, the copies are equal, and the reads need no pinning.
        self.quiesced = len(stored.running) == 1 and not must_pin(stored, frozenset())

    def quiesce(self) -> None:
        """Suspend an inherited array's writes and stop its sync. Failed writes stay blocked."""
        may_suspend = not (self.md.read_only or self.was_inherited_steady)
        if may_suspend and self.md.dir.state not in WRITE_BLOCKING_STATES:
            # Skip this if md is blocking writes: `activate` suspends them before it unblocks them.
            with suppress(WritesBlockedError):
                # Suspend before freezing, because md can enter write-pending when its sync ends.
                self.ranges.suspend_unless_blocked()
        if not self.was_inherited_steady:
            self.freezer.freeze()
        delays_s = poll_delays_s()
        while any(member.has_earlier_write for member in self.table.members.values()):
            time.sleep(next(delays_s))  # A late copy must not land on newer data.
        self.stale_marks.restore_bitmap()
        self.reads.apply()
        self.quiesced = True

    def _read_geometry(self) -> None:
        """Read md's geometry, since the earlier daemon may not have applied the last commit."""
        self.md.state = replace(
            self.md.state,
            raid_disks=int(self.md.dir.read("raid_disks")),
            size_sectors=2 * int(self.md.dir.read("component_size")),
        )
        self.md.geometry = geometry_of(self.md.state)
        shown, whole = self.md.dir.read("array_size"), self.md.state.size_sectors
        if shown == "default":
            self.md.visible_sectors = whole
        else:
            self.md.visible_sectors = self.md.geometry.sync_position(2 * int(shown))

    def _inherited_member(
        self, device: DeviceId, path: str, number: tuple[int, int], member_dir: MemberDir
    ) -> AttachedMember:
        """Build a member's record. It counts as in sync only if md and the last commit agree."""
        flags, slot = member_dir.flags, member_dir.slot
        listed = self.md.state.member(device)
        entry = replace(
            listed or Member(device, 0, slot, MemberState.IN_SYNC, 0, self.md.state.size_sectors),
            role=slot,
        )
        good = "in_sync" in flags and entry.state is MemberState.IN_SYNC
        failed = "faulty" in flags and "blocked" not in flags
        return AttachedMember(entry, path, number, member_dir, good, failed)


def _is_name_free(array_dir: ArrayDir) -> bool:
    """Return whether no array has this name, other than an inactive one left by a killed daemon."""

    if not array_dir.exists() or array_dir.state == "clear":
        return True
    return (
        array_dir.state == "inactive"
        and array_dir.read("metadata_version") == f"external:{METADATA_TYPE}"
    )
