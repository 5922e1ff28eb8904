"""Health reports and exit codes under fixed sequences of the faults from `tests/walk/copies/`."""

import random
import time

import pytest

from mdcluster.control.checkup import Checkup
from mdcluster.control.verbs import CheckupArgs, MemberStep, Verb
from mdcluster.core.model.cures import DEVICE, mdcadm
from mdcluster.core.model.reasons import Code
from tests.walk.admin import DONE
from tests.walk.copies.cures import Administrator
from tests.walk.copies.disks import DATA_OFFSET_BYTES, IMAGE_BYTES, SIZE_BYTES
from tests.walk.copies.health import check_health, exit_codes
from tests.walk.settle import has_leases

pytestmark = pytest.mark.cluster


def until_all_exit_with(rig, codes):
    rig.until(
        f"exit codes {codes}", lambda: {exit_codes(rig, n) for n in rig.nodes.awake} == {codes}
    )


def test_a_last_copy_is_unplugged_and_returns_under_another_name(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.fault("unplugged", d0.unplug)
    until_all_exit_with(rig, (2, 2))
    assert rig.detail().state != "clean"
    assert "images/d0" in rig.admin.status("a").problems[0].reason
    mirror.fault("back", lambda: d0.plug_in("other"))
    assert "is gone" in rig.run("a", Verb.READD, device=str(d1.path)).text  # no source to copy
    assert Administrator(rig, mirror.new_disk).restore_health()
    assert d0 in mirror.intact()


@pytest.mark.soak
@pytest.mark.parametrize("mirror", [True], indirect=True, ids=["exclusive"])
def test_a_returned_last_copy_is_cured_before_its_failed_superblock_write(mirror):
    rig, (d0, d1, *_) = mirror.rig, mirror.rig.disks
    (owner,) = rig.detail().running
    assert rig.writer() == owner or rig.succeeds(owner, Verb.TRANSFER, node=owner)
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.fault("unplugged", d0.unplug)
    mirror.must_succeed(Verb.PAUSE)
    mirror.fault("back", lambda: d0.plug_in("other"))
    bystander = next(node for node in rig.nodes.awake if node != owner)

    def causes():
        return [wait.cause for wait in rig.admin.status(bystander).problems if wait.cures]

    rig.until("both are reported", lambda: {"path", "superblocks"} <= set(causes()))
    assert causes()[0] == "path"
    mirror.must_succeed(Verb.RESUME)
    assert Administrator(rig, mirror.new_disk).restore_health()


@pytest.mark.soak
@pytest.mark.parametrize("verb", [Verb.STOP, Verb.PAUSE])
def test_an_idle_array_is_healthy_only_while_its_members_are_read(mirror, verb):
    rig = mirror.rig
    mirror.must_succeed(verb)
    rig.lose_path(rig.writer(), rig.disks[0])
    check_health(rig, random.Random(1))
    assert rig.report.counts["faults reported"] == 1
    rig.restore_paths()
    assert Administrator(rig, mirror.new_disk).restore_health()


@pytest.mark.soak
def test_a_slow_path_is_told_from_a_slow_disk(mirror):
    rig = mirror.rig

    def says(words):
        found = [w.reason for w in rig.admin.status("c").waiting if w.cause == "slow"]
        return any("images/d1" in reason and words in reason for reason in found)

    time.sleep(5)  # Let each node sample the usual latency, once a second. No report shows this.
    (rig.nodes["a"].base / "slow-d1").touch()
    rig.until("the path is named", lambda: says("not on b, c, so the path is slow"))
    for node in "bc":
        (rig.nodes[node].base / "slow-d1").touch()
    rig.until("the disk is named", lambda: says("the disk or its storage box is slow"))
    until_all_exit_with(rig, (0, 0))
    assert len(mirror.intact()) == 2


def test_a_silent_node_stops_a_shutdown_until_every_node_shows_it_as_fenced(mirror):
    rig = mirror.rig
    hung = next(node for node in "abc" if node != rig.writer())
    others = "abc".replace(hung, "")

    def shown():
        nodes = (x for node in others for x in rig.admin.status(node).nodes if x.name == hung)
        return {(one.alive, one.fenced) for one in nodes}

    rig.nodes.freeze(hung)
    rig.until("it is disconnected", lambda: shown() == {(False, False)})
    refused = rig.run(others[0], Verb.SHUTDOWN)
    assert refused.code == Code.PREPARE_FAILED and f"{hung} may have arrays open" in refused.text
    rig.nodes.kill(hung)
    rig.until("it is fenced", lambda: shown() == {(False, True)})
    done = rig.run(others[0], Verb.SHUTDOWN)
    assert done.outcome == DONE and f"{hung} runs no array, and cannot be reached" in done.text
    for node in others:
        rig.nodes.await_exit(node)
    for node in "abc":
        rig.nodes.start(node)
    rig.until("all have leases", lambda: has_leases(rig))


@pytest.mark.soak
def test_a_refused_grow_names_the_small_spare_and_a_cure(mirror):
    rig, (d0, d1, d2, *_) = mirror.rig, mirror.rig.disks
    mirror.must_succeed(Verb.ADD, d2)
    for disk in (d0, d1):
        disk.write((IMAGE_BYTES, bytes(SIZE_BYTES)))
    refused = rig.run("a", Verb.GROW, size_max=True)
    assert refused.code == Code.CONFLICT and f"mdcadm r --remove {d2.path} " in f"{refused.text} "
    mirror.must_succeed(Verb.REMOVE, d2)
    mirror.must_succeed(Verb.GROW, size_max=True)
    assert rig.size_bytes("b") == 2 * SIZE_BYTES


@pytest.mark.soak
def test_a_single_member_gets_its_mirror_by_the_printed_cure(mirror):
    rig, d1 = mirror.rig, mirror.rig.disks[1]
    mirror.must_succeed(Verb.FAIL, d1)
    mirror.must_succeed(Verb.REMOVE, d1)
    mirror.must_succeed(Verb.GROW, raid_disks=1, force=True)
    until_all_exit_with(rig, (1, 1))
    assert Administrator(rig, mirror.new_disk).restore_health()
    assert len(mirror.intact()) == 2


def test_every_verb_has_done_its_work_when_it_returns(mirror):
    """`Rig.run` checks the result on every node after each command."""
    rig, (d0, d1, d2, d3, _) = mirror.rig, mirror.rig.disks
    for verb in (Verb.READONLY, Verb.READWRITE, Verb.PAUSE, Verb.RESUME):
        mirror.must_succeed(verb)
    for args in ({"bitmap": "none"}, {"bitmap": "internal"}, {"bitmap_chunk_sectors": 256}):
        mirror.must_succeed(Verb.GROW, **args)
    mirror.must_succeed(Verb.GROW, raid_disks=3, devices=(str(d2.path),))
    mirror.settle()
    mirror.must_succeed(Verb.SPLIT, name="snap")
    mirror.must_succeed(Verb.REJOIN, array="snap")
    mirror.settle()
    mirror.must_succeed(Verb.ATTACH, d3)
    mirror.must_succeed(Verb.REPLACE, d0)
    mirror.settle()
    steps = (Verb.REMOVE, d0), (Verb.FAIL, d1)
    mirror.must_succeed(
        Verb.MANAGE, steps=tuple(MemberStep(verb, str(x.path)) for verb, x in steps)
    )
    mirror.must_succeed(Verb.READD, d1)
    mirror.must_succeed(Verb.ERASE, d0)
    mirror.settle()
    mirror.must_succeed(Verb.RELEASE)
    mirror.must_succeed(Verb.ADOPT, devices=tuple(str(disk.path) for disk in (d1, d2, d3)))
    for verb in (Verb.STOP, Verb.EXCLUSIVE, Verb.ACTIVATE, Verb.DEACTIVATE, Verb.SHARED):
        assert rig.succeeds("b", verb)
    mirror.must_succeed(Verb.ASSEMBLE)


@pytest.mark.soak
def test_the_doctor_warns_of_mismatches_and_a_dead_spare(mirror):
    rig, (_, d1, d2, *_) = mirror.rig, mirror.rig.disks

    def findings():
        checkup = rig.admin.query("a", Verb.CHECKUP, CheckupArgs("a"), Checkup)
        return "\n".join(one.text for one in getattr(checkup, "findings", ()))

    mirror.must_succeed(Verb.ADD, d2)
    mirror.must_succeed(Verb.FAIL, d2)
    d1.write((DATA_OFFSET_BYTES, b"differs"))  # The walk's data model tracks no block there.
    mirror.must_succeed(Verb.ACTION, action="check")
    warnings = "its copies differ", "member 2 is faulty, so it is no spare"
    rig.until("both are named", lambda: all(words in findings() for words in warnings))
    administrator = Administrator(rig, mirror.new_disk)
    administrator.follow(mdcadm("--action=repair", "r"))
    mirror.settle()
    administrator.follow(mdcadm("r", "--remove", "2", "--add", DEVICE))
    rig.until("both have ended", lambda: not any(words in findings() for words in warnings))
