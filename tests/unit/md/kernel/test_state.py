"""When the kernel driver gives md a bad block, and when it drops md's bitmap marks."""

import threading
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from mdcluster.core.model.array import ActiveSync, MemberState, Mismatch, SyncKind
from mdcluster.core.rules.sync.bad_sectors import ranges_to_retry
from mdcluster.md.kernel.bad_sectors import failed_reads, read_back
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.driver.members import Members
from mdcluster.md.kernel.parts import roles, stale_marks
from mdcluster.md.kernel.parts.bad_blocks import BadBlocks
from mdcluster.md.kernel.parts.userspace_copy import BadSectorError
from mdcluster.md.raid import geometry_of
from mdcluster.md.results import DriverError
from mdcluster.md.salvage import poison
from tests.support.md_builders import make_kernel_sync
from tests.timings import TIMEOUT_S
from tests.unit.md import driver_suite
from tests.unit.md.driver_suite import DATA_OFFSET_SECTORS, array

DATA, POISON, BAD = (8, 16), (24, 32), (40, 48)
LISTED = DATA, POISON, BAD


class BadBlockList:
    bad_blocks = ()

    def write(self, _name, text):
        self.bad_blocks += (tuple(map(int, text.split())),)


def entries(member):
    found = ((at - DATA_OFFSET_SECTORS, count) for at, count in member.dir.bad_blocks)
    return tuple(sorted({(at, at + count) for at, count in found}))


def read_disk(member, at, count):
    if at == BAD[0]:
        raise BadSectorError("bad", member)
    return poison(*POISON) if at == POISON[0] else bytes(count * 512)


@pytest.fixture(params=[1, 10])
def rig(request, monkeypatch):
    """An exclusive array, whose first member holds the three pages of `LISTED`."""
    monkeypatch.setattr(read_back, "read_member", read_disk)
    monkeypatch.setattr(read_back, "READ_BACK_MAX_S", TIMEOUT_S)
    state = replace(array(request.param), exclusive=True, unreadable=LISTED)
    member = AttachedMember(state.members[0], "", (0, 0), BadBlockList(), True, gate=Mock())
    md = Mock(state=state, geometry=geometry_of(state))
    table = Mock(members_with_role=[member], in_sync_members=[member], geometry=md.geometry)
    table.is_last_in_sync_copy.return_value = False
    (bad_blocks := BadBlocks(md, table)).committed(state)
    return SimpleNamespace(md=md, table=table, bad_blocks=bad_blocks, member=member)


def test_a_sector_that_was_rewritten_before_its_commit_is_reported_and_not_hidden(rig):
    rig.bad_blocks.set_unreadable(LISTED)
    assert entries(rig.member) == (POISON, BAD)
    assert rig.bad_blocks.rewritten_bad_ranges() == (DATA,)


@pytest.mark.parametrize(("is_in_sync", "hidden"), [(True, (POISON, BAD)), (False, LISTED)])
def test_a_start_hides_all_that_may_be_or_become_poison(rig, is_in_sync, hidden):
    rig.bad_blocks.unreadable, rig.member.committed_in_sync = LISTED, is_in_sync
    rig.bad_blocks.add_to_member(rig.member)
    assert entries(rig.member) == hidden


def test_a_commit_does_not_wait_for_a_hanging_read(rig, monkeypatch):
    answers = threading.Event()
    monkeypatch.setattr(read_back, "READ_BACK_MAX_S", 0.01)
    monkeypatch.setattr(read_back, "read_member", lambda *_: bytes(answers.wait(TIMEOUT_S)))
    rig.bad_blocks.set_unreadable(LISTED)
    answers.set()
    assert entries(rig.member) == LISTED


@pytest.mark.parametrize("poisoned", [(), (POISON,)])
def test_an_entry_over_poison_is_not_stale_before_its_commit(rig, poisoned):
    rig.member.poisoned, rig.member.dir.unacknowledged_bad_blocks = poisoned, ()
    rig.bad_blocks.add_to_all_members((POISON,))
    assert rig.bad_blocks.members_with_stale_entries() == ([] if poisoned else [rig.member])


def test_no_retry_spoils_a_re_add_that_could_restore_another_sector():
    absent = replace(driver_suite.member(1, MemberState.FAULTY, -1), bitmap_covered=True)
    state = replace(array(), unreadable=LISTED)
    assert (ranges_to_retry(state), ranges_to_retry(state.with_member(absent))) == (LISTED, ())


