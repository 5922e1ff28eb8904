"""--stop --local, --assemble --local and --bitmap=none, through mdcadm and real daemons."""

import pytest

from mdcluster.metadata.scan import read_member
from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.arrays import noisy_images, serving
from tests.cluster.support.commands import assert_succeeded, mdcadm
from tests.cluster.support.images import assert_has_writes, assert_identical, superblock
from tests.cluster.support.traced import FULL_SPEED, VERY_SLOW, TracedCluster
from tests.cluster.support.workload import Workload
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster


def test_the_copying_node_stops_and_starts_alone(tmp_path):
    with TracedCluster(tmp_path, settings=VERY_SLOW) as cluster:
        cluster.start_all()
        images = noisy_images(cluster, 41)
        size_sectors = cluster.create("r", images).size_sectors
        writer = cluster.until_synced_to("r", 1)
        others = "abc".replace(writer.name, "")
        blocks = scattered_blocks(100, size_sectors * 512 // BLOCK_BYTES, 2, 1)
        with Workload(cluster.sockets("r", others), blocks, 1) as load:
            assert_succeeded(mdcadm(cluster, writer.name, "--stop", "--local", "r"))
            assert serving(cluster) == others
            assert cluster.detail("r").sync is not None
            writer.stop()
            writer.start()
            cluster.set_sync_speed(16384)
            cluster.until_in_sync("r")
            load.await_progress(others)
            cluster.writer()
            assert mdcadm(cluster, writer.name, "--detail", "--test", "r").returncode == 4
            assert serving(cluster) == others
            assert_succeeded(mdcadm(cluster, writer.name, "--assemble", "--scan", "--local"))
            assert serving(cluster) == "abc"
        cluster.stop_array("r")
        assert_identical(images)
        assert_has_writes(images[1], blocks)


async def test_policy_node_and_a_refused_stop(tmp_path):
    with TracedCluster(tmp_path, settings=f'{FULL_SPEED}\n[policy]\nstop = "node"\n') as cluster:
        cluster.start_all()
        cluster.create("r", noisy_images(cluster))
        cluster.until_in_sync("r")
        sockets = cluster.sockets("r")
        created_ns = sockets["a"].stat().st_ctime_ns
        async with await NbdClient.connect(sockets["b"], "r"):
            assert mdcadm(cluster, "a", "--stop", "--all-nodes", "r").returncode == 1
            assert sockets["a"].stat().st_ctime_ns == created_ns, "it was stopped meanwhile"
            assert mdcadm(cluster, "b", "--stop", "r").returncode == 1
            assert_succeeded(mdcadm(cluster, "a", "--stop", "r"))
            assert serving(cluster) == "bc"
        assert_succeeded(mdcadm(cluster, "c", "--stop", "--all-nodes", "r"))
        assert mdcadm(cluster, "c", "--detail", "--test", "r").returncode == 4
        assert_succeeded(mdcadm(cluster, "c", "--assemble", "r"))
        assert serving(cluster) == "c"
        for words in (("--readonly", "r"), ("--stop", "--all-nodes", "r"), ("r", "--fail", "x")):
            assert mdcadm(cluster, "c", "--local", *words).returncode == 2
        assert_succeeded(mdcadm(cluster, "a", "--assemble", "--all-nodes", "r"))
        cluster.until_running("r", "abc")


def test_a_crash_without_a_bitmap_resyncs_everything(tmp_path):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = noisy_images(cluster)
        assert_succeeded(
            mdcadm(cluster, "a", "-CR", "r", "-l1", "-n2", "--bitmap=none", *map(str, images))
        )
        cluster.until_running("r", "abc")
        size_sectors = cluster.until_in_sync("r").size_sectors
        assert "Consistency Policy : resync" in mdcadm(cluster, "b", "--detail", "r").stdout
        assert mdcadm(cluster, "b", "--grow", "r", "--bitmap=none").returncode == 1
        blocks = scattered_blocks(100, size_sectors * 512 // BLOCK_BYTES - 1, 3, 1)
        with Workload(cluster.sockets("r"), blocks, 1) as load:
            for kind in ("internal", "none"):
                assert_succeeded(mdcadm(cluster, "b", "--grow", "r", f"--bitmap={kind}"))
                assert (cluster.detail("r").bitmap is None) == (kind == "none")
                load.await_progress("abc")
            with images[1].open("r+b") as file:  # Corrupt a sector that no client writes.
                file.seek((superblock(images[1]).data_offset_sectors + size_sectors - 1) * 512)
                file.write(b"torn")
            cluster["c"].kill()
            cluster.until_running("r", "ab")
            cluster.until_in_sync("r")
        cluster.stop_array("r")
        assert_identical(images)
        assert_has_writes(images[1], blocks)


@pytest.mark.soak
def test_the_bitmap_chunk_changes_under_load(tmp_path):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        images = noisy_images(cluster)
        assert_succeeded(mdcadm(cluster, "a", "-CR", "r", "-l1", "-n2", *map(str, images)))
        cluster.until_running("r", "abc")
        blocks = scattered_blocks(
            100, cluster.until_in_sync("r").size_sectors * 512 // BLOCK_BYTES, 3, 1
        )
        refused = mdcadm(cluster, "b", "--grow", "r", "--bitmap-chunk=4G")
        assert (refused.returncode, "at most 2G" in refused.stderr) == (1, True)
        grow = (cluster, "b", "--grow", "r", "--bitmap-chunk=2M")
        assert "bitmap chunk: 64K -> 2048K" in mdcadm(*grow, "--dry-run", "-v").stdout
        assert cluster.detail("r").bitmap.chunk_sectors == 128
        with Workload(cluster.sockets("r"), blocks, 1) as load:
            load.await_progress("abc")
            assert_succeeded(mdcadm(*grow))
            load.await_progress("abc")
            cluster["c"].kill()
            cluster.until_running("r", "ab")
            cluster.until_in_sync("r")
        assert cluster.detail("r").bitmap.chunk_sectors == 4096
        cluster.stop_array("r")
        assert read_member(str(images[1])).header.bitmap_chunk_sectors == 4096
        assert_identical(images)
        assert_has_writes(images[1], blocks)
