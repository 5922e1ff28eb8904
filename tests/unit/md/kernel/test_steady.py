"""The takeover of a steady kernel array, on files that imitate md's sysfs."""

import json
import os
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.host import earlier_writes
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.takeover_file import (
    TakeoverFile,
    read_takeover_file,
    write_takeover_file,
)
from mdcluster.md.kernel.error_gates.state import GatePhase, GatePolicy, GateState
from mdcluster.md.kernel.linux import sysfs
from mdcluster.md.kernel.parts.steady import was_left_steady
from tests.support.md_builders import make_kernel_array, make_kernel_driver
from tests.unit.md.driver_suite import ARRAY, SIZE_SECTORS, array, device, member

ME, PEER = (Incarnation(NodeId(name), "boot") for name in "ab")
ALONE = replace(array(), running=(ME,))
DEGRADED = replace(ALONE, members=(member(0), member(1, MemberState.FAULTY)))
FAILED_IN_MD = {"dev-1/state": "faulty", "dev-1/slot": "none"}
NOTES = TakeoverFile(ARRAY, 64, False, {str(n): ((7, n), device(n), "/dev/x") for n in (0, 1)})
AT_REST = {
    "metadata_version": "external:mdcluster",
    "array_state": "active",
    "array_size": "default",
    "raid_disks": 2,
    "component_size": SIZE_SECTORS // 2,
    "suspend_lo": 0,
    "suspend_hi": 0,
    "sync_action": "frozen",
    "sync_completed": "none",
    "sync_max": 0,
    "bitmap/metadata": "external",
    "bitmap/can_clear": "true",
} | {
    f"dev-{number}/{name}": value
    for number in (0, 1)
    for name, value in {
        "state": "in_sync",
        "slot": number,
        "errors": 0,
        "bad_blocks": "",
        "unacknowledged_bad_blocks": "",
        "block/inflight": "0 0",
    }.items()
}


class Host:
    """A host on which an earlier daemon has left a two-disk raid1 running."""

    def __init__(self, root: Path) -> None:
        self.root, self.notes_path = root, root / "run/md_data.json"
        self.written: list[str] = []
        self.set(AT_REST)
        write_takeover_file(self.notes_path, NOTES)

    def set(self, attributes: dict) -> None:
        for name, value in attributes.items():
            path = self.root / "block/md_data/md" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{value}\n")

    def write(self, path: Path, value: str | int) -> None:
        self.written.append(path.name)
        if path.name != "state":
            path.write_text(f"{value}\n")

    def inherit(self, stored: ArrayState = ALONE) -> KernelArray:
        root, notes = self.root, read_takeover_file(self.notes_path)
        assert notes is not None
        found = make_kernel_array(
            stored, read_only=False, notes_dir=root / "run", root=root, dev=root
        )
        found.inherit(notes)
        found.keep_writing_if_steady(stored)
        return found

    @property
    def is_unmarked(self) -> bool:
        return "unmarked" in json.loads(self.notes_path.read_text())


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    made = Host(tmp_path)
    monkeypatch.setattr(sysfs, "write_attribute", made.write)
    return made


@pytest.mark.parametrize(
    ("attributes", "stored"),
    [
        ({}, ALONE),
        ({"array_state": "active-idle"}, ALONE),
        ({"suspend_lo": 8, "suspend_hi": 8}, ALONE),
        (FAILED_IN_MD, DEGRADED),
    ],
)
def test_a_steady_array_is_left_alone(host, attributes, stored):
    host.set(attributes)
    found = host.inherit(stored)
    assert found.was_inherited_steady
    assert found.quiesced
    assert found.admission.writes_allowed
    assert found.ranges.is_request_applied
    assert host.written == []


