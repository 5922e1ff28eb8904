"""Kernel driver tests that need no kernel: ioctls, suspended ranges, takeover, names and stops."""

import asyncio
import errno
import os
import shutil
import threading
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX, DeviceId
from mdcluster.md.kernel import array as kernel_array
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.device.takeover_file import (
    TakeoverFile,
    read_takeover_file,
    write_takeover_file,
)
from mdcluster.md.kernel.driver.calls import Threads
from mdcluster.md.kernel.driver.running import RunningArray
from mdcluster.md.kernel.linux import ioctl, sysfs
from mdcluster.md.kernel.parts.blocked_writes import BlockedWrites
from mdcluster.md.kernel.parts.suspended_ranges import sysfs_writes_for_move
from mdcluster.md.kernel.sync.operation import KernelSync
from mdcluster.md.results import ArrayBusyError, DriverError, HungError
from mdcluster.scheduling.workers import IoTimeoutError
from tests.support.md_builders import make_kernel_array, make_kernel_driver
from tests.unit.limits import LIMIT_MS, LIMIT_S
from tests.unit.md.driver_suite import ARRAY, SIZE_SECTORS, array, wait_until

END = 12
ranges = st.one_of(
    st.just((0, 0)),
    st.tuples(st.integers(0, END), st.integers(0, END)),
)


def test_ioctl_numbers_are_those_of_md_u_h() -> None:
    assert ioctl.SET_ARRAY_INFO == 0x40480923
    assert ioctl.SET_DISK_FAULTY == 0x929


def sectors_in(lo: int, hi: int) -> set[int]:
    return set(range(lo, hi))


@given(ranges, ranges)
def test_a_move_keeps_the_overlap_suspended(old: tuple[int, int], new: tuple[int, int]) -> None:
    now = {"suspend_lo": old[0], "suspend_hi": old[1]}
    common = sectors_in(*old) & sectors_in(*new)
    for attribute, value in sysfs_writes_for_move(old, new):
        now[attribute] = value
        assert common <= sectors_in(now["suspend_lo"], now["suspend_hi"])
    assert sectors_in(now["suspend_lo"], now["suspend_hi"]) == sectors_in(*new)


@given(ranges)
def test_an_unchanged_range_is_not_written_again(same: tuple[int, int]) -> None:
    if same[0] < same[1] or same == (0, 0):
        assert sysfs_writes_for_move(same, same) == []


def test_a_sliding_window_never_suspends_from_sector_0() -> None:
    assert sysfs_writes_for_move((0, 0), (8, 12)) == [("suspend_lo", 8), ("suspend_hi", 12)]
    assert sysfs_writes_for_move((4, 8), (8, 12)) == [("suspend_hi", 12), ("suspend_lo", 8)]
    assert sysfs_writes_for_move((4, 8), (0, 0)) == [("suspend_lo", 8)]
    assert sysfs_writes_for_move((8, 8), (8, 12)) == [("suspend_hi", 12)]
    assert sysfs_writes_for_move((99, 99), (8, 12)) == [("suspend_hi", 12), ("suspend_lo", 8)]


def test_notes_survive_a_process(tmp_path: Path) -> None:
    notes = TakeoverFile(ARRAY, 1024, False, {"sdb": ((8, 16), DeviceId("one"), "/dev/sdb")})
    path = tmp_path / "run/md_data.json"
    assert read_takeover_file(path) is None
    write_takeover_file(path, notes)
    assert read_takeover_file(path) == notes
    assert [p.name for p in path.parent.iterdir()] == ["md_data.json"]


@pytest.mark.parametrize("text", ["", "{", "[]", '{"array": 1}', '{"members": 3}', "\xff"])
def test_damaged_notes_say_so(tmp_path: Path, text: str) -> None:
    path = tmp_path / "md_data.json"
    path.write_text(text)
    with pytest.raises(DriverError, match="cannot read the record of a running array"):
        read_takeover_file(path)


def make_sysfs_array(root: Path, state: str) -> None:
    md = root / "block/md_data/md"
    md.mkdir(parents=True)
    (md / "metadata_version").write_text("external:mdcluster\n")
    (md / "array_state").write_text(f"{state}\n")
    for end in ("lo", "hi"):
        (md / f"suspend_{end}").write_text("0\n")


