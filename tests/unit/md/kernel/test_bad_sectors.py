"""The kernel driver's handling of failed reads, as far as it needs no kernel."""

import random
import socket
from contextlib import ExitStack
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mdcluster.core.model import ranges
from mdcluster.core.model.array import Member, MemberState, Mismatch
from mdcluster.md.kernel.bad_sectors import failed_reads, read_back, rewrites
from mdcluster.md.kernel.bad_sectors.locations import array_ranges, devices_below
from mdcluster.md.kernel.bad_sectors.rewrite_log import logged_rewrites
from mdcluster.md.kernel.bad_sectors.syncs import may_hold_old_copy
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.error_gates.read_errors import (
    PASSES_MAX,
    PASSES_WINDOW_MS,
    ReadErrorPasses,
)
from mdcluster.md.kernel.poll_thread import PollThread, _Poller
from mdcluster.md.raid import Geometry, geometry_of
from mdcluster.md.results import DriverError
from tests.support.md_builders import make_watcher
from tests.unit.md import driver_suite

OFFSET, SIZE = 16, 2048
MIRROR = Geometry(1, 2, 0, SIZE)
REWRITTEN = f"6,7,1,-;md/raid1:md_a: read error corrected (8 sectors at {OFFSET + 8} on dm-0)"


class Counter(SimpleNamespace):
    def write(self, name, value):
        setattr(self, name, value)


def member(folder, role, data=bytes(SIZE * 512)):
    (path := folder / str(role)).write_bytes(bytes(OFFSET * 512) + data)
    entry = Member(str(role), role, role, MemberState.IN_SYNC, OFFSET, SIZE)
    counter = Counter(name=f"dm-{role}", errors=0)
    return AttachedMember(entry, str(path), (0, 0), counter, True, gate=object())


@pytest.fixture
def mirror(tmp_path, monkeypatch):
    """A shared mirror, on whose first member md has rewritten the second page."""
    members, log, repairs = [member(tmp_path, role) for role in (0, 1)], [REWRITTEN], []
    monkeypatch.setattr(rewrites, "kernel_log", lambda: log)
    monkeypatch.setattr(rewrites, "SAMPLE_GAPS_S", (0, 0))
    members[0].dir.errors = 8
    array = SimpleNamespace(
        md=SimpleNamespace(geometry=MIRROR, state=state(), dir=Counter(name="md_a")),
        table=SimpleNamespace(
            members_with_role=members, in_sync_members=members, lacks_redundancy=False
        ),
        reads=SimpleNamespace(ignores_max_read_errors=False),
        bad_blocks=Mock(sync_window=None, counted_in_sync=set()),
    )
    return rewrites.Rewrites(array, repairs.append), members[0], log, repairs


def state(*suspect, running="ab", **fields):
    array = driver_suite.array()
    return replace(array, running=tuple(running), suspect_ranges=suspect, **fields)


@pytest.mark.parametrize(
    ("copies", "listed", "rewritten", "running", "stays"),
    [
        ("aab", (8, 16), 1, "ab", True),
        ("aab", (16, 24), 1, "ab", False),
        ("bab", (8, 16), 1, "a", False),  # md has copied the damage.
        ("aab", (8, 16), 2, "ab", False),  # Only the third member may have a new write.
        ("aab", (8, 16), 2, "a", True),
    ],
)
def test_an_outvoted_mirror_may_differ(mirror, tmp_path, copies, listed, rewritten, running, stays):
    array = mirror[0]._array
    members = [member(tmp_path, n, x.encode() * SIZE * 512) for n, x in enumerate(copies)]
    for one in members[:rewritten]:
        one.dir.errors = 8
    array.table.in_sync_members[:], array.md.geometry = members, Geometry(1, 3, 0, SIZE)
    entries, found = tuple(m.entry for m in members), (Mismatch(*listed, ((0, 1), (2,))),)
    array.md.state = state(running=running, raid_disks=3, members=entries, mismatches=found)
    verifier = rewrites.Rewrites(array, Mock())
    verifier.verify()
    assert (members[0] not in verifier.diverged) == stays


