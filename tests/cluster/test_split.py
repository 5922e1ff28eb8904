"""--split and --rejoin, through mdcadm and real daemons."""

import pytest

from tests.cluster.support.chain import WriteChain, newest_write
from tests.cluster.support.images import assert_identical
from tests.cluster.support.split_admin import SPLIT, SplitAdmin
from tests.cluster.support.traced import TracedCluster, sync_writes, trace_positions
from tests.nbd_client import NbdClient, NbdRequestError

pytestmark = pytest.mark.cluster


async def test_a_spectator_reads_one_point_in_time(tmp_path, capsys):
    with TracedCluster(tmp_path) as cluster:
        lines = cluster.clusterips.read_text()
        cluster.clusterips.write_text(lines.replace(" c\n", " c spectator\n"))
        admin = SplitAdmin(cluster, capsys, legs=3, voters=2)
        leg, daemons = admin.images[0], cluster.live_daemons
        with WriteChain(cluster.sockets("r", "ab").values()) as chain:
            chain.await_progress()
            assert "suspend writes" in admin.run("a", f"{SPLIT} --dry-run -v")
            assert cluster.detail("r").snapshot is None
            first = chain.acknowledged
            snapshot = admin.json("c", f"{SPLIT} {leg}")["snapshot"]
            last, frozen = chain.acknowledged, leg.read_bytes()
            assert snapshot["ready"] and snapshot["by_bitmap"] and snapshot["pause_ms"] > 0
            chain.await_progress()
            for node in "ca":
                started = admin.json(node, "--assemble /dev/md/snap")
                assert "pending" not in started  # No other node is to start a snapshot.
                assert (
                    first <= await newest_write(cluster.traced(node).nbd_socket("snap")) <= last + 1
                )
        assert admin.json("a", "--detail snap", "detail")["running"] == ["a", "c"]
        assert f"split   {leg}" in admin.run("a", "--detail r")
        async with await NbdClient.connect(cluster.traced("c").nbd_socket("snap")) as client:
            with pytest.raises(NbdRequestError):
                await client.write(0, bytes(4096))
            admin.refused("c", "--stop snap", "in use")
            admin.refused("b", "--rejoin snap --force", "in use on a, c")
        for node in "ac":
            admin.run(node, "--stop snap")
        assert admin.json("b", "--rejoin snap --dry-run")["state"] == "planned"
        assert leg.read_bytes() == frozen

        before = trace_positions(daemons)
        admin.run("c", "--rejoin snap")
        assert cluster.until_in_sync("r").snapshot is None
        copied = sync_writes(daemons, "recover", before)
        assert [copied.covered_sectors(member) for member in copied.sectors_by_member] == [2048]
        assert_identical(admin.images)


def test_wrong_requests_change_nothing(tmp_path, capsys):
    with TracedCluster(tmp_path, nodes=1) as cluster:
        admin = SplitAdmin(cluster, capsys, legs=2, voters=1)
        (kept, leg), spare = admin.images, cluster.image("spare", 24)
        assert "--name=SNAP" in admin.run("a", "--split r", 2)
        admin.refused("a", SPLIT, "no redundancy")
        admin.refused("a", f"{SPLIT} {spare}", "not a member")
        admin.refused("a", "--split r --name=r --force", "name is taken")
        admin.refused("a", "--rejoin r", "no snapshot r")
        admin.run("a", f"{SPLIT} --force")
        frozen = leg.read_bytes()
        admin.refused("a", f"-C snap -l1 -n2 {spare} missing", "taken by a snapshot")
        for line in (f"r --add {spare}", "r --remove faulty", "r --re-add faulty"):
            admin.run("a", line)
        harmful = [
            *(f"r --{verb} {leg}" for verb in ("add", "re-add", "remove")),
            f"--zero-superblock {leg}",
            f"-C other -l1 -n2 {leg} missing",
            "--split r --name=second",
            "--grow r --size=4M --accept-risk=r",
            "--release r",
            "--readwrite snap",
        ]
        for then in ("--stop r", "--assemble r --force"):
            for line in harmful:
                assert "snapshot" in admin.run("a", f"{line} --force", 1 + ("zero" in line)), line
            admin.run("a", f"--zero-superblock --force {kept}", 2)
            admin.run("a", then)
        assert [m.state for m in cluster.detail("r").members] == ["in_sync", "faulty", "spare"]
        assert leg.read_bytes() == frozen

        admin.run("a", "--pause r")
        admin.run("a", "--forget snap")
        admin.refused("a", f"{SPLIT} --force", "degraded")
        admin.run("a", "--resume r")
        cluster.until_in_sync("r")
        assert [m.state for m in cluster.detail("r").members] == ["in_sync", "in_sync", "faulty"]


async def test_the_writer_dies_and_a_reader_is_lost(tmp_path, capsys):
    """The dead writer's bitmap bits are kept for --rejoin, even with only one member in sync."""
    with TracedCluster(tmp_path) as cluster:
        admin = SplitAdmin(cluster, capsys, legs=2, voters=3)
        writer = cluster.writer()
        one, other = "abc".replace(writer.name, "")
        with WriteChain(cluster.sockets("r", (one, other)).values()) as chain:
            chain.await_progress()
            admin.run(writer.name, f"{SPLIT} --force")
            admin.run(writer.name, "--assemble snap")
            newest = await newest_write(writer.nbd_socket("snap"))
            writer.kill()
            cluster.until_running("r", (one, other))
            chain.await_progress()
        assert cluster.until_in_sync("r").snapshot.by_bitmap
        admin.run(one, "--assemble snap")
        assert await newest_write(cluster.traced(one).nbd_socket("snap")) == newest
        admin.refused(other, "--forget snap --force", f"in use on {one};")
        admin.run(one, "--stop snap")
        admin.refused(one, "--rejoin snap", "not connected")
        admin.run(one, "--rejoin snap --force")
        cluster.until_in_sync("r")
        assert_identical(admin.images)
