"""The waits of an apply in the kernel driver, none of which may lead back to that apply."""

import asyncio
from dataclasses import replace
from threading import Event
from typing import get_args
from unittest.mock import MagicMock

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.md.kernel.device.array_device import DISK_TIMEOUT_S
from mdcluster.md.kernel.driver import calls
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.md.kernel.error_gates.gates import Disk, ErrorGate
from mdcluster.md.kernel.error_gates.state import GateEvent, GatePhase, GatePolicy, GatePosition
from mdcluster.md.kernel.parts.admission import WritesBlockedError
from mdcluster.md.kernel.parts.local_slot import LocalBitmapSlot
from mdcluster.md.plan import Step
from mdcluster.md.results import DriverError
from tests.support.md_builders import make_kernel_driver
from tests.unit.md.driver_suite import ARRAY, TIMEOUT_S, array, device, member, wait_until
from tests.unit.md.kernel.fake_md import FakeMd
from tests.vm.cluster.apply_cases import SCENES

WITHOUT_SECOND = array().with_member(member(1, MemberState.FAULTY))


@pytest.fixture
def md(tmp_path, monkeypatch):
    return FakeMd(tmp_path, monkeypatch)


@pytest.fixture
def found(md, tmp_path, monkeypatch):
    """An activated mirror with error gates, which the driver takes for each new array."""
    found = md.kernel_array(tmp_path)
    for number, one in enumerate(found.table.members.values()):
        one.gate = ErrorGate(
            Disk("/dev/x", (7, number)), MagicMock(), GatePolicy(), GatePosition.OPEN
        )
        one.gate.wake_thread = lambda: None
    found.assemble = lambda *_: None
    found.md.set_faulty = lambda number: md.set_member(1, "faulty,blocked")
    found.admission.activate()
    (tmp_path / "module/md_mod/parameters/new_array").mkdir(parents=True)
    monkeypatch.setattr("mdcluster.md.kernel.driver.arrays.KernelArray", lambda *_, **__: found)
    return found


@pytest.fixture
def driver(tmp_path):
    return make_kernel_driver(lambda: None, takeover_dir=tmp_path, sysfs_root=tmp_path)


@pytest.fixture
def hanging_slot(found, monkeypatch):
    monkeypatch.setattr("mdcluster.md.kernel.device.direct_io.DROPPED_READ_WAIT_S", 0.01)
    slot = found.bitmap.slot = LocalBitmapSlot(found, 64, has_header=False)
    answers = Event()
    slot._read_bits = slot._read_own = lambda *_: answers.wait(TIMEOUT_S)
    yield slot
    answers.set()


def test_the_guests_meet_every_step_with_faults():
    assert set(SCENES) == set(get_args(Step))
    assert all(hasattr(KernelDriver, one.call) for scenes in SCENES.values() for one in scenes)


async def test_a_re_add_stops_waiting_for_a_disk_that_a_commit_has_failed(
    found, driver, hanging_slot
):
    await driver.assemble(array(), {}, 0, read_only=False)
    found.table.members = {device(0): found.table.members[device(0)]}
    returning = replace(member(1, MemberState.RECOVERING), bitmap_covered=True)
    driver.committed(array().with_member(returning))
    adding = asyncio.create_task(driver.add(ARRAY, returning, "/dev/y"))
    await wait_until(lambda: found.table.direct_io.is_outstanding)
    assert not (await asyncio.wait([adding], timeout=0.05))[0]

    driver.committed(WITHOUT_SECOND)
    with pytest.raises(DriverError, match="/dev/y does not answer"):
        await adding
    driver.raise_if_call_is_late(ARRAY)


async def test_a_start_stops_waiting_for_a_disk_that_a_commit_has_failed(
    found, driver, hanging_slot
):
    found.assemble = lambda *_: hanging_slot.convert_format_on_member(device(1), "/dev/y")
    starting = asyncio.create_task(driver.assemble(array(), {}, 0, read_only=False))
    await wait_until(lambda: found.table.direct_io.is_outstanding)
    driver.committed(WITHOUT_SECOND)
    with pytest.raises(DriverError, match="/dev/y does not answer"):
        await starting


@pytest.mark.parametrize("obstacle", [None, "gate closed", "never activated", "no lease"])
async def test_a_step_after_a_failure_needs_no_activation(md, found, driver, obstacle):
    """The cluster activates the array only after the apply that this step belongs to."""
    await driver.assemble(array(), {}, 0, read_only=False)
    found.admission.writes_allowed = obstacle != "never activated"
    driver._arrays[ARRAY].suspension.paused = obstacle == "no lease"
    await driver.fail(ARRAY, device(1))
    if obstacle != "gate closed":
        await driver.hasten(ARRAY, [device(1)], free=True)
    md.set_attribute("array_state", "write-pending")
    assert not found.admission.writes_allowed

    with pytest.raises(WritesBlockedError):
        await driver.set_bitmap(ARRAY, -1)
    found.admission.end_write_pending()
    assert found.md.dir.state == ("write-pending" if obstacle else "active")