def test_a_last_copy_fails_its_own_reads(rig):
    rig.table.is_last_in_sync_copy.return_value = True
    rig.bad_blocks.set_unreadable((BAD,))
    assert entries(rig.member) == rig.bad_blocks.rewritten_bad_ranges() == ()


@pytest.mark.parametrize("listed", [(), (POISON,)])
def test_the_next_daemon_knows_what_a_last_copy_hides(rig, listed):
    rig.table.is_last_in_sync_copy.return_value = True
    rig.bad_blocks.add_to_all_members((POISON,))
    rig.bad_blocks.unreadable = listed
    rig.bad_blocks.inherit()
    assert rig.bad_blocks.hides_rewritten_sectors == (not listed)
    rig.bad_blocks.set_unreadable(listed)
    assert rig.bad_blocks.hides_rewritten_sectors == (not listed)


def test_a_healed_sector_is_found_without_a_write_at_growing_intervals(rig, monkeypatch):
    monkeypatch.setattr(failed_reads, "time", clock := Mock(monotonic=Mock(return_value=0)))
    probe = failed_reads.RewriteProbe(rig)
    for now_s, found in ((9, ()), (10, (DATA,)), (29, ()), (30, (DATA,))):
        clock.monotonic.return_value = now_s
        assert probe.readable_again() == found


@pytest.fixture
def shape():
    """The parts of a whole and idle array, whose bitmap has marks."""
    parts = MagicMock()
    parts.attributes = {"degraded": "0", "bitmap/can_clear": "true"}
    parts.md.configure_mock(state=array(), rejects_writes=False, is_stopped=False)
    parts.md.dir.read = parts.attributes.get
    parts.table.configure_mock(vacant_roles=(), recovering_members=(), io_waits_at_gate=False)
    parts.bitmap.slot.configure_mock(has_header=False, offset_sectors=64, may_have_marks=True)
    parts.freezer.syncing = parts.ranges.suspend_all_requested = False
    parts.reads.passed_over = frozenset()
    return parts


def is_reloaded(shape, *commits):
    marks = stale_marks.StaleMarks(shape)
    for state in commits:
        marks.committed(state)
    marks.drop()
    assert shape.bitmap.slot.forget_marks.called == shape.set_bitmap_location.called
    return shape.set_bitmap_location.called


def test_marks_are_dropped_only_after_an_outage_has_ended(shape):
    shape.bitmap.slot.may_have_marks, degraded = False, replace(array(), raid_disks=3)
    assert not is_reloaded(shape, array())
    assert not is_reloaded(shape, degraded, degraded)
    assert is_reloaded(shape, degraded, array())


@pytest.mark.parametrize(
    "work",
    [
        {"resync_sectors": 0},
        {"old_size_sectors": 8},
        {"slots": [Mock(dirty=True)]},
        {"sync": Mock()},
    ],
)
def test_marks_stay_while_the_cluster_has_work_left(shape, work):
    assert not is_reloaded(shape, replace(array(), **work))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("md.dir.read", {"degraded": "1"}.get),
        ("table.is_idle_and_healthy", False),
        ("table.io_waits_at_gate", True),
        ("reads.passed_over", {"first"}),
        ("table.recovering_members", [Mock()]),
        ("bitmap.slot.has_equal_copies.return_value", False),
    ],
)
def test_marks_stay_unless_md_and_the_disks_agree(shape, name, value):
    shape.configure_mock(**{name: value})
    assert not is_reloaded(shape, array())


def test_writes_stay_suspended_until_a_failed_load_has_succeeded(shape, monkeypatch):
    monkeypatch.setattr(stale_marks, "LOAD_RETRY_S", 0)
    suspended = []

    def load(*_):
        suspended.append(shape.ranges.lacks_bitmap is True)
        if len(suspended) < 3:
            shape.attributes["bitmap/can_clear"] = ""
            raise DriverError("no memory")

    shape.set_bitmap_location.side_effect = load
    with pytest.raises(DriverError, match="no memory"):
        is_reloaded(shape, array())
    assert (*suspended, shape.ranges.lacks_bitmap) == (False, True, True, False)


@pytest.mark.parametrize("kind", [SyncKind.CHECK, SyncKind.REPAIR])
def test_an_interrupted_last_window_is_not_complete(kind, monkeypatch):
    parts = MagicMock()
    parts.md.geometry = geometry_of(array())
    parts.table.pending_failure.return_value = None
    sync = make_kernel_sync(parts, kind, 0, lambda: None)
    monkeypatch.setattr(sync, "_wait_for_md", lambda _: sync.interrupt())
    with pytest.raises(DriverError, match="early"):
        sync.copy_up_to(array().size_sectors)


