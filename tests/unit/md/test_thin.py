"""Syncs of thin members: both drivers' copying on sparse files, and the storage's answers."""

import errno
import os
import random
import struct
from dataclasses import replace
from types import SimpleNamespace

import pytest

from mdcluster.control.arrays import MemberInfo
from mdcluster.core.model.array import MemberState, SyncKind
from mdcluster.host import blockdev, passthrough
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.linux.dm import DmDevice
from mdcluster.md.kernel.sync.thin_copy import ThinCopier
from mdcluster.md.raid import Geometry, geometry_of
from mdcluster.md.results import DriverError
from mdcluster.md.thin import luns, map_policy, survey
from mdcluster.md.thin.blank import BlankFinder
from mdcluster.md.thin.map_policy import MapPolicy
from mdcluster.md.thin.survey import MapSurvey, Query, survey_member
from mdcluster.md.thin.zeroes import parts_to_write
from mdcluster.status import write_caches
from mdcluster.write_gate import WriteGateClosedError
from tests.support.md_builders import make_scrub
from tests.support.sparse import allocated_pages
from tests.unit.md.driver_suite import ARRAY, BLOCK, DATA_OFFSET_SECTORS, SECTOR, array, device

MIB = 2048
SIZE = 24 * MIB
START_BYTES = DATA_OFFSET_SECTORS * SECTOR
WINDOWS = [(lo, lo + 3 * MIB) for lo in range(0, SIZE, 3 * MIB)]


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    made = SimpleNamespace(now_s=0, monotonic=lambda: made.now_s)
    for module in survey, map_policy, passthrough:
        monkeypatch.setattr(module, "time", made)
    return made


async def embedded_sync(lab, state, kind):
    await lab.start(state)
    await lab.driver.set_bits(ARRAY, 0, SIZE)
    await lab.start_sync(kind, 0)
    steps = [await lab.driver.limit_sync(ARRAY, hi) for _, hi in WINDOWS]
    assert all(step.copied_sectors == step.planned_sectors for step in steps)
    return sum(step.blank.skipped_sectors for step in steps)


async def kernel_sync(lab, state, kind):
    members = [
        AttachedMember(m, lab.path(m.device), (0, 0), None, m in state.in_sync)
        for m in state.members
    ]
    table = SimpleNamespace(
        name="data",
        state=state,
        geometry=geometry_of(state),
        members_with_role=members,
        in_sync_members=[m for m in members if m.committed_in_sync],
        recovering_members=[m for m in members if not m.committed_in_sync],
    )
    table.md = table
    parts = SimpleNamespace(md=table, table=table, bad_blocks=SimpleNamespace(unreadable=()))
    parts.reads = SimpleNamespace(passed_over=())
    copier = ThinCopier(parts, kind, lab.check_gate, make_scrub())
    steps = [copier.copy([table.geometry.range_to_copy(lo, hi)], hi) for lo, hi in WINDOWS]
    return sum(blank.skipped_sectors for _, blank in steps)


def thin_array(lab, level=1, disks=2, kind=SyncKind.RESYNC):
    state = array(level, disks)
    members = [replace(m, data_size_sectors=SIZE) for m in state.members]
    if kind is SyncKind.RECOVER:
        members[0] = replace(members[0], state=MemberState.RECOVERING)
    for one in members:
        os.truncate(lab.path(one.device), START_BYTES + SIZE * SECTOR)
    return replace(state, size_sectors=SIZE, members=tuple(members))


both_drivers = pytest.mark.parametrize("sync", [embedded_sync, kernel_sync])


@both_drivers
@pytest.mark.parametrize("kind", [SyncKind.RESYNC, SyncKind.RECOVER])
@pytest.mark.parametrize(("level", "disks"), [(1, 3), (10, 3)])
async def test_scattered_data_is_copied_and_garbage_erased(lab, sync, kind, level, disks):
    state, rng = thin_array(lab, level, disks, kind), random.Random(1)
    geometry, expected = geometry_of(state), {}
    edges = 0, geometry.range_to_copy(*WINDOWS[2])[1] - 8, geometry.array_sectors - 8
    for n, at in enumerate((*edges, *rng.sample(range(8, geometry.array_sectors, 8), 9))):
        copies = next(geometry.pieces(at, at + 8)).copies
        sources = [c for c in copies if c.role] if kind is SyncKind.RECOVER else copies[:1]
        data, is_garbage = rng.randbytes(BLOCK), n % 2
        for copy in set(copies) - set(sources) if is_garbage else sources:
            lab.put(device(copy.role), copy.offset_sectors, data)
            expected[copy] = bytes(BLOCK)
        expected |= {} if is_garbage else dict.fromkeys(copies, data)

    assert await sync(lab, state, kind) > SIZE // 4
    for copy, data in expected.items():
        assert (
            lab._get(device(copy.role), START_BYTES + copy.offset_sectors * SECTOR, BLOCK) == data
        )
    pages = sum(allocated_pages(lab.path(m.device), START_BYTES) for m in state.members)
    assert pages == len(expected)