async def test_inherit_refuses_a_running_array_without_notes(tmp_path: Path) -> None:
    """If the array were taken as stopped, its incarnation would be ended while it still writes."""
    make_sysfs_array(tmp_path, "active")
    driver = make_kernel_driver(lambda: None, takeover_dir=tmp_path / "run", sysfs_root=tmp_path)
    with pytest.raises(DriverError, match=r"md_data.*mdadm --stop"):
        await driver.inherit(())


@pytest.mark.parametrize("state", ["active", "inactive"])
async def test_unknown_and_inactive_arrays_are_not_inherited(tmp_path: Path, state: str) -> None:
    make_sysfs_array(tmp_path, state)
    write_takeover_file(tmp_path / "run/md_data.json", TakeoverFile(ARRAY, 1024, False, {}))
    driver = make_kernel_driver(lambda: None, takeover_dir=tmp_path / "run", sysfs_root=tmp_path)
    assert await driver.inherit(()) == ()
    assert driver.strangers == (("md_data",) if state == "active" else ())
    (tmp_path / "block/md_data/md").rename(tmp_path / "stopped")
    assert driver.strangers == ()


@pytest.mark.parametrize(("waits", "is_gate_closed"), [(True, False), (False, False), (True, True)])
async def test_a_disk_that_does_not_answer_keeps_no_daemon_from_starting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, waits: bool, is_gate_closed: bool
) -> None:
    """A host that waited would be silent and get fenced. That is acceptable only if md hangs."""
    make_sysfs_array(tmp_path, "active")
    (tmp_path / "block/md_data/md/bitmap").mkdir()
    (tmp_path / "block/md_data/md/bitmap/metadata").write_text("external\n")
    write_takeover_file(tmp_path / "run/md_data.json", TakeoverFile(ARRAY, 1024, False, {}))
    answers, settled = threading.Event(), list[str]()

    def settle(found: KernelArray) -> None:
        answers.wait()
        found.quiesced = True
        settled.append(found.md.name)

    monkeypatch.setattr(KernelArray, "inherit", lambda found, _: setattr(found, "quiesced", False))
    monkeypatch.setattr(KernelArray, "quiesce", settle)
    monkeypatch.setattr(MemberTable, "waits_for_devices", waits)
    monkeypatch.setattr(MemberTable, "has_closed_gate", is_gate_closed)
    deadline_ms = 3_600_000 if is_gate_closed else 50  # A closed gate cuts the wait short.
    driver = make_kernel_driver(
        lambda: None,
        suspend_deadline_ms=deadline_ms,
        takeover_dir=tmp_path / "run",
        sysfs_root=tmp_path,
    )
    with nullcontext() if waits else pytest.raises(IoTimeoutError):
        assert await driver.inherit([array()]) == (ARRAY,)
    still = asyncio.create_task(driver.stop_sync(ARRAY))
    await asyncio.sleep(0.1)
    assert not still.done()
    answers.set()
    await still
    assert settled == ["data"]