@pytest.mark.parametrize(
    ("copies", "running", "is_logged", "stays"),
    [
        ("aab", "ab", True, True),  # No check has listed the third member's damage.
        ("abb", "ab", True, False),  # The rewrite has undone a write.
        ("aaa", "ab", False, False),  # It may have.
        ("aab", "a", False, True),
    ],
)
def test_a_trusted_member_fails_only_if_it_may_lack_a_write(
    mirror, tmp_path, copies, running, is_logged, stays
):
    array, log = mirror[0]._array, mirror[2]
    members = [member(tmp_path, n, x.encode() * SIZE * 512) for n, x in enumerate(copies)]
    members[0].dir.errors, log[:] = 8, log * is_logged
    array.table.in_sync_members[:], array.md.geometry = members, Geometry(1, 3, 0, SIZE)
    entries, repair = tuple(m.entry for m in members), driver_suite.unfinished_repair(0)
    array.md.state = state(running=running, raid_disks=3, members=entries, scrub=repair)
    verifier = rewrites.Rewrites(array, Mock())
    verifier.verify()
    assert (members[0] not in verifier.diverged) == stays


def test_a_rewrite_that_has_undone_a_write_fails_the_member(mirror, tmp_path):
    verifier, first, _, repairs = mirror
    member(tmp_path, 1, b"n" * SIZE * 512)
    verifier.verify()
    assert (verifier.diverged, repairs) == ({first}, [])


@pytest.mark.parametrize(
    ("gap_s", "is_last", "fails"), [(1, False, True), (1, True, False), (200, False, False)]
)
def test_a_member_with_too_many_rewrites_in_an_hour_fails(
    mirror, monkeypatch, gap_s, is_last, fails
):
    verifier, first, log, _ = mirror
    verifier._array.table.lacks_redundancy = is_last
    for count in range(1, rewrites.REWRITES_MAX + 2):
        assert not verifier.diverged
        clock = Mock(monotonic=Mock(return_value=count * gap_s))
        monkeypatch.setattr(rewrites, "time", clock)
        log[:], first.dir.errors = [REWRITTEN.replace("6,7,", f"6,{count},")], 8 * count
        verifier.verify()
    assert verifier.diverged == ({first} if fails else set())


@pytest.mark.parametrize("was_in_flight", [False, True])
def test_a_rewrite_is_compared_again_once_all_writes_have_drained(mirror, tmp_path, was_in_flight):
    verifier, first, _, repairs = mirror
    verifier.verify()
    assert (verifier.diverged, first.dir.errors, repairs) == (set(), 8, [((8, 16),)])
    for commit in state(), state((8, 16)):
        verifier.committed(commit)
        assert not verifier.is_due
    if was_in_flight:
        member(tmp_path, 1, b"n" * SIZE * 512)
    verifier.committed(state())
    verifier.verify()
    assert (first in verifier.diverged, verifier.is_due) == (was_in_flight, False)
    assert first.dir.errors == 8 * was_in_flight


def test_a_lost_request_for_the_repair_is_repeated(mirror, monkeypatch):
    verifier, _, _, repairs = mirror
    monkeypatch.setattr(rewrites, "RECHECK_S", 0)
    for _ in range(2):
        verifier.verify()
    assert repairs == [((8, 16),)] * 2


def test_a_mirror_that_is_away_proves_nothing(mirror, tmp_path):
    verifier, first, _, _ = mirror
    (tmp_path / "1").unlink()
    with pytest.raises(DriverError):
        verifier.verify()
    member(tmp_path, 1, b"n" * SIZE * 512)
    verifier.verify()
    assert verifier.diverged == {first}


@pytest.mark.parametrize(
    "records", [[], [REWRITTEN, "6,8,1,-;md/raid1:md_a: active with 2 out of 2 mirrors"]]
)
def test_a_rewrite_that_the_log_does_not_locate_fails_the_member(mirror, records):
    verifier, first, log, _ = mirror
    log[:] = records
    verifier.verify()
    assert verifier.diverged == {first}