@pytest.mark.parametrize(
    ("attributes", "stored"),
    [
        ({"array_state": "clean"}, ALONE),
        ({"array_state": "write-pending"}, ALONE),
        ({"array_state": "readonly"}, ALONE),
        ({"array_state": "broken"}, ALONE),
        ({"suspend_hi": 8}, ALONE),
        ({"sync_action": "idle"}, ALONE),
        ({"sync_max": 8}, ALONE),
        ({"sync_completed": "0 / 8"}, ALONE),
        ({"bitmap/can_clear": ""}, ALONE),
        ({"raid_disks": 3}, ALONE),
        ({"component_size": SIZE_SECTORS}, ALONE),
        ({"array_size": SIZE_SECTORS // 4}, ALONE),
        ({"dev-1/state": "in_sync,blocked"}, ALONE),
        ({"dev-1/unacknowledged_bad_blocks": "0 8"}, ALONE),
        ({"dev-1/state": "faulty,blocked"}, DEGRADED),
        (FAILED_IN_MD, ALONE),
        ({}, DEGRADED),
        ({}, replace(ALONE, members=(member(0), member(1, MemberState.RECOVERING)))),
        ({}, replace(ALONE, readonly=True)),
        ({}, replace(ALONE, old_size_sectors=SIZE_SECTORS)),
    ],
)
def test_any_unfinished_step_makes_an_array_unsteady(host, attributes, stored):
    host.set(attributes)
    found = host.inherit(stored)
    assert not (found.was_inherited_steady or found.quiesced or found.admission.writes_allowed)
    assert found.ranges.requested_sectors == (0, found.md.geometry.array_sectors)


def test_a_failure_that_was_never_unblocked_makes_an_array_unsteady(host):
    host.set(FAILED_IN_MD)
    write_takeover_file(host.notes_path, replace(NOTES, failed_since_unblock=(device(1),)))
    assert not host.inherit(DEGRADED).was_inherited_steady


@pytest.mark.parametrize("phase", GatePhase)
@pytest.mark.parametrize("redirects", [False, True])
def test_a_steady_array_has_its_error_gates_at_rest(host, phase, redirects):
    host.set(FAILED_IN_MD)
    found = host.inherit(DEGRADED)
    for number, at_rest in enumerate((GatePhase.IN_USE, GatePhase.RELEASED)):
        one = found.table.members[device(number)]
        one.gate = SimpleNamespace(
            phase=phase,
            state=GateState(GatePolicy(), phase),
            device=SimpleNamespace(redirects_reads=redirects),
        )
        is_steady = was_left_steady(DEGRADED, found.md, found.table, found.ranges, found.roles)
        assert is_steady == (phase is at_rest and not redirects)
        one.gate = None


@pytest.mark.parametrize("change", [{"running": (ME, PEER)}, {"resync_sectors": 0}])
def test_a_steady_array_whose_copies_may_differ_only_gets_its_reads_pinned(host, change):
    found = host.inherit(replace(ALONE, **change))
    assert found.was_inherited_steady
    assert not found.quiesced
    found.quiesce()
    assert "state" in host.written
    assert "sync_action" not in host.written
    assert found.md.suspended_sectors == (0, 0)


@pytest.mark.parametrize("running", [(ME,), (PEER,), ()])
async def test_an_array_that_no_longer_lists_this_host_is_suspended(host, monkeypatch, running):
    """The earlier daemon stored the end of its incarnation, and died before it could apply that."""
    monkeypatch.setattr("mdcluster.md.kernel.device.link.NameLink.create", lambda _: None)
    driver = make_kernel_driver(lambda: None, takeover_dir=host.root / "run", sysfs_root=host.root)
    driver.spare_steady_arrays(ME)
    try:
        await driver.inherit([replace(ALONE, running=running)])
        assert driver.was_inherited_steady(ARRAY) == (ME in running)
        assert driver.status(ARRAY).suspend_hi_sectors == (0 if ME in running else SIZE_SECTORS)
    finally:
        await driver.close()


def exit_without_marks(host: Host) -> KernelArray:
    found = host.inherit()
    assert found.bitmap.slot is not None
    found.bitmap.slot.forget_marks()
    found.stale_marks.hand_over()
    return found


def suspects_marks(found: KernelArray) -> bool:
    found.stale_marks.committed(ALONE)
    return found.stale_marks.are_suspected


def test_only_the_next_daemon_learns_that_md_has_no_marks(host):
    exit_without_marks(host)
    assert host.is_unmarked
    assert not suspects_marks(host.inherit())
    assert read_takeover_file(host.notes_path) == NOTES
    assert suspects_marks(host.inherit()), "the daemon before this one was killed"


def test_a_daemon_that_suspects_marks_hands_over_nothing(host):
    host.inherit().stale_marks.hand_over()
    assert not host.is_unmarked


def test_a_later_change_takes_the_hand_over_back(host):
    exit_without_marks(host).takeover.save()
    assert not host.is_unmarked


def test_a_member_that_failed_without_a_daemon_may_have_left_marks(host):
    exit_without_marks(host)
    host.set(FAILED_IN_MD)
    assert suspects_marks(host.inherit())


def test_a_takeover_file_that_cannot_be_written_keeps_no_daemon_from_starting(host):
    exit_without_marks(host)
    (host.root / "run/md_data.json.new").mkdir()
    found = host.inherit()
    assert found.was_inherited_steady
    assert suspects_marks(found)


@pytest.fixture
def earlier(monkeypatch) -> set[str]:
    """The subjects of an earlier daemon's writes in flight."""
    monkeypatch.setattr(earlier_writes, "is_pending", (subjects := set[str]()).__contains__)
    return subjects


def test_a_range_that_an_earlier_daemon_still_moves_is_not_trusted(host, earlier):
    """A late suspend_lo would otherwise leave the sectors below it writable."""
    earlier.add(str(host.root / "block/md_data/md/suspend_lo"))
    found = host.inherit()
    assert not found.was_inherited_steady
    with ThreadPoolExecutor() as pool:
        suspending = pool.submit(found.ranges.suspend)
        ended_early = wait([suspending], 0.1).done
        host.set({"suspend_lo": 64})
        earlier.clear()
    assert not ended_early and found.md.suspended_sectors == (0, SIZE_SECTORS)


def test_only_an_earlier_write_to_a_member_in_use_holds_up_its_array(host, earlier):
    earlier.add(earlier_writes.device_subject(os.makedev(7, 1)))
    found = host.inherit()
    assert not found.was_inherited_steady and found.table.waits_for_disk_or_failure
    with ThreadPoolExecutor() as pool:
        ended_early = wait([pool.submit(found.quiesce)], 0.1).done
        late, _ = set(earlier), earlier.clear()
    assert not ended_early and found.quiesced

    earlier.update(late)
    host.set(AT_REST | FAILED_IN_MD)
    assert host.inherit(DEGRADED).was_inherited_steady