class NamingHost:
    """A fake host with md devices. `created_name` is the device created for an array named 0."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.root, self.created_name = root, ""
        monkeypatch.setattr(kernel_array, "write_attribute", self._make)
        monkeypatch.setattr(sysfs, "write_attribute", lambda *_: None)

    def _make(self, path: Path, value: str | int) -> None:
        assert path.name == "new_array"
        self.created_name = str(value)
        (self.root / f"block/{value}/md/bitmap").mkdir(parents=True)

    def add_device(self, name: str, metadata: str, state: str) -> None:
        md = self.root / f"block/{name}/md"
        md.mkdir(parents=True)
        (md / "metadata_version").write_text(f"{metadata}\n")
        (md / "array_state").write_text(f"{state}\n")

    def array(self) -> KernelArray:
        place, dev = self.root, self.root / "dev"
        named = replace(array(), name="0")
        return make_kernel_array(named, read_only=False, notes_dir=place, root=place, dev=dev)


@pytest.fixture
def named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NamingHost:
    return NamingHost(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("name", "metadata", "state", "made"),
    [
        ("sda", "", "", "md0"),
        ("md0", "none", "clear", "md0"),  # Opening /dev/md0 just after a stop creates this device.
        ("md0", "external:mdcluster", "inactive", "md0"),  # A killed daemon left this device.
        ("md0", "1.2", "inactive", "md_0"),
        ("md0", "1.2", "active", "md_0"),
    ],
)
def test_an_array_called_0_is_md0_unless_the_host_has_its_own(
    named: NamingHost, name: str, metadata: str, state: str, made: str
) -> None:
    named.add_device(name, metadata, state)
    found = named.array()
    with pytest.raises(DriverError, match="no member in sync"):
        found.assemble({}, 0)
    assert (named.created_name, found.md.device_path) == (made, str(named.root / "dev" / made))


@pytest.mark.parametrize("name", ["md0", "md_0"])
def test_an_array_that_may_already_run_is_not_assembled_again(named: NamingHost, name: str) -> None:
    named.add_device(name, "external:mdcluster", "active")
    with pytest.raises(DriverError, match=f"already has an array {name}"):
        named.array().assemble({}, 0)
    assert not named.created_name


def test_a_name_that_leads_to_another_array_is_left_to_it(
    named: NamingHost, caplog: pytest.LogCaptureFixture
) -> None:
    link = named.root / "dev/md/0"
    link.parent.mkdir(parents=True)
    (named.root / "dev/md0").touch()
    link.symlink_to("../md_0")  # This is a stale link of a stopped array.
    found = named.array()
    found.link.create()
    assert os.readlink(link) == "../md0" and not caplog.records
    link.unlink()
    link.symlink_to("../md127")
    (named.root / "dev/md127").touch()
    found.link.create()
    found.link.remove()
    assert os.readlink(link) == "../md127" and "on this host; use" in caplog.text


def test_udev_may_delete_the_link_at_any_moment(named, monkeypatch):
    folder, found = named.root / "dev/md", named.array()
    folder.mkdir(parents=True)
    found.link.create()

    def after_udev(call):
        def racing(*args):
            shutil.rmtree(folder)
            return call(*args)

        return racing

    with monkeypatch.context() as patch:
        patch.setattr(os, "readlink", after_udev(os.readlink))
        patch.setattr(os, "symlink", after_udev(os.symlink))
        found.link.remove()
        found.link.create()
    assert not folder.exists() and not found.link.is_name_taken


def test_nothing_is_suspended_before_an_array_runs(tmp_path: Path) -> None:
    """A status request must work even though md has not yet created its suspend attributes."""
    make_sysfs_array(tmp_path, "inactive")
    found = make_kernel_array(array(), read_only=False, notes_dir=tmp_path / "run", root=tmp_path)
    assert found.md.suspended_sectors == (0, 0)


def test_a_size_changes_in_an_order_that_md_takes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The exposed size must never exceed the used size (raid1.c, raid1_resize) or grow early."""
    md: dict[str, str | int] = {"component_size": SIZE_SECTORS // 2, "array_size": "default"}
    seen: list[tuple[int, int]] = []

    def write(path: Path, value: str | int) -> None:
        if path.name in md:
            md[path.name] = value
            used, shown = int(md["component_size"]), md["array_size"]
            seen.append((2 * used, 2 * (used if shown == "default" else int(shown))))

    monkeypatch.setattr(sysfs, "write_attribute", write)
    make_sysfs_array(tmp_path, "active")
    found = make_kernel_array(array(), read_only=False, notes_dir=tmp_path / "run", root=tmp_path)
    half = SIZE_SECTORS // 2
    for sizes in ((SIZE_SECTORS, half), (half, half), (SIZE_SECTORS, half)):
        found.shape.set_size(*sizes)
        assert seen[-1] == sizes
    assert {shown for _, shown in seen} == {half}
    found.shape.set_size(SIZE_SECTORS, SIZE_SECTORS)
    assert seen[-1] == (SIZE_SECTORS, SIZE_SECTORS)


@pytest.fixture
def in_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> KernelArray:
    """An array that a program holds open without O_EXCL, so every sysfs write fails with EBUSY."""
    make_sysfs_array(tmp_path, "active")
    (tmp_path / "dev").mkdir()
    (tmp_path / "dev/md_data").touch()

    def busy(path: Path, value: str | int) -> None:
        raise sysfs.SysfsError(path, str(value), OSError(errno.EBUSY, "busy"))

    monkeypatch.setattr(sysfs, "write_attribute", busy)
    return make_kernel_array(
        array(), read_only=False, notes_dir=tmp_path, root=tmp_path, dev=tmp_path / "dev"
    )


@pytest.mark.parametrize("what", [KernelArray.stop, lambda one: one.set_read_only(True)])
def test_an_open_array_keeps_working_between_stop_attempts(
    what: Callable[[KernelArray], object], in_use: KernelArray, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each attempt logs a kernel message. Between attempts, writes and failures must be handled."""
    now_s, attempts = [0.0], 0

    def sleep(for_s: float) -> None:
        nonlocal attempts
        attempts += 1
        now_s[0] += for_s
        assert not in_use.admission.activation_lock.locked()
        assert not any(member.in_transition for member in in_use.table.members.values())

    monkeypatch.setattr(
        kernel_array, "time", SimpleNamespace(monotonic=lambda: now_s[0], sleep=sleep)
    )
    with pytest.raises(ArrayBusyError, match="open by a program"):
        what(in_use)
    assert 3 <= now_s[0] < 4 and attempts <= 20


async def test_stopping_an_open_array_gives_up_before_the_deadline(
    in_use: KernelArray, monkeypatch: pytest.MonkeyPatch
) -> None:
    slept_s = []
    clock = SimpleNamespace(monotonic=lambda: sum(slept_s), sleep=slept_s.append)
    monkeypatch.setattr(kernel_array, "time", clock)
    monkeypatch.setattr("mdcluster.md.kernel.driver.running.CLOSE_WAIT_S", 2 * LIMIT_S)
    running = RunningArray(in_use, Threads(LIMIT_MS, LIMIT_MS))
    with pytest.raises(ArrayBusyError, match="open by a program"):
        await running.stop()
    assert 0 < sum(slept_s) < LIMIT_S


def test_a_member_that_fails_while_an_array_is_still_open_is_not_forgotten(
    in_use: KernelArray, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a clean stop, the members would count as equal and the bitmap bits would be lost."""
    pending = [""]
    monkeypatch.setattr(in_use.table, "pending_failure", lambda: pending[0])

    def closes(_: float) -> None:
        pending[0] = "the failure of a member is pending"
        monkeypatch.setattr(sysfs, "write_attribute", lambda *_: None)

    monkeypatch.setattr(kernel_array, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=closes))
    assert in_use.stop() is False


async def test_a_suspend_that_waits_for_a_disk_is_not_a_hung_md(
    in_use: KernelArray, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A host with a hung md is fenced, but a dying disk may merely delay writes for minutes."""
    running = RunningArray(in_use, Threads(LIMIT_MS, suspend_deadline_ms=50))
    answers, asked = threading.Event(), 0

    def waits(_: KernelArray) -> bool:
        nonlocal asked
        asked += 1
        if asked == 3:
            answers.set()
        return True

    monkeypatch.setattr(in_use.ranges, "suspend", lambda _: answers.wait())
    monkeypatch.setattr(MemberTable, "waits_for_devices", property(waits))
    await running.suspension.suspend_range(0, 8)
    answers.clear()
    monkeypatch.setattr(MemberTable, "waits_for_devices", False)
    with pytest.raises(HungError):
        await running.suspension.suspend_range(0, 8)
    answers.set()


@pytest.mark.parametrize("within_md", [True, False])
async def test_a_range_move_blocked_inside_md_does_not_time_out(in_use, monkeypatch, within_md):
    """The reply lets the next node move its range, and two nodes stuck in md would deadlock."""
    running = RunningArray(in_use, Threads(LIMIT_MS, suspend_deadline_ms=20))
    freed, deadlines = threading.Event(), []

    def waits_for_devices(_):
        deadlines.append(None)
        if len(deadlines) == 3:
            freed.set()
        return False

    monkeypatch.setattr(in_use.ranges, "suspend", lambda _: freed.wait())
    monkeypatch.setattr(
        in_use.table, "pending_failure", lambda: "the failure of a member is pending"
    )
    monkeypatch.setattr(BlockedWrites, "md_awaits_failed_writes", within_md)
    monkeypatch.setattr(MemberTable, "waits_for_devices", property(waits_for_devices))
    if within_md:
        await running.suspension.suspend_range(0, 8)
        assert freed.is_set()
    else:
        with pytest.raises(DriverError, match="failure pending"):
            await running.suspension.suspend_range(0, 8)
        freed.set()


async def test_other_blocked_arrays_do_not_starve_a_range_move(
    in_use: KernelArray, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each other array blocks four threads: a sync, a range move, `fail` and `hasten`."""
    running = RunningArray(in_use, Threads(LIMIT_MS, LIMIT_MS))
    answers, calls = threading.Event(), 4 * (ARRAYS_PER_MESSAGE_MAX - 1)
    others = [
        asyncio.create_task(
            running.calls.threads.workers.run(f"other {number}", 10 * LIMIT_MS, answers.wait)
        )
        for number in range(calls)
    ]
    await wait_until(lambda: running.calls.threads.workers.running_calls == calls)
    monkeypatch.setattr(in_use.ranges, "suspend", lambda _: None)
    await running.suspension.suspend_range(0, 8)
    answers.set()
    await asyncio.gather(*others)


async def test_a_stuck_stop_sync_raises_hung_error(in_use: KernelArray) -> None:
    """Other hosts keep their writes suspended until this host confirms that the sync stopped."""
    running = RunningArray(in_use, threads := Threads(50, 50))
    back = threading.Event()
    sync = cast(KernelSync, SimpleNamespace(stop_awaits_copy=False, stop=back.wait))
    running.syncs.current = sync
    with pytest.raises(HungError, match="hung while stopping"):
        await running.syncs.stop()
    back.set()
    threads.deadline_ms = threads.suspend_deadline_ms = LIMIT_MS
    await running.syncs.stop()
    assert running.syncs.current is None


def test_a_request_during_a_range_move_is_applied_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The caller may have timed out already, and will not repeat its request."""
    make_sysfs_array(tmp_path, "active")
    md = {"suspend_lo": 0, "suspend_hi": 0}
    found = make_kernel_array(array(), read_only=False, notes_dir=tmp_path / "run", root=tmp_path)

    def write(path: Path, value: str | int) -> None:
        """Withdraw the request to suspend all writes while md is still moving the range."""
        found.ranges.suspend_all_requested = False
        md[path.name] = int(value)

    monkeypatch.setattr(sysfs, "write_attribute", write)
    monkeypatch.setattr(
        sysfs.ArrayDir,
        "suspended_sectors",
        property(lambda _: (md["suspend_lo"], md["suspend_hi"])),
    )
    found.ranges.suspend_all_requested = True
    found.ranges.suspend()
    assert md == {"suspend_lo": 0, "suspend_hi": 0}


def test_a_range_move_pauses_while_a_failure_is_pending(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A disk fails during the first of two sysfs writes. An application write that resumed between
    the two would hang the second write, and md, forever (Linux 6.1, raid10.c, wait_blocked_dev)."""
    make_sysfs_array(tmp_path, "active")
    found = make_kernel_array(array(), read_only=False, notes_dir=tmp_path / "run", root=tmp_path)
    pending, moved = [""], []

    def write(path: Path, _: str | int) -> None:
        assert not pending[0], "moved under a failure"
        moved.append(path.name)
        pending[0] = "the failure of a member is pending"

    def released(condition: Callable[[], bool], _problem: str, _patience_s: float) -> None:
        if not condition():
            assert not found.blocked_writes.md_awaits_failed_writes
            pending[0] = ""

    monkeypatch.setattr(sysfs, "write_attribute", write)
    monkeypatch.setattr(sysfs.ArrayDir, "suspended_sectors", (8, 16))
    monkeypatch.setattr(found.table, "pending_failure", lambda: pending[0])
    monkeypatch.setattr(found.md, "wait_until", released)
    found.ranges.requested_sectors = (16, 24)
    found.ranges.suspend()
    assert moved == ["suspend_hi", "suspend_lo"]


def test_the_link_passes_to_the_cluster_when_the_hosts_own_array_stops(tmp_path):
    ours = make_kernel_array(
        array(), read_only=False, notes_dir=tmp_path, root=tmp_path, dev=tmp_path
    )
    link, own = tmp_path / "md" / ours.md.name, tmp_path / "md127"
    for path in (own, tmp_path / ours.md.dir.name):
        path.touch()
    link.parent.mkdir()
    link.symlink_to(own)
    ours.link.create()
    ours.link.create_if_name_freed()
    assert link.resolve() == own

    for removed in (own, link):  # The device disappears first, and then udev removes the link.
        removed.unlink()
        ours.link.create_if_name_freed()
        assert link.resolve().name == ours.md.dir.name

    ours.link.remove()
    ours.link.create_if_name_freed()
    assert not link.is_symlink()
