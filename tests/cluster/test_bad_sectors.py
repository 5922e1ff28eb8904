"""Bad sectors, a full thin pool and enlarged disks, with real daemons."""

import os

import pytest

from tests.cluster.support.commands import run
from tests.cluster.support.disk_faults import make_unreadable, medium_fault_file
from tests.cluster.support.images import data_area, superblock
from tests.cluster.support.pattern_io import pattern_io

pytestmark = pytest.mark.cluster

MIB = 1 << 20


def assert_only_the_first_page_fails(cluster, mib):
    for daemon in cluster.live_daemons:
        assert not pattern_io(cluster, f"read {mib}M 4k", daemon.name)
        assert pattern_io(cluster, f"read -P 7 {mib * 1024 + 4}k 1020k", daemon.name)


def test_a_recovery_passes_a_bad_sector_of_the_last_copy(admin):
    cluster, legs = admin.cluster, admin.legs
    admin.create()
    admin("b", "r", "--fail", legs[1], "--remove", legs[1])
    make_unreadable(admin, 0, 2)
    writer = cluster.traced(cluster.writer().name)
    other = next(daemon.name for daemon in cluster.live_daemons if daemon is not writer)
    (writer.faults / "slow-copy").write_text("100")
    admin(other, "r", "--add", legs[2])
    cluster.until(lambda: bool(cluster.detail("r").unreadable), "the range is listed")
    writer.kill()
    cluster.writer()
    cluster.until_in_sync("r")
    writer.start()
    cluster.until_running("r", "abc")
    assert "4096-4103" in admin(other, "--why")
    assert "Unreadable : sectors 4096-4103" in admin(other, "--detail", "r")
    admin.until_all_show("degraded")

    admin(other, "r", "--fail", legs[0], "--remove", legs[0])
    assert_only_the_first_page_fails(cluster, 2)
    admin(other, "--zero-superblock", legs[1])
    admin(other, "r", "--add", legs[1])
    cluster.until_in_sync("r")
    assert_only_the_first_page_fails(cluster, 2)
    assert "unreadable sectors" in admin(other, "--release", "r", code=1)

    cluster.stop_array("r")
    copied = run("mdcinspect", "extract", f"--output={cluster.base / 'image'}", *legs[1:])
    assert copied.returncode == 1 and "sectors 4096-4103" in copied.stderr
    hidden = {leg: leg.rename(cluster.base / leg.name) for leg in legs}
    admin(other, "--forget", "r")
    for leg, place in hidden.items():
        place.rename(leg)
    admin(other, "--adopt", "--force", legs[1], legs[2])
    cluster.until_running("r", "abc")
    assert_only_the_first_page_fails(cluster, 2)

    assert pattern_io(cluster, "write -P 7 2M 4k", "b")
    admin.verify(*"abc")
    admin.until_all_show("healthy")


def test_bad_sectors_on_each_half_cost_no_member(admin):
    cluster, legs = admin.cluster, admin.legs
    admin.create()
    marks = make_unreadable(admin, 0, 1), make_unreadable(admin, 1, 3)
    cluster.until(
        lambda: admin.verify(*"abc") or not any(path.exists() for path in marks),
        "both are repaired",
    )
    for words in (("--action=repair", "r"), ("r", "--add", legs[2], "--replace", legs[0])):
        marks = make_unreadable(admin, 0, 1), make_unreadable(admin, 1, 3)
        admin("b", *words)
        cluster.until_in_sync("r")
        assert not marks[0].exists()
    admin("b", "r", "--remove", legs[0])
    assert data_area(legs[2])[: 4 * MIB] == b"\7" * 4 * MIB
    admin.verify(*"abc")
    admin.until_all_show("healthy")


def test_a_full_pool_fails_only_the_writes_that_need_space(admin):
    admin.create()
    for leg in admin.legs[:2]:
        medium_fault_file(admin, f"full-{leg.name}").write_text(
            str(superblock(leg).data_offset_sectors + 8192)
        )
    for node in "bca":
        assert not pattern_io(admin.cluster, "write 5M 4k", node)
        # Wait for this failure to be applied, or a node that drops the other member would leave.
        admin.cluster.until(lambda: all("faulty" in admin(n, "-D", "r") for n in "abc"), "applied")
    admin.until_all_show("degraded")
    assert all("No space left on device" in admin(node, "--why") for node in "abc")
    assert all(pattern_io(admin.cluster, "write -P 7 0 64k", node) for node in "abc")
    admin.verify(*"abc")


def test_enlarged_disks_are_used_beyond_the_reach_of_the_bitmap(admin):
    cluster = admin.cluster
    admin.create("--bitmap-chunk=4K")
    assert "unchanged" in admin("b", "--grow", "r", "--size=max")
    for leg in admin.legs[:2]:
        os.truncate(leg, 160 * MIB)
    admin("b", "--grow", "r", "--bitmap=none")  # as if a daemon had died midway through --grow
    assert "--bitmap-chunk" in admin("b", "--grow", "r", "--size=max", code=1)
    admin("b", "--grow", "r", "--bitmap-chunk=4K")
    admin("b", "--grow", "r", "--size=max")
    detail = cluster.until_in_sync("r")
    assert detail.size_sectors > 150 * 2048 and detail.bitmap.chunk_sectors == 16
    cluster.until(lambda: pattern_io(cluster, "write -P 9 150M 4k", "c"), "the new size is shown")
    assert pattern_io(cluster, "read -P 9 150M 4k", "a")
    cluster.stop_array("r")
    admin("a", "--assemble", "r")
    admin.verify(*"abc")


def test_a_re_add_saves_what_it_overwrites(admin):
    """The member missed a write to the bad sector's bitmap chunk, so its copy may be outdated."""
    cluster, legs = admin.cluster, admin.legs
    admin.create()
    admin("b", "r", "--fail", legs[1])
    assert pattern_io(cluster, "write -P 7 0 4M")
    make_unreadable(admin, 0, 2)
    admin("b", "r", "--re-add", legs[1])
    cluster.until_in_sync("r")
    assert_only_the_first_page_fails(cluster, 2)
    (saved,) = (cluster.writer().state_dir / "overwritten").iterdir()
    assert saved.name.startswith("r.4096.") and saved.read_bytes() == b"\7" * 4096
    assert pattern_io(cluster, f"write -s {saved} 2M 4k", "c")
    admin.verify(*"abc")
    admin.until_all_show("healthy")
