"""Tests of the kernel driver's handling of member failures, on files that imitate md's sysfs."""

import os
import shutil
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from unittest.mock import MagicMock

import pytest

from mdcluster.core.model.array import MemberState, SyncKind
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.records import Copies
from mdcluster.md.kernel.device import array_device as kernel_state
from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.attached_member import AttachedMember, status_of
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_file import TakeoverFile, read_takeover_file
from mdcluster.md.kernel.driver.calls import Threads
from mdcluster.md.kernel.driver.running import RunningArray
from mdcluster.md.kernel.error_gates.gates import Disk, ErrorGate, ErrorGates
from mdcluster.md.kernel.error_gates.state import GateEvent, GatePhase, GatePolicy, GatePosition
from mdcluster.md.kernel.linux import sysfs
from mdcluster.md.kernel.linux.sysfs import MemberDir
from mdcluster.md.kernel.parts import blocked_writes as kernel_blocked
from mdcluster.md.kernel.parts import userspace_copy as kernel_copy
from mdcluster.md.kernel.parts.local_slot import LocalBitmapSlot
from mdcluster.md.kernel.sync.operation import KernelSync
from mdcluster.md.kernel.watch import array_watcher as kernel_watch
from mdcluster.md.results import DriverError, HungError, MemberStatus
from mdcluster.scheduling.workers import IoTimeoutError
from tests.support.md_builders import (
    make_kernel_array,
    make_kernel_driver,
    make_kernel_sync,
    make_scrub,
    make_watcher,
)
from tests.unit.md.driver_suite import (
    ARRAY,
    CHUNK_SECTORS,
    DATA_OFFSET_SECTORS,
    SECTOR,
    SIZE_SECTORS,
    TIMEOUT_S,
    array,
    device,
    member,
    unfinished_repair,
    wait_until,
)
from tests.unit.md.kernel.fake_md import FakeMd, set_kernel