@pytest.mark.parametrize("outage_s", [0, DISK_TIMEOUT_S])
@pytest.mark.parametrize("target", [MemberState.IN_SYNC, MemberState.FAULTY])
def test_a_failed_source_is_waited_for_until_md_has_its_target_in_sync(md, found, target, outage_s):
    source, recovered = found.table.members.values()
    recovered.committed_in_sync = False
    md.set_member(1, "spare")
    members = member(0, MemberState.FAULTY), member(1, target)
    found.table.newest_commit = replace(array(), members=members)
    source.gate.handle(GateEvent.PATH_ERROR)
    source.gate.state.outage_start_ms -= 1000 * outage_s
    found.failures.stop_waiting_for_io(frozenset([source.device]), applied_everywhere=True)
    found.failures.fail_io_that_md_awaits(frozenset([source.device]), applied_everywhere=True)
    is_awaited = target is MemberState.IN_SYNC and not outage_s
    assert source.gate.phase is (GatePhase.OUTAGE if is_awaited else GatePhase.RELEASED)


@pytest.mark.parametrize(
    ("in_flight", "completes", "is_awaited"),
    [
        ("1 0", "", True),
        ("1 1", "reads", True),
        ("1 0", "reads", False),
        ("1 1", "reads and writes", False),
        ("0 0", "", False),
    ],
)
def test_only_a_disk_that_holds_a_request_is_waited_for_without_limit(
    md, found, monkeypatch, in_flight, completes, is_awaited
):
    now_s = 0
    monkeypatch.setattr(calls, "time", MagicMock(monotonic=lambda: now_s))
    md.set_attribute("../inflight", "0 1")
    md.set_attribute("dev-1/block/inflight", in_flight)
    waits = calls.Calls(found, calls.Threads(10, 10), lambda: False).while_md_waits()
    answers = []
    for now_s in range(10, int(3 * DISK_TIMEOUT_S), 10):
        reads, writes = (now_s * (kind in completes) for kind in ("reads", "writes"))
        md.set_attribute("dev-1/block/stat", f"{reads} 0 {reads} 0 {writes} 0 {writes} 0 1")
        answers.append(waits())
    assert answers[0] and answers[-1] == is_awaited == all(answers)


@pytest.mark.parametrize("is_copying", [True, False])
def test_a_disk_that_holds_a_copy_in_user_space_is_waited_for(
    found, tmp_path, monkeypatch, is_copying
):
    monkeypatch.setattr(calls, "DISK_TIMEOUT_S", 0)
    (disk := tmp_path / "dev/block/7:1").mkdir(parents=True)
    (disk / "inflight").write_text("0 1")
    waits = calls.Calls(found, calls.Threads(10, 10), lambda: False).while_md_waits(
        lambda: is_copying
    )
    waits()
    assert waits() == is_copying


async def test_unblocking_ends_a_range_move_that_began_before_the_failure(md, found, driver):
    """Linux 6.1 moves the range under md's lock, which the usual way to unblock needs."""
    await driver.assemble(array(), {}, 0, read_only=False)
    await driver.fail(ARRAY, device(1))
    found.table.members[device(1)].gate.fail_io_for_good()
    found.blocked_writes.unblock = MagicMock()
    with found.blocked_writes.md_may_wait_for_writes():
        await driver.release_gates(ARRAY, [device(1)])
    found.blocked_writes.unblock.assert_called_once_with({device(1)})


async def test_an_overtaken_apply_does_not_bring_a_failed_member_back(found, driver):
    await driver.assemble(array(), {}, 0, read_only=False)
    found.roles.add = MagicMock()
    driver.committed(WITHOUT_SECOND)
    with pytest.raises(DriverError, match="a later change has dropped /dev/y"):
        await driver.add(ARRAY, member(1), "/dev/y")
    assert not found.roles.add.called


def test_a_member_that_md_fails_after_an_early_release_stops_blocking_steps(md, found):
    failed, dropped = frozenset([device(1)]), found.table.members[device(1)]
    dropped.gate.handle(GateEvent.COMMITTED_FAULTY)
    found.failures.fail_io_that_md_awaits(failed, applied_everywhere=True)
    md.set_member(1, "faulty,blocked,write_error")
    with pytest.raises(WritesBlockedError):
        found.admission.raise_if_writes_blocked()

    found.failures.stop_waiting_for_io(failed, applied_everywhere=True)
    assert dropped.failed and not found.table.pending_failure()


@pytest.mark.parametrize("was_last_copy", [False, True])
def test_a_gate_that_other_nodes_may_keep_open_awaits_their_apply(
    md, found, monkeypatch, was_last_copy
):
    monkeypatch.setattr("mdcluster.md.kernel.parts.member_failures.GATE_RELEASE_DELAY_S", 0)
    target, source = found.table.members.values()
    target.committed_in_sync = not was_last_copy
    found.failures.close_dropped_members_gates(WITHOUT_SECOND)
    target.committed_in_sync = True
    found.failures.fail(source.device, 0)
    found.failures.stop_waiting_for_io(frozenset([source.device]), applied_everywhere=False)
    assert source.gate.phase is (GatePhase.ISOLATED if was_last_copy else GatePhase.RELEASED)
    found.failures.stop_waiting_for_io(frozenset([source.device]), applied_everywhere=True)
    assert source.gate.phase is GatePhase.RELEASED


def test_an_original_that_fails_before_its_replacement_is_in_sync_is_closed_at_once(found):
    other, original = found.table.members.values()
    entry = replace(member(2, MemberState.RECOVERING), role=1, replacement=True)
    replacement = replace(other, entry=entry, committed_in_sync=False, gate=None)
    found.table.members = {**found.table.members, entry.device: replacement}
    state = replace(WITHOUT_SECOND, members=(*WITHOUT_SECOND.members, entry))
    found.failures.close_dropped_members_gates(state)
    assert original.gate.phase is GatePhase.ISOLATED
