"""Regression tests for lost or invented data, as fixed sequences of `tests/walk/copies/` steps."""

import shutil

import pytest

from mdcluster.control.arrays import Health, MemberStateName
from mdcluster.control.verbs import Verb
from mdcluster.core.model.reasons import Code
from mdcluster.core.rules.sync.bad_sectors import UNREADABLE_RANGES_MAX
from tests.walk.admin import DONE
from tests.walk.copies import checks
from tests.walk.copies.disks import BLOCKS, FOREIGN_WRITES, SIZE_BYTES

pytestmark = pytest.mark.cluster
LAST = BLOCKS - 1


exclusive = pytest.mark.parametrize("mirror", [True], indirect=True, ids=["exclusive"])
FOREIGN_WRITE_CASES = [
    pytest.param(x, marks=pytest.mark.soak if x != "formatted" else ()) for x in FOREIGN_WRITES
]


def test_a_member_that_is_overwritten_inside_a_window_is_not_copied(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    (rig.nodes[rig.writer()].base / "zero-d0").touch()
    mirror.must_succeed(Verb.ACTION, action="repair")
    d0.damaged = True
    rig.until("it is failed", lambda: mirror.members(MemberStateName.IN_SYNC) == [d1])
    mirror.settle()


@pytest.mark.parametrize("how", FOREIGN_WRITE_CASES)
def test_an_overwritten_member_is_failed_and_never_copied(mirror, how):
    d0, d1, *_ = mirror.rig.disks
    mirror.overwrite(d0, how)
    mirror.succeeds(Verb.ACTION, action="repair")
    mirror.rig.until("it is failed", lambda: mirror.members(MemberStateName.IN_SYNC) == [d1])
    assert not mirror.succeeds(Verb.READD, device=str(d0.path))
    assert mirror.rig.detail().health is Health.DEGRADED


def test_no_node_reads_a_member_that_the_writer_shows_as_failed(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    # The writer updates the superblocks between the commit and the nodes' apply.
    (slow := rig.nodes[rig.writer()].base / "slow-d1").touch()
    mirror.overwrite(d0, "zeroed")
    rig.until("it is failed", lambda: mirror.members(MemberStateName.IN_SYNC) == [d1])
    slow.unlink()
    for node in rig.nodes.awake:
        before = rig.report.counts["reads"]
        checks.check_reads(rig, node)
        assert rig.report.counts["reads"] == before + BLOCKS


@pytest.mark.soak
def test_the_writers_detail_names_a_node_that_does_not_apply_a_failure(mirror):
    rig, (d0, *_) = mirror.rig, mirror.rig.disks
    writer = rig.writer()
    rig.nodes.freeze(hung := max(set(rig.nodes.awake) - {writer}))
    command = rig.send(writer, Verb.FAIL, 0, device=str(d0.path))
    rig.until("it is failed", lambda: mirror.members(MemberStateName.FAULTY) == [d0])
    waits = rig.detail().problems
    assert any(hung in wait.by for wait in waits), waits
    rig.nodes.thaw(hung)
    rig.until("the command ends", lambda: not command.is_alive())


def test_an_overwritten_member_is_added_again_only_after_its_removal(mirror):
    d0, d1, *_ = mirror.rig.disks
    device = str(d0.superblock.device_uuid)
    d0.write((0, bytes(SIZE_BYTES)))
    d0.damaged = True
    mirror.rig.until("it is failed", lambda: mirror.members(MemberStateName.IN_SYNC) == [d1])
    assert not mirror.succeeds(Verb.ADD, device=str(d0.path), force=True)
    assert len(mirror.rig.detail().members) == 2
    mirror.must_succeed(Verb.REMOVE, device=device)
    mirror.must_succeed(Verb.ADD, device=str(d0.path))
    d0.damaged = False
    mirror.settle()


def test_an_overwritten_last_copy_is_reported_until_it_is_accepted(mirror):
    d0, d1, *_ = mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    front = FOREIGN_WRITES["partitioned"][0]
    d0.write(front)
    d0.damaged = True
    mirror.verify()
    mirror.must_succeed(Verb.STOP)
    assert d0.superblock is None and not mirror.start(run=True)
    mirror.must_succeed(Verb.ASSEMBLE, force=True, run=True, devices=(str(d0.path),))
    d0.damaged = False


def test_giving_up_a_visible_last_copy_spares_the_older_one(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.must_succeed(Verb.STOP)
    refusal = rig.run("a", Verb.FORGET).text
    assert "still sees member" in refusal and "d0" in refusal and "d1" not in refusal
    assert rig.succeeds("a", Verb.ERASE, device=str(d0.path))
    assert rig.succeeds("a", Verb.ADOPT, devices=(str(d1.path),), force=True)
    assert mirror.members(MemberStateName.IN_SYNC) == [d1]


@pytest.mark.parametrize("how", ["partitioned", "overwritten behind the superblock"])
def test_a_forced_start_recovers_an_overwritten_member(mirror, how):
    d0, d1, *_ = mirror.rig.disks
    mirror.must_succeed(Verb.STOP)
    mirror.overwrite(d0, how)
    alone = mirror.rig.run("a", Verb.ASSEMBLE, force=True, run=True, devices=(str(d0.path),))
    assert alone.code == Code.CONFLICT
    mirror.must_succeed(Verb.ASSEMBLE, force=True, devices=(str(d0.path), str(d1.path)))
    mirror.settle()
    d0.damaged = False
    assert d0.blocks() == d1.blocks() and mirror.members(MemberStateName.IN_SYNC) == [d0, d1]


@pytest.mark.parametrize("verb", [Verb.READD, Verb.ADD])
def test_a_returning_members_only_copy_is_saved(mirror, verb):
    d0, d1, *_ = mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.must_succeed(Verb.REMOVE, d1)
    mirror.make_unreadable(d0, 4)
    mirror.rig.write("a", [5])
    mirror.rig.read("a", [4])
    mirror.rig.until("it is listed", mirror.unreadable_blocks)
    mirror.must_succeed(verb, d1)
    mirror.settle()
    assert [name.split(".")[0] for name in mirror.model.holders()[4]] == ["r"]


def test_zeroing_the_wrong_disk_is_reported_and_can_be_undone(mirror):
    d0, d1, *_ = mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d0)
    mirror.rig.write("a", range(BLOCKS))
    mirror.must_succeed(Verb.STOP)
    assert "array r no longer exists" in mirror.must_succeed(Verb.ERASE, d1)
    assert not mirror.create([d0, d1])
    assert mirror.create([d1, d0])
    mirror.settle()
    assert d0.blocks() == d1.blocks()


def test_restored_state_directories_do_not_overwrite_the_newer_member(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    daemons = [rig.nodes[name] for name in rig.nodes.awake]
    scratch = shutil.ignore_patterns(".journal-trial*")  # A running daemon keeps trying its disk.
    for daemon in daemons:
        shutil.copytree(daemon.state_dir, daemon.base / "backup", ignore=scratch)
    mirror.must_succeed(Verb.FAIL, d0)
    rig.write(mirror.node, [1, 2, 3])
    for daemon in daemons:
        rig.nodes.kill(daemon.name)
        shutil.rmtree(daemon.state_dir)
        (daemon.base / "backup").rename(daemon.state_dir)
    newer = d1.path.read_bytes()
    for daemon in daemons:
        rig.nodes.start(daemon.name)
    rig.until("a fork is reported", lambda: rig.detail().forked == (str(d1.path),))
    assert not rig.detail().serving
    # The restored journals list the killed daemons as running, until those are fenced.
    rig.until("no node runs the array", lambda: not rig.detail().running)
    assert d1.path.read_bytes() == newer


def test_create_with_a_blank_mirror_invents_no_sector(mirror):
    d0, d1, d2, *_ = mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.make_unreadable(d0, 7)
    mirror.must_succeed(Verb.STOP)
    assert mirror.create([d0, d2])
    mirror.settle()
    assert mirror.unreadable_blocks() == [7]


def test_a_lost_sector_outlasts_create_shrink_and_growth(mirror):
    d0, _, d2, d3, _ = mirror.rig.disks
    mirror.lose_block(LAST)
    mirror.must_succeed(Verb.FAIL, d0)
    mirror.must_succeed(Verb.STOP)
    assert mirror.create([d2, d3])
    mirror.settle()
    half, whole = SIZE_BYTES // 1024, SIZE_BYTES // 512
    mirror.rig.until("it shrinks", lambda: mirror.succeeds(Verb.GROW, size_sectors=half))
    mirror.rig.until("nothing is reported", lambda: mirror.rig.detail().health is Health.HEALTHY)
    mirror.rig.until("it grows", lambda: mirror.succeeds(Verb.GROW, size_sectors=whole))
    mirror.rig.until("the read fails", lambda: mirror.rig.read("a", [LAST]) == [(LAST, None)])


def test_a_forced_release_names_the_lost_sectors(mirror):
    d0, _, d2, *_ = mirror.rig.disks
    mirror.lose_block(0)
    assert "unreadable sectors 56-63" in mirror.must_succeed(Verb.RELEASE, force=True)
    assert mirror.rig.succeeds("a", Verb.ADOPT, devices=(str(d0.path), str(d2.path)))
    mirror.rewrite([0], may_be_filler=True)


def test_data_that_looks_like_filler_stays_readable(mirror):
    mirror.rig.write("a", [3], like_filler=True)
    mirror.make_unreadable(mirror.rig.disks[0], 4)
    mirror.must_succeed(Verb.ACTION, action="check")
    mirror.settle()
    assert mirror.unreadable_blocks() == []


@pytest.mark.soak
def test_a_recovery_ends_once_the_listed_sectors_are_overwritten(mirror):
    d0, d1, d2, *_ = mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.make_unreadable(d0, *range(UNREADABLE_RANGES_MAX + 2))
    mirror.must_succeed(Verb.ADD, d2)
    mirror.rig.until(
        "the list is full", lambda: len(mirror.unreadable_blocks()) == UNREADABLE_RANGES_MAX
    )
    mirror.rig.write("a", mirror.unreadable_blocks())
    mirror.settle()
    mirror.rig.until("the rest is listed", lambda: len(mirror.unreadable_blocks()) == 2)


@exclusive
def test_a_failure_reaches_the_survivor_that_the_writer_cannot_reach(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    assert mirror.transfer()
    rig.lose_path(rig.writer(), d1)
    mirror.must_succeed(Verb.FAIL, d0)
    checks.check_superblocks(rig, rig.write(mirror.node, [1, 2]))
    assert d1.superblock.events > d0.superblock.events
    rig.restore_paths()


@pytest.mark.soak
@exclusive
def test_a_spare_recovers_once_the_owner_reaches_the_last_copy_again(mirror):
    rig, (d0, d1, d2, *_) = mirror.rig, mirror.rig.disks
    mirror.must_succeed(Verb.ADD, d2)
    assert mirror.transfer()
    rig.lose_path(mirror.node, d0)
    mirror.must_succeed(Verb.FAIL, d1)
    rig.until("it says why", lambda: any(wait.cause == "path" for wait in rig.admin.waits()))
    rig.restore_paths()
    rig.until("the spare is in sync", lambda: d2 in rig.members(rig.detail(), "in_sync"))
    mirror.settle()


@exclusive
@pytest.mark.parametrize(
    "write", [2, pytest.param(4, marks=pytest.mark.soak), pytest.param(6, marks=pytest.mark.soak)]
)
def test_a_stalled_writer_does_not_wipe_a_new_member_late(mirror, write):
    mirror.stall_in_add(write)
    assert mirror.rig.report.counts["stalls"] == 1
    mirror.settle()


@exclusive
def test_a_release_waits_for_a_stalled_writer(mirror):
    assert mirror.transfer()
    command = mirror.run_with_stalled_writer(
        Verb.RELEASE, mirror.overwrite_released_disks, 1, force=True
    )
    assert command.outcome == DONE and mirror.rig.report.counts["stalls"] == 1
    assert not any(disk.superblock.has_guard_bit for disk in mirror.rig.disks[:2])
