"""Hosts on old LUNs, and the best surviving copy, as fixed steps of the copy walk."""

import shutil

import pytest

from mdcluster.control.verbs import Verb
from tests.timings import TIMEOUT_S
from tests.walk.copies.rules import survivors, views

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    "mirror", [False, pytest.param(True, marks=pytest.mark.soak)], indirect=True
)
def test_no_host_runs_on_clones_and_no_disk_returns_without_a_source(mirror):
    assert views.old_luns(mirror)
    assert survivors.return_without_source(mirror)


@pytest.mark.parametrize("mirror", [True], indirect=True)
def test_an_array_does_not_move_to_a_writer_that_has_only_clones(mirror):
    rig, writer = mirror.rig, mirror.rig.writer()
    owner = next(node for node in rig.nodes.awake if node != writer)
    assert mirror.stop() and rig.succeeds(owner, Verb.ACTIVATE)
    clones = {}
    for disk in rig.disks[:2]:
        mark = rig.nodes.lost_path_mark(writer, disk.path)
        clone = shutil.copyfile(disk.path, mark.with_name("cloning")).rename(f"{mark}=")
        clones[clone] = clone.read_bytes()
    assert rig.write(owner, [0]) and rig.succeeds(owner, Verb.DEACTIVATE)
    assert not rig.succeeds(writer, Verb.ACTIVATE)
    for clone, before in clones.items():
        assert clone.read_bytes() == before
        clone.unlink()
    assert rig.succeeds(writer, Verb.ACTIVATE)


@pytest.mark.soak
def test_a_snapshot_does_not_rejoin_without_a_source(mirror):
    d0, d1, *_ = mirror.rig.disks
    mirror.must_succeed(Verb.SPLIT, d1, name="s", force=True)
    d0.unplug()
    ran = mirror.rig.nodes.run_tool("a", ["mdcadm", "--rejoin", "s"], TIMEOUT_S)
    assert ran.returncode and "best surviving copy" in ran.stderr
    mirror.must_succeed(Verb.STOP)


@pytest.mark.soak
def test_erasing_the_best_copy_needs_the_name_of_its_array(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.must_succeed(Verb.STOP)
    d0.unplug()
    assert "best surviving copy" in rig.run("a", Verb.ERASE, device=str(d1.path), force=True).text
    assert d1.superblock
    assert rig.succeeds("a", Verb.ERASE, device=str(d1.path), accept_risk=(rig.name,))
    assert not d1.superblock


@pytest.mark.soak
def test_adopting_a_half_re_added_member_warns(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.must_succeed(Verb.STOP)
    mirror.must_succeed(Verb.READD, d1)
    d0.unplug()
    mirror.must_succeed(Verb.FORGET)
    ran = rig.nodes.run_tool("a", ["mdcadm", "--adopt", "--force", str(d1.path)], TIMEOUT_S)
    assert ran.returncode == 0 and "check the file system" in ran.stderr
    d0.plug_in(d0.name)
    ran = rig.nodes.run_tool("a", ["mdcadm", "r", "--add", "--force", str(d0.path)], TIMEOUT_S)
    assert ran.returncode == 1 and "source of an unfinished recovery" in ran.stderr


@pytest.mark.soak
def test_a_last_copy_that_is_rolled_back_stops_the_array(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    old = d0.path.read_bytes()
    mirror.must_succeed(Verb.FAIL, d1)
    d0.write((0, old))
    d0.damaged = True
    rig.until("every node stops", lambda: not rig.detail().running)
    assert mirror.heal() and rig.report.counts["rescues"] == 1