def test_uncovering_a_sector_does_not_hide_an_earlier_one_again(rig, monkeypatch):
    rig.bad_blocks.set_unreadable(LISTED)
    again = replace(rig.member, dir=BadBlockList())
    monkeypatch.setattr(read_back.ReadBack, "sectors_with_data", lambda *_: ())  # Time is up.
    with rig.bad_blocks.without_entries(rig.member, (BAD,)):
        rig.bad_blocks.add_to_member(again)
    assert entries(again) == (POISON,)


@pytest.fixture
def hiding():
    """The parts of a healthy array, one of whose members hides data."""
    parts = Mock()
    parts.md.rejects_writes = parts.table.has_path_outage = parts.reads.pinned = False
    parts.reads.configure_mock(uses_failfast=False, avoided_members=frozenset())
    parts.table.configure_mock(members={}, has_closed_gate=False, pending_failure=lambda: None)
    parts.table.unguarded_members = []
    parts.bad_blocks.hiding_members = frozenset({"first"})
    return parts


async def is_uncovered(parts, *commits):
    calls, syncs = AsyncMock(), AsyncMock()
    members = Members(parts, calls, Mock(paused=False), syncs)
    for changes in commits:
        members.committed(replace(array(), **changes))
    await members.uncover_data()
    assert syncs.give_way.called == calls.run.called
    return calls.run.called


GROWN = {"old_size_sectors": 64, "resync_sectors": 64}
CHECK = ActiveSync(kind=SyncKind.CHECK, serial=1, position_sectors=0)


@pytest.mark.parametrize(
    ("commits", "is_safe"),
    [
        ([{"sync": CHECK}], True),
        ([GROWN, {"resync_sectors": 128}], True),
        ([GROWN, {"resync_sectors": 0}, {"resync_sectors": 128}], False),
        ([GROWN, {}, {"resync_sectors": 128}], False),
        ([{"repair_sectors": 0}], False),
        ([{"slots": [Mock(dirty=True)]}], False),
        ([{"sync": replace(CHECK, trusted=array().members[0].device)}], False),
        ([{}], False),  # Only a suspected node explains the pinning.
    ],
)
async def test_reads_stay_pinned_while_the_data_may_differ(hiding, commits, is_safe):
    hiding.reads.pinned = True
    assert await is_uncovered(hiding, *commits) == is_safe


@pytest.mark.parametrize("failure", [{"has_closed_gate": True}, {"pending_failure": lambda: "b"}])
async def test_no_member_is_detached_while_another_is_failing(hiding, failure):
    assert await is_uncovered(hiding, {})
    hiding.bad_blocks.hiding_members = frozenset({"first"})
    hiding.table.configure_mock(**failure)
    assert not await is_uncovered(hiding, {})


@pytest.mark.parametrize(
    ("level", "disks", "is_pinned", "cleared"),
    [(1, 3, False, [0, 1]), (1, 3, True, []), (1, 2, False, []), (10, 4, True, [])],
)
async def test_stale_entries_stay_if_reads_would_reach_a_distrusted_member(
    hiding, level, disks, is_pinned, cleared
):
    state = array(level, disks)
    if disks == 3:
        state = replace(state, mismatches=(Mismatch(0, 8, ((0, 1), (2,))),))
    else:
        repair = replace(CHECK, kind=SyncKind.REPAIR, trusted=state.members[0].device)
        state = replace(state, sync=repair)
    attached = [Mock(device=member.device) for member in state.members]
    hiding.reads.pinned, hiding.md.read_only = is_pinned, False
    hiding.table.configure_mock(
        members={}, recovering_members=[], in_sync_members=attached, ungated_members=[]
    )
    hiding.bad_blocks.configure_mock(
        repair_pending=False,
        hiding_members=frozenset(),
        members_with_stale_entries=lambda: attached,
    )
    calls = AsyncMock()
    members = Members(hiding, calls, Mock(paused=False), Mock(current=None))
    members.committed(state)
    await members.add_gates()
    assert [attached.index(call.args[0].args[0]) for call in calls.run.call_args_list] == cleared
    hiding.bad_blocks.hiding_members = frozenset(member.device for member in attached)
    assert members.keeps_data_hidden == (not cleared)


def test_hidden_data_is_reported_beside_entries_that_hide_nothing(hiding):
    state = array(10, 4)
    hiding.md.state = replace(state, sync=replace(CHECK, trusted=state.members[0].device))
    hiding.table.in_sync_members = attached = [Mock(device=m.device) for m in state.members]
    hiding.bad_blocks.hiding_members = {member.device for member in attached[1:]}
    members = Members(hiding, Mock(), Mock(), Mock())
    for failing in [], attached[2:]:
        hiding.bad_blocks.fails_reads_of = failing.__contains__
        assert members.keeps_data_hidden == bool(failing)