@both_drivers
async def test_a_thick_source_fills_no_thin_target(lab, sync):
    state = thin_array(lab)
    lab.image(device(0)).write_bytes(bytes(START_BYTES + SIZE * SECTOR - 1) + b"x")
    assert await sync(lab, state, SyncKind.RESYNC) == 0
    assert allocated_pages(lab.path(device(1)), START_BYTES) == 1


@both_drivers
async def test_a_closed_gate_stops_the_copy(lab, sync):
    state = thin_array(lab)
    lab.put(device(0), 0, b"x")
    lab.shut_gate()
    with pytest.raises(WriteGateClosedError):
        await sync(lab, state, SyncKind.RESYNC)
    assert allocated_pages(lab.path(device(1)), START_BYTES) == 0


@pytest.mark.parametrize(("sync", "queries"), [(embedded_sync, 2), (kernel_sync, 1)])
async def test_a_slow_map_is_asked_once(lab, clock, monkeypatch, sync, queries):
    """The embedded driver asks all members at the same time."""
    state, asked = thin_array(lab, kind=SyncKind.RECOVER), []

    def ask(_fd, _start, at):
        clock.now_s += 1.5
        asked.append(at)
        return [(at + 8, False)]

    monkeypatch.setattr(survey, "_file_extents", ask)
    lab.put(device(1), SIZE - 8, b"x")
    await sync(lab, state, SyncKind.RECOVER)
    assert len(asked) == queries
    assert allocated_pages(lab.path(device(0)), START_BYTES) == 1


