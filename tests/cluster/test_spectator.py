"""The bound on how stale a spectator's reads can be, with real daemons."""

import asyncio

import pytest

from mdcluster.core.timing import Timing
from tests.cluster.support.commands import assert_succeeded, mdcadm
from tests.cluster.support.traced import TracedCluster
from tests.nbd_client import NbdClient, NbdRequestError

pytestmark = pytest.mark.cluster

BOUND_S = 4 * Timing().election_max_ms / 1000
OLD, NEW = b"1" * 4096, b"2" * 4096


async def write(cluster, data):
    async with await NbdClient.connect(cluster.traced("a").nbd_socket("r")) as client:
        await client.write(0, data)


async def test_reads_stop_while_cut_off_and_resume(tmp_path):
    with TracedCluster(tmp_path) as cluster:
        lines = cluster.clusterips.read_text()
        cluster.clusterips.write_text(lines.replace(" c\n", " c spectator\n"))
        cluster.start_all()
        images = [str(cluster.image(f"m{leg}", 24)) for leg in range(3)]
        assert_succeeded(mdcadm(cluster, "a", "-CR", "r", "-l1", "-n3", "--assume-clean", *images))
        cluster.until(lambda: cluster.serving("r") == set("abc"), "the spectator serves it")
        await write(cluster, OLD)
        assert_succeeded(mdcadm(cluster, "a", "--split", "r", "--name=snap", images[2]))
        assert_succeeded(mdcadm(cluster, "c", "--assemble", "snap"))
        spectator, voters = cluster.traced("c"), [cluster["a"], cluster["b"]]

        def blocked():
            return any(wait.cause == "lease" for wait in spectator.status().waiting)

        async with (
            await NbdClient.connect(spectator.nbd_socket("r")) as live,
            await NbdClient.connect(spectator.nbd_socket("snap")) as snapshot,
        ):
            assert await live.read(0, 4096) == OLD
            spectator.freeze()
            assert_succeeded(mdcadm(cluster, "a", "r", "--fail", images[0]))
            await write(cluster, NEW)
            await asyncio.sleep(BOUND_S)
            for voter in voters:
                voter.freeze()
            spectator.thaw()
            for _ in range(4):  # Reads rotate among the members, and must fail on each.
                with pytest.raises(NbdRequestError):
                    await live.read(0, 4096)
            assert await snapshot.read(0, 4096) == OLD
            assert "reads fail on spectator c" in mdcadm(cluster, "c", "--why", "r").stdout
            health = mdcadm(cluster, "c", "--cluster", "--test")
            assert health.returncode == 2 and "r: reads fail" in health.stderr
            assert mdcadm(cluster, "c", "--wait-ready", "--timeout=0", "r").returncode == 1
            for voter in voters:
                voter.thaw()
            cluster.until(lambda: not blocked(), "the spectator has caught up")
            assert [await live.read(0, 4096) for _ in range(4)] == [NEW] * 4