def failed(sector, at_s=0, array="md_a", disk="dm-0"):
    return f"{at_s * 10**6},-;md/raid10:{array}: {disk}: rescheduling sector {sector}"


def corrected(offset, at_s=0):
    text = f"read error corrected (8 sectors at {OFFSET + offset} on dm-0)"
    return f"{at_s * 10**6},-;md/raid10:md_a: {text}"


def numbered(lines):
    return [f"6,{number},{line}" for number, line in enumerate(lines)]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([failed(512), corrected(0), corrected(16)], [512, 528]),
        ([failed(512), failed(1024), corrected(8)], [520, 1032]),
        ([failed(512), failed(128, disk="dm-2"), failed(0, array="md_b"), corrected(0)], [512]),
        ([failed(512, disk="dm-1"), corrected(0)], [512]),
        ([failed(512), corrected(0, 9000)], [512]),
        ([*[failed(0)] * 10, failed(512, 9000), corrected(0, 9000)], [512]),
        ([*(failed(512, at_s) for at_s in range(12)), corrected(0, 12)], [512]),
        ([corrected(0)], None),
        ([failed(512), corrected(0), corrected(0)], None),
        ([*[failed(0, array="md_b")] * 9, failed(512), corrected(0)], None),
    ],
)
def test_a_raid10_logs_a_rewrite_as_an_offset_in_a_failed_read(tmp_path, lines, expected):
    stripes = Geometry(10, 4, 128, SIZE)
    found = logged_rewrites(numbered(lines), "md_a", stripes, member(tmp_path, 0), -1)
    assert ([lo for lo, _ in found.spans] if found.is_located else None) == expected


def test_a_raid10_s_rewrite_is_compared_where_the_read_failed(mirror, tmp_path):
    """md rewrites two pages of one read, and the daemon looks in between."""
    verifier, first, log, repairs = mirror
    verifier._array.md.geometry = Geometry(10, 4, 128, SIZE)
    member(tmp_path, 1, (bytes(264 * 512) + b"new").ljust(SIZE * 512, b"\0"))
    *log[:], second = numbered([failed(512), corrected(0), corrected(8)])
    verifier.verify()
    assert (verifier.diverged, repairs) == (set(), [((512, 520),)])
    log.append(second)
    first.dir.errors += 8
    verifier.verify()
    assert verifier.diverged == {first}


@pytest.mark.parametrize("disks", [2, 3, 4])
def test_a_member_s_sectors_map_back_to_the_array(tmp_path, disks):
    geometry, rng = Geometry(10, disks, 8, 64, 2), random.Random(disks)
    for role in range(disks):
        first, length = rng.randrange(64), rng.randrange(1, 40)
        expected = [
            (sector, sector + 1)
            for sector in range(geometry.array_sectors)
            for copy in next(geometry.pieces(sector, sector + 1)).copies
            if copy.role == role and 0 <= OFFSET + copy.offset_sectors - first < length
        ]
        found = array_ranges(geometry, member(tmp_path, role), [(first, length)])
        assert found == ranges.union(expected)


def test_a_partition_lies_at_an_offset_of_its_disk(tmp_path):
    (partition := tmp_path / "sdb/sdb1").mkdir(parents=True)
    (partition / "start").write_text("2048\n")
    assert dict(devices_below(partition)) == {"sdb1": 0, "sdb": 2048}


def test_only_a_disk_that_shares_no_data_passes_for_new(tmp_path):
    data, blank = random.Random(1).randbytes(SIZE * 512), bytes(SIZE * 512)
    mostly_rewritten = data[: SIZE * 64].ljust(len(data), b"x")

    def may_hold(source, target):
        table = SimpleNamespace(geometry=MIRROR, in_sync_members=[member(tmp_path, 0, source)])
        return may_hold_old_copy(table, member(tmp_path, 1, target), 0)

    assert may_hold(data, mostly_rewritten) and may_hold(blank, blank)
    assert not may_hold(data, blank)