def test_a_slow_map_is_asked_again_after_a_pause_or_if_it_saves_time(clock):
    size = 1 << 34
    finder = BlankFinder("data", Geometry(1, 2, 0, size), MapPolicy(lambda: True))
    finder.narrow([(0, MIB)], MIB, [MapSurvey(BLOCK, cost_s=2)])
    assert not finder.query([(MIB, 2 * MIB)], 2 * MIB)
    clock.now_s += 40
    for window in (MIB, 2 * MIB), (2 * MIB, size // 2), (size // 2, size):
        assert finder.query([window], window[1])
        finder.narrow([window], window[1], [MapSurvey(BLOCK, (), size // 2, cost_s=2)])


@both_drivers
async def test_a_map_that_hides_data_is_not_used_again(lab, monkeypatch, caplog, sync):
    state = thin_array(lab, kind=SyncKind.RECOVER)
    for at in 0, SIZE - 8:
        lab.put(device(1), at, b"x")
    monkeypatch.setattr(survey, "_file_extents", lambda *_: [(SIZE, True)])
    assert await sync(lab, state, SyncKind.RECOVER) == 0
    assert allocated_pages(lab.path(device(0)), START_BYTES) == 2
    assert caplog.text.count("reports data as blank") == 1


def test_a_write_during_the_survey_does_not_discredit_the_map(tmp_path, monkeypatch):
    answers = iter(([(SIZE, True)], [(8, False)]))
    monkeypatch.setattr(survey, "_file_extents", lambda *_: next(answers))
    with (tmp_path / "image").open("w+b") as file:
        file.write(b"x")
        file.truncate(SIZE * SECTOR)
        assert survey_member(file.fileno(), 0, Query(((0, MIB),), (MIB, SIZE))) == MapSurvey(BLOCK)


def test_the_setting_switches_all_queries_off():
    finder = BlankFinder("data", Geometry(1, 2, 0, SIZE), MapPolicy(lambda: False))
    assert finder.query([(0, MIB)], MIB) is None


def test_detail_tells_thin_members_from_others(tmp_path):
    for name in "full", "sparse":
        (tmp_path / name).write_bytes(os.urandom(BLOCK))
    os.truncate(tmp_path / "sparse", SIZE * SECTOR)
    members = (MemberInfo(0, 0, "in_sync", path=str(tmp_path / x)) for x in ("full", "sparse", "x"))
    assert [write_caches._with_cache(one).thin for one in members] == [False, True, False]


def test_only_gaps_below_the_allocation_unit_are_written():
    data = memoryview(b"".join(bytes([x]) * BLOCK for x in (0, 1, 0, 1, 0, 0, 1)))
    expected = [slice(BLOCK, 4 * BLOCK), slice(6 * BLOCK, 7 * BLOCK)]
    assert parts_to_write(2 * BLOCK, data, data) == expected


def test_missing_or_unflushed_space_is_not_blank(tmp_path, monkeypatch):
    def fail(_):
        raise OSError(errno.EIO, "no path")

    query = Query(((0, 3 * MIB),), (3 * MIB, 4 * MIB))
    with (tmp_path / "image").open("w+b") as file:
        file.truncate(2 * MIB * SECTOR)
        assert survey_member(file.fileno(), 0, query)[:3] == (BLOCK, ((2 * MIB, 3 * MIB),), 3 * MIB)
        monkeypatch.setattr(os, "fdatasync", fail)
        assert survey_member(file.fileno(), 0, query).mapped is None


def test_a_huge_window_is_abandoned_if_the_storage_stops_answering():
    size = 1 << 34
    finder, blank = (
        BlankFinder("data", Geometry(1, 2, 0, size), MapPolicy(lambda: True)),
        MapSurvey(BLOCK, (), size),
    )
    assert finder.narrow([(0, MIB)], MIB, [blank, blank]) == ((), (MIB, size))
    with pytest.raises(DriverError):
        finder.narrow([(MIB, size)], size, [blank, MapSurvey(BLOCK)])


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ((20, 100, 50, 1), (150, True)),
        ((20, 96, 50, 2), (146, True)),
        ((20, 100, 50, 0), (150, False)),
        ((20, 100, 50, 4), (150, False)),
        ((20, 104, 50, 1), (101, False)),
        ((20, 100, 0, 1), (101, False)),
        ((4, 100, 50, 1), (101, False)),
    ],
)
def test_only_a_clear_answer_for_that_block_counts(answer, expected):
    assert passthrough.parse_lba_status(struct.pack(">I4xQIB3x", *answer), 100) == [expected]


def test_extents_count_up_to_the_first_gap_or_the_stated_length():
    extents = b"".join(struct.pack(">QIB3x", *x) for x in ((0, 8, 0), (8, 8, 1), (24, 8, 1)))
    for length, expected in (20, [(8, False)]), (9000, [(8, False), (16, True)]):
        assert passthrough.parse_lba_status(struct.pack(">I4x", length) + extents, 0) == expected


def test_a_query_that_has_timed_out_is_not_repeated(clock, monkeypatch):
    def time_out(_fd, _request, header):
        fields = [*passthrough.SG_HEADER.unpack(header)]
        clock.now_s, fields[17] = clock.now_s + fields[9] / 1000, 3
        header[:] = passthrough.SG_HEADER.pack(*fields)

    monkeypatch.setattr("fcntl.ioctl", time_out)
    with pytest.raises(OSError, match="GET LBA STATUS"):
        passthrough.lba_status(0, 0)
    assert clock.now_s == 30


def test_a_namespace_must_be_thin_and_read_zeroes():
    pairs = [(features, reads) for features in (0, 1) for reads in (0, 1, 2)]
    assert [x for x in pairs if luns.is_thin_namespace(struct.pack("24xB8xB", *x))] == [(1, 1)]


THIN_DISK = {
    "sda/device/scsi_disk/0:0:0:1/thin_provisioning": b"1",
    "sda/device/vpd_pgb2": b"\0\xb2\0\4\0\xe4\2\0",
    "sda/queue/discard_granularity": b"65536",
    "sda/queue/logical_block_size": b"4096",
    "sda/sda1/partition": b"1",
    "sda/sda1/start": b"2048",
    "dm-0/dm/name": b"volume",
}
LINEAR = "linear 8:1 16"


@pytest.mark.parametrize(
    ("changes", "table", "expected"),
    [
        ({}, LINEAR, (65536, "/dev/sda", 2064, 8)),
        ({}, "crypt aes-xts-plain64 0 0 8:1 16", None),
        ({}, "multipath 0 0 1 1 round-robin 0 1 1 8:1 1", None),
        ({}, "", None),
        ({"sda/device/vpd_pgb2": b"\0\xb2\0\4\0\xe0\2\0"}, LINEAR, None),
        ({"sda/device/vpd_pgb2": b"\0\xb2\0\4\0\xe8\2\0"}, LINEAR, None),
        ({"sda/device/vpd_pgb2": b"\0\xb2\0\4\0\xe4\1\0"}, LINEAR, None),
        ({"sda/device/vpd_pgb2": b""}, LINEAR, None),
        ({"sda/device/vendor": b"ATA     "}, LINEAR, None),
    ],
)
def test_a_lun_is_thin_only_by_its_guarantee(tmp_path, monkeypatch, changes, table, expected):
    links = {"dev/block/8:1": "sda/sda1", "dev/block/253:0": "dm-0", "dm-0/slaves/sda1": "sda/sda1"}
    for name, content in (THIN_DISK | changes | links).items():
        (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        path.symlink_to(tmp_path / content) if name in links else path.write_bytes(content)
    monkeypatch.setattr(blockdev, "SYS", tmp_path)
    monkeypatch.setattr(DmDevice, "only_target", lambda _: table.split())
    assert luns.find_thin_lun(253, 0) == expected