@pytest.fixture
def md(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeMd:
    return FakeMd(tmp_path, monkeypatch)


def test_reads_are_repinned_only_when_no_write_is_blocked(md: FakeMd, tmp_path: Path) -> None:
    """Since Linux 6.7, changing write-mostly waits for all writes, so it would hang while a failed
    write is blocked (md.c, rdev_attr_store)."""
    found = md.kernel_array(tmp_path)
    first, second = found.table.members.values()
    found.reads.apply()
    assert first.dir.flags == {"in_sync"}
    assert second.dir.flags == {"in_sync", "write_mostly"}

    md.set_member(0, "faulty,blocked")
    md.set_attribute("array_state", "write-pending")
    first.failed = True
    found.reads.apply()
    found.admission.activate()
    assert second.dir.flags == {"in_sync", "write_mostly"}, "changed while a write is held"
    assert found.md.dir.state == "write-pending", "released while a write is held"

    md.set_member(0, "faulty")
    found.admission.activate()
    assert found.md.dir.state == "active"
    assert second.dir.flags == {"in_sync"}, "the last one is still avoided"
    written = [name for name, _ in md.written]
    assert written.index("array_state") < len(written) - 1 - written[::-1].index("dev-1/state")


def test_a_write_that_fails_during_a_needless_activation_stays_held(md, tmp_path, monkeypatch):
    found = md.kernel_array(tmp_path)

    def fail_right_after_the_check(_table):
        md.set_member(0, "in_sync,blocked")
        md.set_attribute("array_state", "write-pending")
        return ""

    monkeypatch.setattr(MemberTable, "pending_failure", fail_right_after_the_check)
    found.admission.activate()
    assert found.md.dir.state == "write-pending"


def test_pinned_reads_avoid_a_recovering_member(md: FakeMd, tmp_path: Path) -> None:
    """md reads a recovering member below its recovery position (raid1.c, rdev_in_recovery)."""
    found = md.kernel_array(tmp_path)
    md.add_spare(found)
    found.roles.add(replace(member(2, MemberState.RECOVERING, role=0), replacement=True), "/dev/x")
    assert "write_mostly" in found.table.members[device(2)].dir.flags
    found.reads.pinned = False
    found.reads.apply()
    assert "write_mostly" not in found.table.members[device(2)].dir.flags


def test_old_kernels_read_only_the_last_good_member(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If both members were write-mostly, md would read the first up to its recovery position."""
    set_kernel(monkeypatch, (6, 1))
    found = md.kernel_array(tmp_path)
    found.reads.apply()
    first, second = found.table.members.values()
    assert {"write_mostly", "failfast"} <= first.dir.flags & second.dir.flags
    first.committed_in_sync = False
    found.reads.apply()
    assert first.dir.flags == {"in_sync", "write_mostly"}
    assert second.dir.flags == {"in_sync"}


def test_a_spectator_repins_reads_at_once(md: FakeMd, tmp_path: Path) -> None:
    found = md.kernel_array(tmp_path, read_only=True)
    found.reads.apply()
    md.set_member(0, "faulty,blocked")
    found.reads.apply()
    assert "write_mostly" not in found.table.members[device(1)].dir.flags


def test_a_failure_is_reported_again_only_if_writes_may_have_missed_the_member(
    md: FakeMd, tmp_path: Path
) -> None:
    told: list[tuple[DeviceId, FailureKind]] = []
    found = md.kernel_array(tmp_path)
    watch = make_watcher(found, lambda failed, _, doubt: told.append((failed, doubt)))

    md.set_member(1, "blocked,in_sync")
    for _ in range(2):
        watch.report_failures()
    assert told == [(device(1), FailureKind.NONE)]

    md.set_member(1, "blocked,faulty")  # md sets it faulty when a bitmap write fails too.
    for _ in range(2):
        watch.report_failures()
    assert told[1:] == [(device(1), FailureKind.MISSED_WRITES)]

    found.table.members[device(1)].failed = True  # The failure is committed.
    watch.report_failures()
    assert len(told) == 2


def lose_the_device(md: FakeMd) -> None:
    shutil.rmtree(md.path / "dev-1/block")


def lose_the_member(md: FakeMd) -> None:
    shutil.rmtree(md.path / "dev-1")


@pytest.mark.parametrize(
    "happens",
    [
        lambda md: md.set_member(1, "faulty"),
        lambda md: md.set_member(1, "blocked,in_sync"),
        lambda md: md.set_member(1, "in_sync", errors=8),
        lambda md: md.set_attribute("dev-1/unacknowledged_bad_blocks", "8 8"),
        lose_the_device,
        lose_the_member,
    ],
)
def test_every_sign_of_a_failure_is_detected(
    md: FakeMd, tmp_path: Path, happens: Callable[[FakeMd], None]
) -> None:
    """The failure must be detected even after another member has been removed."""
    told: SimpleQueue[DeviceId] = SimpleQueue()
    found = md.kernel_array(tmp_path)
    watch = make_watcher(found, lambda failed, *_: told.put(failed))
    watch.start()
    md.set_member(0, "faulty")
    assert told.get(timeout=TIMEOUT_S) == device(0)
    found.table.remove(device(0))
    watch.wake()
    happens(md)
    assert told.get(timeout=TIMEOUT_S) == device(1)
    watch.stop()


async def test_an_array_that_was_stopped_leaves_no_file_open(md: FakeMd, tmp_path: Path) -> None:
    """Some arrays are stopped and started for each backup, so a leak would add up."""
    before, threads = len(os.listdir("/proc/self/fd")), set(threading.enumerate())
    for _ in range(8):
        watch = make_watcher(md.kernel_array(tmp_path), lambda *_: None)
        watch.start()
        watch.stop()
    await wait_until(lambda: set(threading.enumerate()) <= threads)
    assert len(os.listdir("/proc/self/fd")) <= before


def test_only_a_sync_that_md_runs_needs_polling(md, tmp_path):
    found = md.kernel_array(tmp_path)
    watch = make_watcher(found, lambda *_: None)
    md.set_attribute("sync_completed", "none")
    for name in ("sync_min", "sync_max"):
        md.set_attribute(name, "0")
    found.freezer.freeze()
    found.freezer.syncing = True
    assert not watch.check(lambda _: True)
    found.freezer.disable_refreeze()
    assert watch.check(lambda _: True)
    watch.close()


def being_marked_in_sync(md: FakeMd, member: AttachedMember) -> MemberStatus:
    """Sample a recovered member while the driver briefly sets it faulty to mark it in sync."""
    member.set_in_transition(True)
    md.set_member(1, "blocked,faulty")
    status = status_of(member)
    md.set_member(1, "in_sync")
    member.set_in_transition(False)
    return status


def failed_by_a_commit(md: FakeMd, member: AttachedMember) -> MemberStatus:
    member.failed = True
    md.set_member(1, "blocked,in_sync")
    return status_of(member)


@pytest.mark.parametrize("meanwhile", [being_marked_in_sync, failed_by_a_commit])
def test_what_the_driver_does_to_a_member_is_no_failure(
    md: FakeMd,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    meanwhile: Callable[[FakeMd, AttachedMember], MemberStatus],
) -> None:
    """The driver may change the member's flags during `ArrayWatcher.report_failures`."""
    told: list[DeviceId] = []
    watch = make_watcher(md.kernel_array(tmp_path), lambda failed, *_: told.append(failed))
    monkeypatch.setattr(kernel_watch, "status_of", partial(meanwhile, md))
    watch.report_failures()
    assert not told


def test_a_member_that_md_rewrote_is_reported_as_rewritten(md: FakeMd, tmp_path: Path) -> None:
    told: list[FailureKind] = []
    watch = make_watcher(md.kernel_array(tmp_path), lambda _, __, doubt: told.append(doubt))
    md.set_member(0, "faulty", errors=1)
    watch.report_failures()
    assert told == [FailureKind.REWRITTEN]


def test_md_may_be_waiting_for_a_disk_that_shows_nothing(md: FakeMd, tmp_path: Path) -> None:
    """A host with a hung md is fenced, but a host with a one-minute SAN outage must not be."""
    found = md.kernel_array(tmp_path)
    waits = [found.table.waits_for_devices]
    md.set_attribute("../inflight", "0 1")  # The array has a request in flight, but no member does.
    waits.append(found.table.waits_for_devices)
    md.set_member(0, "blocked,in_sync")  # The request now waits to be unblocked, not for a disk.
    waits.append(found.table.waits_for_devices)
    md.set_attribute("dev-1/block/device/state", "offline")
    md.set_attribute("dev-1/slot", "1")
    waits.append(found.table.waits_for_devices)
    assert waits == [False, True, False, True]
    md.set_member(0, "in_sync")
    assert "/dev/x does not answer" in str(found.table.why_members_cannot_change())
    md.set_member(1, "faulty")
    assert not found.table.why_members_cannot_change(), "a dead disk keeps its successor out"


def test_a_member_failed_by_md_marks_the_array_as_degraded(md: FakeMd, tmp_path: Path) -> None:
    """When a bitmap write fails, md sets the member faulty before the failure is committed.

    The driver must still note that md has set bits by itself since then. Otherwise a re-add would
    copy only the other nodes' dirty chunks, and the member would miss this node's writes.
    """
    found = md.kernel_array(tmp_path)
    md.set_member(1, "blocked,faulty")
    found.failures.unblock(device(1))
    assert found.table.was_degraded
    assert found.table.members[device(1)].dir.flags == {"faulty"}
    assert ("max_read_errors", "0") not in md.written, "the last one that has the data may fail"


def test_a_spare_that_md_gives_no_role_stays_one(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Removing the spare would wait for the writes that the failure blocks (Linux 6.7, md.c)."""
    md.set_member(1, "blocked,faulty")
    md.set_member(2, "spare")
    found = md.kernel_array(tmp_path)
    spare = member(2, MemberState.SPARE, role=-1)
    place = MemberDir(tmp_path / "block/md_data/md/dev-2")
    (place.path / "slot").write_text("none\n")
    found.table.add(AttachedMember(spare, "/dev/x", (7, 2), place, committed_in_sync=False))

    def busy(*_: object) -> None:
        raise DriverError("a sync is under way")

    monkeypatch.setattr(found.roles, "give_role", busy)
    with pytest.raises(DriverError, match="sync"):
        found.roles.add(member(2, MemberState.RECOVERING, role=1), "/dev/x")
    assert found.table.members[device(2)].entry == spare
    assert not any(value == "remove" for _, value in md.written)


def test_a_disk_added_by_mdadm_is_removed_before_a_sync(md: FakeMd, tmp_path: Path) -> None:
    """Such a disk has no data offset, so a recovery would overwrite it from its first sector."""
    found = md.kernel_array(tmp_path)
    md.add_spare(found)
    md.set_member(3, "spare")
    md.set_attribute("sync_completed", "0 / 8")
    make_kernel_sync(found, SyncKind.CHECK, 0, lambda: None).start()
    words = [value for name, value in md.written if name == "dev-3/state"]
    assert words == ["faulty", "remove"]
    assert md.written.index(("dev-3/state", "remove")) < md.written.index(("sync_action", "check"))
    assert not any(value == "remove" for name, value in md.written if name != "dev-3/state")


@pytest.mark.parametrize(("scrub", "resync_start"), [(None, "none"), (unfinished_repair(0), "0")])
def test_a_raid10_with_a_distrusted_member_stays_pinned_in_a_recovery(
    md, tmp_path, scrub, resync_start
):
    state = replace(array(10, 4), resync_sectors=None, scrub=scrub)
    state = state.with_member(member(3, MemberState.RECOVERING))
    for number, flags in enumerate(("in_sync", "in_sync", "in_sync", "spare")):
        md.set_member(number, flags)
        md.set_attribute(f"dev-{number}/slot", str(number))
    md.set_attribute("dev-3/recovery_start", "0")
    md.set_attribute("sync_completed", "0 / 8")
    found = md.kernel_array(tmp_path, state=state)
    found.table.members[device(3)].committed_in_sync = False
    found.reads.apply()
    make_kernel_sync(
        found, SyncKind.RECOVER, 0, lambda: None, make_scrub(copies=Copies(state))
    ).start()
    assert found.md.dir.read("resync_start") == resync_start


def test_an_aborted_recovery_forces_a_full_sync(md: FakeMd, tmp_path: Path) -> None:
    """md then ignores its bitmap (raid1.c, fullsync), so other nodes must suspend every range."""
    found = md.kernel_array(tmp_path)
    slot = found.bitmap.slot = LocalBitmapSlot(found, 64, has_header=False)
    found.bitmap.mark_chunks_md_will_copy()
    assert slot.next_sector_to_copy(0) is None
    md.add_spare(found)
    new = replace(member(2, MemberState.RECOVERING, role=0), replacement=True)
    found.roles.add(new, "/dev/x")
    found.table.members[device(2)].failed = True

    notes = read_takeover_file(tmp_path / "run/md_data.json")
    assert notes is not None and notes.full_sync  # The next daemon must know this too.
    found.bitmap.mark_chunks_md_will_copy()
    assert slot.sectors_to_copy(0, SIZE_SECTORS) == SIZE_SECTORS
    assert md.written.count(("bitmap_set_bits", f"0-{SIZE_SECTORS // CHUNK_SECTORS - 1} ")) == 1

    slot.mark_copied(0, SIZE_SECTORS)
    found.takeover.set_full_sync(False)  # The driver does this when a sync completes.
    found.bitmap.mark_chunks_md_will_copy()
    assert slot.next_sector_to_copy(0) is None


def test_a_recovering_member_leaves_its_role_while_bits_are_set(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until `resync_start` is `none` again, md would read even an empty recovering member."""
    monkeypatch.setattr(kernel_state, "MdDevice", MagicMock())
    found = md.kernel_array(tmp_path)
    slot = found.bitmap.slot = LocalBitmapSlot(found, 64, has_header=False)
    md.add_spare(found)
    found.table.members[device(0)].failed = True
    found.roles.add(member(2, MemberState.RECOVERING, role=0), "/dev/x")
    md.written.clear()
    with found.roles.guard_bitmap_update():
        slot.set(0, CHUNK_SECTORS)
    steps = [x for x in md.written if x[0] in ("dev-2/slot", "bitmap_set_bits", "resync_start")]
    marked, equal = ("bitmap_set_bits", "0 "), ("resync_start", "none")
    assert steps == [("dev-2/slot", "none"), marked, equal, equal, ("dev-2/slot", "0")]


def test_every_host_marks_grown_space_for_resync(md: FakeMd, tmp_path: Path) -> None:
    """md marks the new space dirty only in memory, even on hosts that did not run the resync."""
    found, half = md.kernel_array(tmp_path), SIZE_SECTORS // 2
    slot = found.bitmap.slot = LocalBitmapSlot(found, 64, has_header=False)
    found.shape.set_size(half, half)
    assert slot.next_sector_to_copy(0) is None
    found.shape.set_size(SIZE_SECTORS, half)
    assert list(slot.ranges_to_copy(0, SIZE_SECTORS)) == [(half, SIZE_SECTORS)]
    notes = read_takeover_file(tmp_path / "run/md_data.json")
    assert notes is not None and notes.full_sync  # The next daemon must assume a full sync.
    slot.mark_copied(0, SIZE_SECTORS)
    found.takeover.mark_resynced()
    notes = read_takeover_file(tmp_path / "run/md_data.json")
    assert notes is not None and not notes.full_sync and slot.next_sector_to_copy(0) is None


@pytest.mark.parametrize("answers", [True, False])
async def test_a_slow_copy_in_user_space_is_not_a_hung_md(md, tmp_path, monkeypatch, answers):
    """HungError gets the writer fenced, so a disk has as long to answer as when md copies."""
    found, deadlines = md.kernel_array(tmp_path), []
    sync = make_kernel_sync(found, SyncKind.RECOVER, 0, lambda: None)
    sync._stopping = True
    running = RunningArray(found, Threads(10, 10))
    running.syncs.current = sync
    monkeypatch.setattr(found.freezer, "freeze", lambda: None)

    def md_waits(_):
        deadlines.append(None)
        if len(deadlines) == 3:
            disk.close()
        return len(deadlines) >= 3

    monkeypatch.setattr(MemberTable, "waits_for_devices", property(md_waits))
    monkeypatch.setattr("mdcluster.md.kernel.driver.calls.DISK_TIMEOUT_S", TIMEOUT_S * answers)
    with ExitStack() as disk, nullcontext() if answers else pytest.raises(HungError):
        disk.enter_context(sync._copy_lock)
        await running.syncs.stop()
    await wait_until(lambda: not running.calls.lane().is_overdue)
    assert (running.syncs.current is None) == answers


def test_merged_bits_are_waited_for(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """md may return before the bits are on disk, and the source slots are cleared next."""
    found, slots = md.kernel_array(tmp_path), {64: b"", 72: b"\x05"}
    slot = found.bitmap.slot = LocalBitmapSlot(found, 64, has_header=False)
    reads = list[int]()

    def read(offset_sectors: int) -> dict[str, bytes]:
        reads.append(offset_sectors)
        if reads.count(64) == 3:
            slots[64] = b"\x07"
        return {"a": slots[offset_sectors].ljust(4096, b"\0")}

    monkeypatch.setattr(slot, "_read_copies", read)
    slot.merge([72])
    assert ("bitmap_set_bits", "0 2 ") in md.written
    assert reads == [72, 64, 64, 64]


def test_a_clean_array_can_change_raid_disks_before_activation(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a clean array, md enters write-pending and waits under its lock. After a daemon restart,
    `activate` comes only after this change is applied, so `set_raid_disks` must answer md."""
    for number in (0, 1):
        md.set_attribute(f"dev-{number}/slot", str(number))
    md.set_attribute("array_state", "clean")
    found, write = md.kernel_array(tmp_path), md._write

    def reshape(path: Path, value: str | int) -> None:
        write(path, value)
        if path.name == "raid_disks":
            md.set_attribute("array_state", "write-pending")
            found.md.wait_until(lambda: found.md.dir.state == "active", "nobody answers", TIMEOUT_S)

    monkeypatch.setattr(sysfs, "write_attribute", reshape)
    found.shape.set_raid_disks(3)
    assert found.md.geometry.raid_disks == 3 and not found.admission.writes_allowed


class BitmapSyncSetup:
    """An array with a dead node's dirty bits, in which the third device is replacing the first.

    The driver then copies in user space. Each member is an image filled with the member's number.
    """

    def __init__(self, md: FakeMd, root: Path) -> None:
        self.gate_check: Callable[[], None] = lambda: None
        self.array = md.kernel_array(root)
        md.add_spare(self.array)
        self.images = [root / str(number) for number in range(3)]
        for number, one in enumerate(self.array.table.members.values()):
            one.path = str(self.images[number])
            size_bytes = (DATA_OFFSET_SECTORS + SIZE_SECTORS) * SECTOR
            self.images[number].write_bytes(bytes([number]) * size_bytes)
        md.set_attribute("sync_completed", "none")
        self.slot = self.array.bitmap.slot = LocalBitmapSlot(self.array, 64, has_header=False)
        self.array.roles.add(
            replace(member(2, MemberState.RECOVERING, role=0), replacement=True), ""
        )
        self.slot.set(SIZE_SECTORS // 2, SIZE_SECTORS)

    def check(self) -> None:
        self.gate_check()

    def sync(self) -> KernelSync:
        begun = make_kernel_sync(self.array, SyncKind.BITMAP, SIZE_SECTORS // 2, self.check)
        begun.start()
        return begun


@pytest.fixture
def bits(md: FakeMd, tmp_path: Path) -> BitmapSyncSetup:
    return BitmapSyncSetup(md, tmp_path)


def test_nothing_is_copied_any_more_when_a_sync_was_stopped(
    bits: BitmapSyncSetup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once `stop` returns, other nodes resume writing to the range that was being copied."""
    sync, under_way, stopping = bits.sync(), Event(), Event()

    def gate() -> None:
        under_way.set()
        assert stopping.wait(TIMEOUT_S)

    bits.gate_check = gate
    monkeypatch.setattr(bits.array.freezer, "freeze", stopping.set)
    with ThreadPoolExecutor(1) as copying:
        step = copying.submit(sync.copy_up_to, SIZE_SECTORS)
        assert under_way.wait(TIMEOUT_S)
        sync.stop()
        left = [image.read_bytes() for image in bits.images]
        with pytest.raises(DriverError, match="stopped"):
            step.result()
    assert left == [image.read_bytes() for image in bits.images]
    assert set(left[2]) == {2}


@pytest.mark.parametrize("number", [0, 1, 2])
def test_a_member_that_refuses_what_the_driver_copies_has_failed(
    bits: BitmapSyncSetup, number: int
) -> None:
    """Otherwise the bitmap sync would be retried forever, and no recovery could follow it."""
    sync = bits.sync()
    bits.images[number].unlink()
    with pytest.raises(DriverError, match="cannot open"):
        sync.copy_up_to(SIZE_SECTORS)
    assert "blocked" in bits.array.table.members[device(number)].dir.flags
    with pytest.raises(DriverError, match="failure pending"):
        sync.copy_up_to(SIZE_SECTORS)


def test_a_range_marked_unreadable_during_a_step_is_copied_again(bits, monkeypatch):
    """The step skipped the range, because only ranges listed as unreadable may receive poison."""
    start, sync = SIZE_SECTORS // 2, bits.sync()
    lost = ((start, start + 8),)

    def copy_range(*_):
        bits.array.bad_blocks.unreadable = lost
        return 0, 0, lost

    monkeypatch.setattr("mdcluster.md.kernel.sync.operation.copy_range", copy_range)
    assert [sync.copy_up_to(SIZE_SECTORS).position_sectors for _ in range(2)] == [
        start,
        SIZE_SECTORS,
    ]


def test_a_copy_error_does_not_fail_the_last_good_member(bits: BitmapSyncSetup) -> None:
    bits.array.table.members[device(1)].failed = True
    sync = bits.sync()
    bits.images[0].unlink()
    with pytest.raises(DriverError, match="cannot open"):
        sync.copy_up_to(SIZE_SECTORS)
    assert bits.array.table.members[device(0)].dir.flags == {"in_sync", "want_replacement"}


def test_no_bitmap_sync_starts_after_the_recovering_member_failed(
    md: FakeMd, bits: BitmapSyncSetup
) -> None:
    """md would copy everything (raid1.c, fullsync), but other nodes suspend only dirty chunks."""
    bits.array.table.members[device(2)].failed = True
    with pytest.raises(DriverError, match="has dirty chunks below"):
        bits.sync()
    assert "sync_action" not in dict(md.written)


def test_the_last_copy_gets_each_failed_write_before_it_is_acknowledged(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One sysfs read lists only a page of refused writes, and more writes may fail meanwhile."""
    found = md.kernel_array(tmp_path)
    first, last = found.table.members.values()
    first.failed = True
    to_come, complete, seen = ["24 8", "8 8"], list[tuple[int, int]](), 0
    monkeypatch.setattr(
        kernel_blocked, "copy_missed_writes", lambda _, __, refused: complete.extend(refused)
    )
    write = sysfs.write_attribute

    def acknowledge(path: Path, value: str | int) -> None:
        nonlocal seen
        write(path, value)
        if path.name == "bad_blocks":
            assert tuple(map(int, str(value).split())) in complete
            md.set_attribute("dev-1/unacknowledged_bad_blocks", to_come.pop() if to_come else "")
            seen += 1

    monkeypatch.setattr(sysfs, "write_attribute", acknowledge)
    md.set_attribute("dev-1/unacknowledged_bad_blocks", "0 8")
    found.failures.unblock(last.device)
    assert seen == 3


def test_a_removal_is_postponed_until_writes_are_unblocked(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A write fails while a removal waits for it. Unblocking is queued behind that removal."""
    found = md.kernel_array(tmp_path)
    gone, broken = found.table.members.values()
    gone.failed, back = True, Event()
    md.set_member(0, "faulty")

    def suspend() -> None:
        md.set_member(1, "blocked,in_sync")
        assert back.wait(TIMEOUT_S)

    monkeypatch.setattr(found.ranges, "suspend", suspend)
    found.roles.remove(gone.device)
    assert ("dev-0/state", "remove") not in md.written
    back.set()
    monkeypatch.setattr(found.ranges, "suspend", lambda: None)
    md.set_member(1, "in_sync")
    found.admission.activate()
    assert ("dev-0/state", "remove") in md.written
    assert list(found.table.members) == [broken.device]


def test_an_interrupted_fail_is_completed_by_a_retry(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the retry, this host would keep reading a member that no other host writes."""
    monkeypatch.setattr(kernel_state, "MdDevice", opened := MagicMock())
    ioctl = opened.return_value.__enter__.return_value.set_disk_faulty
    ioctl.side_effect = DriverError("md does not answer")
    opened.return_value.__exit__.return_value = False
    found = md.kernel_array(tmp_path)
    with pytest.raises(DriverError, match="does not answer"):
        found.failures.fail(device(1), 0)
    ioctl.side_effect = None
    found.failures.fail(device(1), 0)
    assert ioctl.call_count == 2


async def test_a_running_unblock_also_covers_a_second_failed_member(
    md: FakeMd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """md waits for writes that failed on both members, while `unblock` runs for only the first."""
    monkeypatch.setattr(ArrayDevice, "raid_thread_idle", True)
    monkeypatch.setattr(MemberTable, "is_last_in_sync_copy", lambda *_: False)
    found, looked = md.kernel_array(tmp_path), Event()
    for number in (0, 1):
        md.set_member(number, "blocked,in_sync")
    md.set_attribute("array_state", "write-pending")
    is_free = found.blocked_writes._may_unblock

    def look() -> bool:
        looked.set()
        return is_free()

    monkeypatch.setattr(found.blocked_writes, "_may_unblock", look)
    waits = found.blocked_writes.md_may_wait_for_writes()
    with ThreadPoolExecutor(1) as others:
        with waits:
            first = others.submit(found.blocked_writes.unblock, [device(0)])
            assert looked.wait(TIMEOUT_S)
            assert found.md.dir.state == "write-pending"
            found.blocked_writes.allow_unblock_for([device(0), device(1)])
            await wait_until(lambda: found.md.dir.state == "active")
        first.result(TIMEOUT_S)


def inherited_array(md, root, notes=None, state=None, shown="default"):
    """Return the array as the next daemon sees it after `inherit` and `quiesce`."""
    shape = {"raid_disks": 2, "component_size": SIZE_SECTORS // 2, "array_size": shown}
    for name, value in {**shape, "sync_completed": "none", "bitmap/metadata": "external"}.items():
        md.set_attribute(name, str(value))
    md.set_attribute("bitmap/can_clear", "true")
    members = {str(number): ((7, number), device(number), "/dev/x") for number in (0, 1)}
    state = state or array()
    found = make_kernel_array(state, read_only=False, notes_dir=root / "run", root=root, dev=root)
    found.inherit(notes or TakeoverFile(ARRAY, 64, False, members, bool(state.old_size_sectors)))
    assert not found.quiesced
    found.quiesce()
    return found


@pytest.mark.parametrize("interrupted", [True, False])
def test_the_next_daemon_sets_the_bits_of_a_growth(md, tmp_path, interrupted):
    half, chunks = SIZE_SECTORS // 2, SIZE_SECTORS // CHUNK_SECTORS
    for name, value in {"dev-0/slot": 0, "dev-1/slot": 1, "suspend_hi": half * interrupted}.items():
        md.set_attribute(name, str(value))
    state = replace(array(), old_size_sectors=half)
    found = inherited_array(md, tmp_path, state=state, shown=half // 2)
    found.shape.set_size(SIZE_SECTORS, half)
    steps = [x for x in md.written if x[0] in ("bitmap_set_bits", "component_size")]
    assert steps == [("bitmap_set_bits", f"{chunks // 2}-{chunks - 1} ")] * interrupted
    assert found.md.state.size_sectors == SIZE_SECTORS


def test_a_daemon_takes_over_an_array_whose_failed_disk_was_pulled(
    md: FakeMd, tmp_path: Path
) -> None:
    """md keeps the member until it is removed, but no longer shows its device number."""
    md.set_member(1, "faulty")
    (tmp_path / "block/md_data/md/dev-1/block/inflight").unlink()
    (tmp_path / "block/md_data/md/dev-1/block").rmdir()
    for number, slot in enumerate(("0", "none")):
        md.set_attribute(f"dev-{number}/slot", slot)
    found = inherited_array(md, tmp_path)
    assert [status.faulty for status in found.table.member_statuses()] == [False, True]


async def test_writes_wait_for_activation_if_a_daemon_died_with_a_member_detached(md, tmp_path):
    """A sync's range comes earlier, while another node may still read the missing member."""
    shutil.rmtree(md.path / "dev-1")
    md.set_attribute("dev-0/slot", "0")
    md.set_attribute("suspend_hi", str(SIZE_SECTORS))
    found = inherited_array(md, tmp_path)
    running = RunningArray(found, Threads(TIMEOUT_S * 1000, TIMEOUT_S * 1000))
    await running.suspension.suspend_range(0, 8)
    assert found.md.dir.suspended_sectors == (0, SIZE_SECTORS)
    await running.members.activate()
    await running.suspension.suspend_range(0, 8)
    assert found.md.dir.suspended_sectors == (0, 8)


def test_writes_wait_until_a_member_that_could_not_return_is_unblocked(md, tmp_path, monkeypatch):
    found = md.kernel_array(tmp_path)
    gone = found.table.members[device(1)]
    found.table.newest_commit = replace(array(), members=(member(0),))
    monkeypatch.setattr(found.roles, "_take_out", lambda one: found.table.remove(one.device))
    monkeypatch.setattr(found.roles, "add", MagicMock(side_effect=DriverError("no such device")))
    with found.ranges.all_suspended():
        found.roles._put_back(gone)
    assert found.md.dir.suspended_sectors == (0, SIZE_SECTORS)
    assert found.table.was_degraded
    found.failures.unblock(gone.device)
    found.ranges.suspend()
    assert found.md.dir.suspended_sectors == (0, 0)


def test_a_takeover_suspends_writes_before_it_stops_the_sync(md: FakeMd, tmp_path: Path) -> None:
    """After a sync ends, md blocks writes until the commit is applied. Writes must be suspended
    before that, or from Linux 6.7 on md would wait for them before it applies the change."""
    for number in (0, 1):
        md.set_attribute(f"dev-{number}/slot", str(number))
    found = inherited_array(md, tmp_path)
    held, frozen = ("suspend_hi", str(SIZE_SECTORS)), ("sync_action", "frozen")
    assert md.written.index(held) < md.written.index(frozen)
    md.set_attribute("array_state", "write-pending")
    found.shape.set_raid_disks(3)
    assert ("raid_disks", "3") in md.written


@pytest.mark.parametrize("spectator", [False, True])
def test_a_missing_device_is_reported_except_by_a_spectator(
    md: FakeMd, tmp_path: Path, *, spectator: bool
) -> None:
    """A spectator's lost path must not fail a member that all other nodes can still use."""
    told: list[DeviceId] = []
    found = md.kernel_array(tmp_path, read_only=spectator)
    shutil.rmtree(tmp_path / "block/md_data/md/dev-1/block")
    make_watcher(found, lambda device, *_: told.append(device)).report_failures()
    assert told == ([] if spectator else [device(1)])


@pytest.mark.parametrize(("version", "held"), [((6, 1), False), ((6, 6), True), ((5, 14), True)])
def test_an_untested_kernel_may_have_backports(md, tmp_path, monkeypatch, version, held):
    set_kernel(monkeypatch, version)
    with md.kernel_array(tmp_path).ranges.suspended_if_md_drains():
        assert (("suspend_hi", str(SIZE_SECTORS)) in md.written) == held


@pytest.mark.parametrize(
    ("dropped", "on_mirror", "free"),
    [
        (True, "9000 16", True),
        (True, "9000 8", False),
        (True, "", False),
        (False, "9000 16", False),
    ],
)
def test_writes_of_the_last_copy_are_unblocked_only_if_no_mirror_took_them(
    md, tmp_path, monkeypatch, dropped, on_mirror, free
):
    """md would acknowledge a write that only the dropped mirror has."""
    monkeypatch.setattr(ArrayDevice, "raid_thread_idle", True)
    found = md.kernel_array(tmp_path)
    for number, extents in enumerate((on_mirror, "9008 8")):
        md.set_member(number, "blocked,in_sync,write_error")
        md.set_attribute(f"dev-{number}/unacknowledged_bad_blocks", extents)
    with found.blocked_writes.md_may_wait_for_writes():
        found.blocked_writes.allow_unblock_for([device(0)] * dropped)
        assert found.blocked_writes._may_unblock() is free


async def test_hasten_unblocks_writes_that_the_last_copy_and_a_recovering_member_refused(
    md, tmp_path, monkeypatch
):
    """`unblock` of the last copy is queued behind `fail`, which waits for a range move."""
    monkeypatch.setattr(ArrayDevice, "raid_thread_idle", True)
    found = md.kernel_array(tmp_path)
    found.table.members[device(1)].committed_in_sync = False
    md.set_member(0, "blocked,in_sync,write_error")
    md.set_member(1, "blocked,write_error")
    md.set_attribute("array_state", "write-pending")
    with ThreadPoolExecutor(1) as others:
        with found.blocked_writes.md_may_wait_for_writes():
            assert not found.blocked_writes._may_unblock(), (
                "the recovering member has not been failed yet"
            )
            hastened = others.submit(
                found.failures.stop_waiting_for_io, frozenset([device(1)]), applied_everywhere=True
            )
            await wait_until(lambda: found.md.dir.state == "active")
        hastened.result(TIMEOUT_S)


def test_a_pause_closes_all_gates_before_it_waits_for_a_member(md, tmp_path):
    found, devices = md.kernel_array(tmp_path), MagicMock(retry_in_flight=False)
    for n in (0, 1):
        gate = ErrorGate(Disk("/dev/x", (7, n)), devices, GatePolicy(), GatePosition.OPEN)
        found.table.members[device(n)].gate = gate
    found.pause_gates(True)
    calls = [name for name, *_ in devices.method_calls]
    assert calls == ["close"] * 2 + ["suspend_park_device", "park_queued_io"] * 2


def test_a_gate_is_not_removed_while_its_thread_swaps_a_table(monkeypatch):
    monkeypatch.setattr("mdcluster.md.kernel.error_gates.gates.REMOVE_WAIT_S", TIMEOUT_S)
    gate = ErrorGate(Disk("/dev/x", (7, 1)), MagicMock(), GatePolicy(), GatePosition.CLOSED)
    swapping, removed, overlaps = Event(), Event(), []
    gate.device.fail_parked_io = lambda: (swapping.set(), overlaps.append(removed.wait(0.1)))
    gate.device.remove = removed.set
    gate.fail_io_for_good()
    assert swapping.wait(TIMEOUT_S)
    ErrorGates(GatePolicy()).remove(gate)
    assert removed.is_set() and set(overlaps) == {False}


async def test_a_gate_is_released_while_an_earlier_hasten_still_waits(md, tmp_path):
    """Linux 6.1 waits under md's lock for I/O at the error gate, and `hasten` waits for md."""
    found, md_returns = md.kernel_array(tmp_path), Event()
    gate = ErrorGate(Disk("/dev/x", (7, 1)), MagicMock(), GatePolicy(), GatePosition.CLOSED)
    gate.wake_thread = lambda: None
    gate.handle(GateEvent.COMMITTED_FAULTY)
    found.table.members[device(1)].gate = gate
    found.blocked_writes.unblock = lambda _: md_returns.wait(TIMEOUT_S)
    members = RunningArray(found, Threads(1000 * TIMEOUT_S, suspend_deadline_ms=10)).members
    with found.blocked_writes.md_may_wait_for_writes():
        with pytest.raises(IoTimeoutError):
            await members.hasten(frozenset(), free=True)
        assert gate.phase is GatePhase.ISOLATED
        await members.hasten(frozenset([device(1)]), free=True)
    md_returns.set()
    assert gate.phase is GatePhase.RELEASED
    gate.device.fail_io.assert_called_once()


def test_gates_are_released_although_another_program_holds_md_s_lock(md, tmp_path, monkeypatch):
    """`mdadm --stop` keeps the lock until its bitmap write has failed at the error gate."""
    monkeypatch.setattr("mdcluster.md.kernel.parts.member_failures._LOCK_WAIT_S", 0)
    found, io_failed, got_lock = md.kernel_array(tmp_path), Event(), []
    gate = ErrorGate(Disk("/dev/x", (7, 1)), MagicMock(), GatePolicy(), GatePosition.CLOSED)
    gate.wake_thread, gate.device.fail_io = lambda: None, io_failed.set
    gate.handle(GateEvent.COMMITTED_FAULTY)
    found.table.members[device(1)].gate = gate
    found.md.set_faulty = lambda _: got_lock.append(io_failed.wait(TIMEOUT_S))
    found.failures.stop_waiting_for_io(frozenset([device(1)]), applied_everywhere=True)
    assert got_lock == [True]


async def test_missing_gates_are_reported_and_added_later(md, tmp_path, monkeypatch):
    found, gates = md.kernel_array(tmp_path), ErrorGates(GatePolicy())
    found.table.gates, found.roles.reattach = gates, MagicMock()
    found.admission.writes_allowed = True
    driver = make_kernel_driver(
        lambda: None, takeover_dir=tmp_path, sysfs_root=tmp_path, gates=gates
    )
    (tmp_path / "module/md_mod/parameters/new_array").mkdir(parents=True)
    found.assemble = lambda *_: None
    monkeypatch.setattr("mdcluster.md.kernel.driver.arrays.KernelArray", lambda *_, **__: found)
    await driver.assemble(array(), {}, 0, read_only=False)
    assert len(driver.ungated()) == 2 and not found.roles.reattach.called
    await driver.add_gates(ARRAY)
    assert found.roles.reattach.call_count == 2


def test_the_last_copy_gets_once_what_only_a_failed_mirror_took(md, tmp_path, monkeypatch):
    found = md.kernel_array(tmp_path)
    mirror, last = found.table.members.values()
    start, copied = last.entry.data_offset_sectors, []
    monkeypatch.setattr(kernel_copy, "read_member", lambda *source: source)
    monkeypatch.setattr(
        kernel_copy, "write_member", lambda to, at, data, *_: copied.append((to, at, data))
    )
    found.table.mark_failed(mirror)
    md.set_attribute("dev-0/state", "faulty")
    md.set_attribute("dev-0/unacknowledged_bad_blocks", f"{start + 8} 8")
    for _ in range(2):
        found.blocked_writes.copy_missed_writes(last, [(start, 32)])
    assert copied == [(last, 0, (mirror, 0, 8)), (last, 16, (mirror, 16, 16))]

    found.admission.activate()
    found.blocked_writes.copy_missed_writes(last, [(start + 64, 8)])
    assert len(copied) == 2, "the mirror is outdated once writes have gone on"


@pytest.mark.parametrize("has_failed", [False, True])
def test_a_bad_block_of_a_recovered_member_is_never_copied_back(md, tmp_path, has_failed):
    found, start = md.kernel_array(tmp_path), DATA_OFFSET_SECTORS
    last, recovered = found.table.members.values()
    recovered.committed_in_sync = False
    for fill, one in enumerate((last, recovered)):
        one.path = str(tmp_path / one.device)
        Path(one.path).write_bytes(bytes([fill]) * (start + 24) * SECTOR)
    md.set_attribute("dev-1/bad_blocks", f"{start + 8} 8")
    if has_failed:
        found.table.mark_failed(recovered)
    found.blocked_writes.copy_missed_writes(last, [(start, 24)])
    assert list(Path(last.path).read_bytes()[start * SECTOR :: 8 * SECTOR]) == [1, 0, 1]


def test_a_failed_sync_read_of_the_last_copy_is_no_member_failure(md, tmp_path):
    found = md.kernel_array(tmp_path)
    last, recovering = found.table.members.values()
    recovering.committed_in_sync = False
    found.reads.set_read_error_policy()
    md.set_member(0, "in_sync", errors=128)
    md.set_attribute("dev-0/unacknowledged_bad_blocks", f"{DATA_OFFSET_SECTORS} 8")
    found.bad_blocks.sync_window = 0, 128
    found.bad_blocks.clear_sync_read_errors()
    assert (last.dir.errors, last.dir.bad_blocks) == (0, ((DATA_OFFSET_SECTORS, 8),))


def test_read_errors_of_the_last_copy_are_reported_only_once(md, tmp_path):
    found, told = md.kernel_array(tmp_path), []
    found.table.members[device(0)].failed = True
    md.set_member(1, "in_sync", errors=8)
    watch = make_watcher(found, lambda failed, *_: told.append(failed))
    for _ in range(2):
        watch.report_failures()
        found.failures.unblock(device(1))
    assert told == [device(1)]


def test_the_last_copy_is_written_again_where_it_has_refused_a_write(md, tmp_path):
    """With `write_error` set, md would skip those blocks forever (raid1.c, raid1_write_request)."""
    found = md.kernel_array(tmp_path)
    first, last = found.table.members.values()
    first.failed = True
    md.set_member(1, "blocked,in_sync,write_error")
    found.failures.unblock(last.device)
    assert last.dir.flags == {"in_sync"}


def test_a_last_copy_that_fails_again_at_once_is_reported_again(md, tmp_path):
    found, told = md.kernel_array(tmp_path), []
    found.table.members[device(0)].failed = True
    watch = make_watcher(found, lambda failed, *_: told.append(failed))
    for _ in range(2):
        md.set_member(1, "blocked,in_sync")
        watch.report_failures()
        found.failures.unblock(device(1))
    assert told == [device(1)] * 2


def test_single_sectors_are_rescued_also_by_the_next_daemon(md, tmp_path, monkeypatch):
    monkeypatch.setattr(kernel_state, "MdDevice", MagicMock())
    found, start = md.kernel_array(tmp_path), DATA_OFFSET_SECTORS
    for number, one in enumerate(found.table.members.values()):
        md.set_attribute(f"dev-{number}/slot", str(number))
        one.path = str(tmp_path / str(number))
        Path(one.path).write_bytes(bytes([number]) * (start + 16) * SECTOR)
    found.failures.fail(device(0), 0)
    md.set_member(0, "faulty")
    found = inherited_array(md, tmp_path, read_takeover_file(tmp_path / "run/md_data.json"))
    found.blocked_writes.copy_missed_writes(found.table.members[device(1)], [(start + 3, 2)])
    data = (tmp_path / "1").read_bytes()[start * SECTOR :: SECTOR]
    assert list(data[:6]) == [1, 1, 1, 0, 0, 1]


@pytest.mark.parametrize("mirror_took_it", [False, True])
def test_a_refused_rescue_is_needless_if_the_copies_are_equal(
    md, tmp_path, monkeypatch, mirror_took_it
):
    found, start = md.kernel_array(tmp_path), DATA_OFFSET_SECTORS
    mirror, last = found.table.members.values()
    for one, fill in ((mirror, mirror_took_it), (last, 0)):
        one.path = str(tmp_path / one.device)
        Path(one.path).write_bytes(bytes([fill]) * (start + 8) * SECTOR)
    found.table.mark_failed(mirror)
    refusal = kernel_copy.MemberIoError("write error", last)
    monkeypatch.setattr(kernel_copy, "write_member", MagicMock(side_effect=refusal))
    with suppress(kernel_copy.MemberIoError):
        kernel_copy.copy_missed_writes(found.table, last, [(start, 8)])
    assert last.copied_from_failed_mirror == ([] if mirror_took_it else [(0, 8)])


def test_raid10_blocks_writes_for_a_late_role_through_an_early_one(md, tmp_path):
    """A raid10 honours `blocked` only on its first two roles (raid10.c, wait_blocked_dev)."""
    for number in (2, 3):
        md.set_member(number, "in_sync")
    found = md.kernel_array(tmp_path, state=array(level=10, disks=4))
    first, *_, last = found.table.members.values()
    found.failures.report_io_error(last)
    assert "blocked" in first.dir.flags
    assert [status.blocked for status in found.table.member_statuses()] == [
        False,
        False,
        False,
        True,
    ]
    assert read_takeover_file(tmp_path / "run/md_data.json").blocked_for_other == (first.device,)
    md.set_member(3, "blocked,faulty")
    found.failures.unblock(last.device)
    assert "blocked" not in first.dir.flags


def test_a_first_write_is_answered_without_waiting_for_the_next_poll(md, tmp_path, monkeypatch):
    found, answered, calm = md.kernel_array(tmp_path), Event(), iter([False, False])
    found.admission.writes_allowed, found.admission.end_write_pending = True, answered.set
    md.set_attribute("array_state", "write-pending")
    monkeypatch.setattr(MemberTable, "is_idle_and_healthy", property(lambda _: next(calm, True)))
    monkeypatch.setattr(kernel_watch, "POLL_MS", 2000 * TIMEOUT_S)
    watch = make_watcher(found, lambda *_: None)
    watch.start()
    try:
        assert answered.wait(TIMEOUT_S)
    finally:
        watch.stop()
