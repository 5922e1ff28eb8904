"""--why with lost, outdated or full state directories, and with clusterips files that differ."""

import json
import resource
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cluster.support.command_results import create, mdcadm
from tests.cluster.support.harness import Cluster
from tests.cluster.support.traced import TracedCluster

pytestmark = pytest.mark.cluster


def until_told(cluster, daemon, cause):
    """Return the one wait with this cause, once the daemon's --why lists it."""

    def listed():
        waiting = json.loads(mdcadm(daemon, "--why", "--json").out)["waiting"]
        return [wait for wait in waiting if wait["cause"] == cause]

    (told,) = cluster.until(listed, f"{daemon.name} names {cause}")
    return told


def test_a_forgotten_array_is_reported_until_it_is_adopted(
    tmp_path: Path,
) -> None:
    with Cluster(tmp_path) as cluster:
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        cluster.start_all()
        assert create(cluster["a"], "r", *images).code == 0
        for daemon in cluster.daemons.values():
            daemon.kill()
            shutil.rmtree(daemon.state_dir)
        cluster.start_all()

        for daemon in cluster.live_daemons:
            told = until_told(cluster, daemon, "unknown")
            assert told["subject"] == "r"
            assert len(told["by"]) == 2 and "earlier cluster of this name" in told["reason"]
        assert "ends when" in mdcadm(cluster["a"], "--why").out

        said = mdcadm(cluster["a"], "--adopt", "--force", *map(str, images))
        assert said.code == 0, said
        assert "found members of" not in mdcadm(cluster["a"], "--why").out


@pytest.mark.soak
def test_a_cluster_put_back_to_old_state_directories_says_why_it_writes_nothing(
    tmp_path: Path,
) -> None:
    """The members show commits that the nodes have lost. The cure is from TROUBLESHOOTING.md."""
    with Cluster(tmp_path) as cluster:
        images = [cluster.image(f"m{leg}", 13) for leg in range(3)]
        cluster.start_all()
        assert create(cluster["a"], "r", *images[:2]).code == 0
        for daemon in cluster.daemons.values():
            daemon.stop()
            shutil.copytree(daemon.state_dir, daemon.base / "old")
        cluster.start_all()
        cluster.raise_term(by=5)  # The restored nodes must not reach this term by elections.
        for change in ("--add", "--remove") * 2:
            assert mdcadm(cluster["a"], "r", change, str(images[2])).code == 0
        for daemon in cluster.daemons.values():
            daemon.stop()
            shutil.rmtree(daemon.state_dir)
            (daemon.base / "old").rename(daemon.state_dir)
        cluster.start_all()

        writer = cluster.writer()
        writer.until_line(lambda line: "lost commits" in str(line), "it refuses to write")
        told = until_told(cluster, writer, "superblocks")
        assert told["subject"] == "r" and "lost commits" in told["reason"]
        assert "TROUBLESHOOTING.md, Lost quorum" in told["reason"]

        for daemon in cluster.daemons.values():
            daemon.kill()
            shutil.rmtree(daemon.state_dir)
        cluster.start_all()
        said = mdcadm(cluster["a"], "--adopt", "--force", *map(str, images[:2]))
        assert said.code == 0, said


def test_a_node_that_cannot_store_a_change_is_named_by_the_writer(tmp_path: Path) -> None:
    with TracedCluster(tmp_path) as cluster:
        images = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        cluster.start_all()
        writer = cluster.writer()
        full = next(daemon for daemon in cluster.live_daemons if daemon is not writer)
        assert create(writer, "r", *images).code == 0
        room_bytes = (full.state_dir / "journal").stat().st_size + 10
        resource.prlimit(full.pid, resource.RLIMIT_FSIZE, (room_bytes, resource.RLIM_INFINITY))
        with ThreadPoolExecutor(1) as pool:
            asked = pool.submit(mdcadm, writer, "r", "--fail", str(images[1]))
            why = "journal cannot be written: File too large"
            cluster.until(lambda: cluster.why().count(why) == 2, "the node and the change")
            told = cluster.why()
            resource.prlimit(full.pid, resource.RLIMIT_FSIZE, (1 << 40, resource.RLIM_INFINITY))
            assert asked.result().code == 0
        assert f"{full.name}: cannot write the state directory of {full.name}" in told
        assert f"r: {full.name} has not stored the change" in told


def test_a_node_that_the_others_refuse_says_why(tmp_path: Path) -> None:
    """Node c's clusterips file has a different name for node a."""
    with Cluster(tmp_path) as cluster:
        cluster.start_all()
        odd, other = cluster["c"], cluster["a"]
        odd.stop()
        odd.clusterips = tmp_path / "odd"
        odd.clusterips.write_text(cluster.clusterips.read_text().replace(" a\n", " x\n"))
        odd.start()
        odd.until_line(
            lambda line: "at the address that clusterips lists for 'x'" in str(line),
            "it is refused",
        )
        other.until_line(lambda line: "c: refused (by-peer)" in str(line), "so is the other")
        for asked, name in ((odd, "x"), (other, "c")):
            told = until_told(cluster, asked, "refused")
            assert told["subject"] == name and "node 'a'" in told["reason"]
            assert "clusterips is the same on both" in told["ends"]
