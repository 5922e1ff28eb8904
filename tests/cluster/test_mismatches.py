"""Checks that say where copies differ, and repairs that keep the right one, with real daemons."""

import json
import shutil

import pytest

from tests.cluster.support.commands import run
from tests.cluster.support.images import superblock
from tests.cluster.support.pattern_io import pattern_io

pytestmark = pytest.mark.cluster

MIB = 1 << 20


def damage(leg, at_bytes, data=b"oops"):
    with leg.open("r+b") as file:
        file.seek(superblock(leg).data_offset_sectors * 512 + at_bytes)
        file.write(data)


def scrub(admin, *words):
    admin("b", *words, "r")
    admin("b", "--wait", "r", code=None)
    return listed(admin, "b")


def listed(admin, node):
    return json.loads(admin(node, "--detail", "--json", "r"))["arrays"][0]["mismatches"]


def saved(admin):
    files = (x for name in "abc" for x in admin.cluster[name].base.glob("state/overwritten/*"))
    return {int(file.name.split(".")[1]): file.read_bytes() for file in files}


def create(admin, *options):
    admin.cluster.start_all()
    admin("a", "-CR", "r", "--assume-clean", *options)
    assert pattern_io(admin.cluster, "write -P 7 0 4M")
    # A clean restart clears the bitmaps, so that no crash in the test copies the damage.
    admin("a", "--stop", "r")
    admin("a", "--assemble", "r")
    admin.cluster.until_running("r", "abc")


def test_the_majority_wins_and_the_list_outlasts_the_writer(admin):
    cluster, legs = admin.cluster, admin.legs
    create(admin, "-l1", "-n3", *legs)
    damage(legs[0], MIB + 100)
    assert scrub(admin, "--action=check") == [
        {"start_sectors": 2048, "length_sectors": 1, "groups": [[1, 2], [0]]}
    ]
    (writer := cluster.writer()).kill()
    cluster.writer()
    writer.start()
    cluster.until_running("r", "abc")
    cluster.until_in_sync("r")
    assert "Copies Differ : sectors 2048-2048, members 1=2 vs 0" in admin("c", "--detail", "r")

    folder = cluster.base / "copies"
    dump = run("mdcinspect", "copies", "--sectors=2048-2048", f"--output={folder}", *legs)
    assert dump.returncode == 0 and b"oops".hex(" ") in dump.stdout
    assert [b"oops" in (folder / f"2048.{n}").read_bytes() for n in range(3)] == [
        True,
        False,
        False,
    ]

    assert scrub(admin, "--action=repair") == []
    assert saved(admin) == {2048: (folder / "2048.0").read_bytes()}
    assert scrub(admin, "--action=check") == []
    admin.verify(*"abc")


@pytest.mark.parametrize("level", ["1", pytest.param("10", marks=pytest.mark.soak)])
def test_of_two_copies_the_trusted_one_wins_in_the_listed_ranges(admin, level):
    legs = admin.legs
    create(admin, f"-l{level}", "-n2", *legs[:2])
    assert "no mismatches are listed" in admin("b", "--action=repair", "--listed-only", "r", code=1)
    for at_bytes in (0, 2 * MIB + 511):
        damage(legs[0], at_bytes)
    found = scrub(admin, "--action=check")
    assert [(x["start_sectors"], x["length_sectors"]) for x in found] == [(0, 1), (4096, 2)]
    damage(legs[1], MIB)
    assert "not a member" in admin("b", "--action=repair", f"--trust={legs[2]}", "r", code=1)
    assert scrub(admin, "--action=repair", "--listed-only", f"--trust={legs[1]}") == []
    assert sorted(saved(admin)) == [0, 4096]
    assert [x["start_sectors"] for x in scrub(admin, "--action=check")] == [2048]
    assert scrub(admin, "--action=repair") == []
    admin.verify(*"abc")


def test_reads_and_the_resync_keep_to_the_trusted_member_after_a_crash(admin):
    cluster, legs = admin.cluster, admin.legs
    create(admin, "-l1", "-n2", *legs[:2])
    damage(legs[0], 4 * MIB - 512)
    admin("b", "--sync-speed=16K")
    admin("b", "--action=repair", f"--trust={legs[1]}", "r")
    admin("b", "--pause", "r")
    assert pattern_io(cluster, "write -P 7 4088k 4k")
    cluster["a"].kill()
    cluster.until_running("r", "bc")
    assert b"oops" in legs[0].read_bytes()
    admin.verify(*"bc")
    admin("b", "--sync-speed=max")
    admin("b", "--resume", "r")
    cluster.until(lambda: cluster.detail("r").last_check, "the repair is complete")
    assert not any(b"oops" in leg.read_bytes() for leg in legs)
    assert saved(admin)[8191].startswith(b"oops")


@pytest.mark.parametrize("count", [2, pytest.param(3, marks=pytest.mark.soak)])
def test_a_new_cluster_adopts_the_trust_and_the_votes_of_a_lost_one(admin, count):
    cluster, legs = admin.cluster, admin.legs[:count]
    create(admin, "-l1", f"-n{count}", *legs)
    damage(legs[0], 4 * MIB - 512)
    if count == 2:
        admin("b", "--sync-speed=16K")
        admin("b", "--action=repair", f"--trust={legs[1]}", "r")
    else:
        scrub(admin, "--action=check")
    admin("b", "--stop", "r")
    for daemon in cluster.daemons.values():
        daemon.kill()
        shutil.rmtree(daemon.state_dir)
    assert b"oops" in legs[0].read_bytes()
    cluster.start_all()
    admin("a", "--adopt", "--force", *legs)
    cluster.until_running("r", "abc")
    cluster.until_in_sync("r")
    assert not any(b"oops" in leg.read_bytes() for leg in legs)
    assert saved(admin)[8191].startswith(b"oops")
    assert "stays trusted" not in admin("a", "--why", code=None)