def failing_twice():
    passes = ReadErrorPasses()
    for in_retry in (False, True, True):
        assert not passes.is_due(0)
        passes.on_path_error(in_retry=in_retry)
    assert passes.is_due(0)
    return passes


def test_read_errors_do_not_pass_from_a_disk_that_was_away_or_rejects_writes():
    away, rejecting = failing_twice(), failing_twice()
    away.on_probe_failed()
    rejecting.on_tried(0, passed=False)
    assert not away.may_help(0) and not rejecting.may_help(0)


def test_read_errors_pass_only_so_often():
    passes = failing_twice()
    for _ in range(PASSES_MAX):
        assert passes.is_due(0)
        passes.on_tried(0, passed=True)
    assert not passes.may_help(PASSES_WINDOW_MS - 1) and passes.may_help(PASSES_WINDOW_MS)


def test_failed_reads_are_taken_from_the_kernel_s_own_records():
    thread, records = (
        PollThread(),
        (
            b"3,1,1,-;critical medium error, dev sdb, sector 18432 op 0x0:(READ) flags 0x0",
            b"3,2,1,-;device-mapper: integrity: dm-1: Checksum failed at sector 0x4800",
            b"3,3,1,-;I/O error, dev sdc, sector 8 op 0x1:(WRITE) flags 0x0",
            b"14,4,1,-;I/O error, dev sdd, sector 8 op 0x0:(READ) flags 0x0",
        ),
    )
    with ExitStack() as stack:
        kernel, log = map(stack.enter_context, socket.socketpair())
        poller = _Poller(stack, kernel.fileno(), thread, {})
        poller._listen(log.fileno(), b"md")
        for record in records:
            kernel.send(record)
            poller._has_matching_event(log.fileno())
    assert [one[1:] for one in thread.failed_reads] == [("sdb", 18432), ("dm-1", 18432)]


def test_only_an_in_sync_members_list_of_bad_blocks_causes_another_report():
    """Each report restarts the repair of the rewritten sectors."""
    array, source, target, report = Mock(), Mock(), Mock(), Mock()
    array.table.members, array.table.in_sync_members = {"0": source, "1": target}, [source]
    array.md.state = listed = replace(driver_suite.array(), unreadable=((8, 16),))
    array.bad_blocks.rewritten_bad_ranges.return_value = listed.unreadable
    watcher = make_watcher(array, Mock(), report)
    for changed, left, reports in ((source, ((8, 8),), 1), (target, (), 1), (source, (), 2)):
        changed.dir.bad_blocks = left
        watcher._report_rewritten_sectors()
        assert report.call_count == reports
    source.dir.bad_blocks = ((64, 8),)
    for pending, reports in ((listed.unreadable, 2), ((), 3), ((), 3)):
        watcher.committed(replace(listed, suspect_ranges=pending))
        watcher._report_rewritten_sectors()
        assert report.call_count == reports


@pytest.mark.parametrize("repair_misses_it", [False, True])
def test_a_busy_array_does_not_restart_the_repair_of_a_rewritten_sector(
    monkeypatch, repair_misses_it
):
    monkeypatch.setattr(read_back, "read_member", lambda *_: bytes(4096))
    array, source, span = Mock(), Mock(), ((8, 16),)
    array.md.state = listed = replace(driver_suite.array(), unreadable=span)
    array.table.in_sync_members, array.table.geometry = [source], geometry_of(listed)
    source.unmarked, source.entry.role = span, 0
    probe = failed_reads.RewriteProbe(array)
    assert probe.readable_again() == span

    probe.reports.committed = replace(listed, suspect_ranges=span)
    array.md.dir.write_count = 1
    assert not probe.readable_again()

    probe.reports.committed = listed if repair_misses_it else driver_suite.array()
    assert probe.readable_again() == (span if repair_misses_it else ())
    assert not probe.readable_again()