def test_a_spare_is_attached_again_beside_a_distrusted_member(hiding):
    hiding.md.state, hiding.reads.pinned = OUTVOTED, True
    spare = Mock(device="spare", entry=Mock(role=-1))
    Members(hiding, Mock(), Mock(), Mock())._reattach(spare)
    hiding.roles.reattach.assert_called_once_with(spare)


OUTVOTED = replace(array(1, 3), mismatches=(Mismatch(0, 8, ((0, 2), (1,))),))
DEVICES = [member.device for member in OUTVOTED.members]


@pytest.mark.parametrize("reason", ["stale", "ungated"])
@pytest.mark.parametrize(
    ("reads", "is_safe"),
    [
        ({"avoided_members": frozenset(DEVICES[1:2])}, True),
        ({"avoided_members": frozenset(DEVICES[1:])}, False),
        ({"uses_failfast": True}, False),
    ],
)
async def test_a_member_is_detached_only_if_md_prefers_another_good_one(
    hiding, reason, reads, is_safe
):
    hiding.reads.configure_mock(**reads)
    assert await is_first_reattached(hiding, OUTVOTED, reason) == is_safe


@pytest.mark.parametrize("repair_sectors", [None, 0])
async def test_stale_entries_outlast_a_crash_repair_and_are_reported(hiding, repair_sectors):
    state, is_safe = replace(array(), repair_sectors=repair_sectors), repair_sectors is None
    assert await is_first_reattached(hiding, state, "stale") == is_safe
    hiding.md.state, hiding.bad_blocks.hiding_members = state, {state.members[0].device}
    assert Members(hiding, Mock(), Mock(), Mock()).keeps_data_hidden != is_safe


async def is_first_reattached(parts, state, reason):
    first, calls = [Mock(device=state.members[0].device)], AsyncMock()
    parts.md.read_only = False
    parts.table.configure_mock(
        members={},
        recovering_members=[],
        in_sync_members=first,
        ungated_members=[*first] if reason == "ungated" else [],
    )
    parts.bad_blocks.configure_mock(
        repair_pending=False,
        hiding_members=frozenset(),
        members_with_stale_entries=lambda: first if reason == "stale" else [],
    )
    members = Members(parts, calls, Mock(paused=False), Mock(current=None))
    members.committed(state)
    await members.add_gates()
    return calls.run.called


DISKS = "good", "target"


@pytest.fixture
def recovery(monkeypatch):
    """The roles of an array with a member in sync and a recovering one, and those two members."""
    monkeypatch.setattr(roles, "is_reachable", lambda _: True)
    parts = roles.MemberRoles(*(MagicMock() for _ in range(9)))
    good, target = (
        MagicMock(device=name, io_path=name, committed_in_sync=name == "good", entry=Mock(role=1))
        for name in DISKS
    )
    parts.table.members, parts.md.read_only = {"good": good, "target": target}, False
    parts.table.configure_mock(
        recovering_members=[target],
        remove=parts.table.members.pop,
        is_last_in_sync_copy=lambda _: False,
    )
    return parts, good, target


def test_no_member_is_detached_if_one_could_not_read_its_bitmap_slot(recovery):
    parts, good, _ = recovery
    parts.bitmap.slot.convert_format_on_member.side_effect = [None, DriverError("bad sector")]
    with pytest.raises(DriverError):
        parts.reattach(good)
    assert len(parts.table.members) == 2


def test_writes_wait_for_a_vanished_recovering_member_until_it_is_failed(recovery, monkeypatch):
    parts, good, target = recovery
    table = MemberTable(Mock(), None)
    parts.table.is_dropped = table.is_dropped
    members = Members(Mock(roles=parts, table=table), Mock(), Mock(), Mock())
    state = array()
    entries = [replace(x, device=name) for x, name in zip(state.members, DISKS, strict=True)]
    commits = iter([replace(state, members=tuple(entries[:count])) for count in (2, 1)])

    def add(_entry, path):
        if path == "target":
            raise DriverError("no such device")
        parts.table.members[path] = Mock(dir=Mock(slot=1))

    monkeypatch.setattr(parts, "add", add)
    monkeypatch.setattr(roles, "time", Mock(sleep=lambda _: members.committed(next(commits))))
    parts.reattach(good)
    assert table.is_dropped("target") and target.device not in parts.table.members
