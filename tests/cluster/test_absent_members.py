"""Bitmap-based recovery of a returning member, after the disk that held the bitmaps was replaced.

In each test, one node writes and then has the array stopped while the new disk is attached.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.support.images import assert_identical, data_area
from tests.cluster.support.split_admin import SPLIT, SplitAdmin
from tests.cluster.support.traced import TracedCluster, sync_writes, trace_positions
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster
MIB = 1 << 20
DATA = b"\x07" * 4096


@pytest.fixture
def cluster(tmp_path):
    with TracedCluster(tmp_path) as made:
        yield made


async def write_and_stay_stopped(cluster, admin):
    """Make one node write and stay in an abandoned --stop. Return writer, stopped, third node."""
    writer = cluster.writer()
    stopped, third = (daemon for daemon in cluster.live_daemons if daemon is not writer)
    async with await NbdClient.connect(stopped.nbd_socket("r")) as client:
        await client.write(MIB, DATA)
    (stopped.faults / "miss-abandon").touch()
    (third.faults / "refuse-stop").touch()
    cluster.until(lambda: "injected" in admin.run(writer.name, "--stop r", 1), "a refused stop")
    (third.faults / "refuse-stop").unlink()
    serving = {writer.name, third.name}
    cluster.until(lambda: cluster.serving("r") == serving, "one node stays stopped")
    return writer, stopped, third


def restart_array(cluster, admin):
    """Stop and assemble the array, which drops any bitmap bits that exist only in memory."""
    cluster.until_running("r", "abc")
    cluster.stop_array("r")
    admin.run("a", "--assemble r")
    cluster.until_running("r", "abc")
    cluster.until_in_sync("r")


def assert_returns_by_bitmap(cluster, admin, line, absent, source):
    before = trace_positions(cluster.live_daemons)
    admin.run("a", line)
    cluster.until_in_sync("r")
    assert data_area(absent)[MIB : MIB + len(DATA)] == DATA
    assert_identical([absent, source])
    assert (
        sync_writes(cluster.live_daemons, "recover", before).covered_sectors(absent.name)
        == MIB // 512
    )


def split_with_spare(cluster, capsys):
    admin = SplitAdmin(cluster, capsys, legs=2, voters=3)
    spare = cluster.image("spare", 24)
    admin.run("a", f"r --add {spare}")
    admin.run("a", f"{SPLIT} --force {admin.images[1]}")
    return admin, *admin.images, spare


@pytest.mark.soak
async def test_rejoin_after_a_node_was_stopped_throughout_a_replacement(cluster, capsys):
    admin, old, absent, spare = split_with_spare(cluster, capsys)
    writer, stopped, _ = await write_and_stay_stopped(cluster, admin)
    admin.run(writer.name, f"r --replace {old} --with {spare}")
    cluster.until_in_sync("r")
    assert stopped.name not in cluster.serving("r")
    (stopped.faults / "miss-abandon").unlink()
    cluster.until_running("r", "abc")
    assert_returns_by_bitmap(cluster, admin, "--rejoin snap", absent, spare)


async def test_rejoin_after_a_node_started_again_during_a_replacement(cluster, capsys):
    """A new writer's first commit restarts the stopped node, with the replacement attached."""
    admin, old, absent, spare = split_with_spare(cluster, capsys)
    writer, stopped, third = await write_and_stay_stopped(cluster, admin)
    (stopped.faults / "cut").touch()
    admin.run(writer.name, f"--transfer {third.name}")

    def replacing():
        return "recovering" in [member.state for member in cluster.detail("r", third).members]

    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(admin.run, third.name, f"r --replace {old} --with {spare}")
        try:
            cluster.until(replacing, "the replacement is committed")
        finally:
            (stopped.faults / "cut").unlink()
        done.result()
    cluster.until_in_sync("r")
    restart_array(cluster, admin)
    assert_returns_by_bitmap(cluster, admin, "--rejoin snap", absent, spare)


async def test_re_add_after_a_spare_became_the_only_member(cluster, capsys):
    admin = SplitAdmin(cluster, capsys, legs=3, voters=3)
    (old, other, absent), spare = admin.images, cluster.image("spare", 24)
    admin.run("a", f"r --fail {other} {absent} --remove {absent}")
    writer, *_ = await write_and_stay_stopped(cluster, admin)
    admin.run(writer.name, f"r --add {spare}")
    cluster.until_in_sync("r")
    admin.run(writer.name, f"r --fail {old}")
    restart_array(cluster, admin)
    assert_returns_by_bitmap(cluster, admin, f"r --re-add {absent}", absent, spare)
