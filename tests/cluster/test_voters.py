"""Changes of the voter set, which follows clusterips through commits while arrays run."""

import shutil
import signal
from pathlib import Path

import pytest

from mdcluster.control.verbs import NodeArgs, Verb
from tests.cluster.support.harness import free_ports
from tests.cluster.support.pattern_io import can_write
from tests.cluster.support.traced import TracedCluster

pytestmark = pytest.mark.cluster


def test_a_node_is_added_and_removed_while_an_array_runs(tmp_path: Path) -> None:
    """The removed node stops the array and leaves cleanly, so it needs no fencing."""
    with TracedCluster(tmp_path, nodes=4) as cluster:
        old = [cluster[name] for name in "abc"]
        cluster.write_clusterips("abc")
        for daemon in old:
            daemon.start()
        cluster.writer()
        cluster.create("data", [cluster.image("one", 13), cluster.image("two", 13)])

        cluster.write_clusterips()
        for daemon in old:
            daemon.signal(signal.SIGHUP)
        cluster["d"].start()
        cluster.until_running("data", "abcd")
        cluster.until(lambda: old[0].status().quorum.voters == 4, "four voters")

        cluster.write_clusterips("abc")
        for daemon in old:
            daemon.signal(signal.SIGHUP)
        cluster.until_running("data", "abc")
        cluster.until(lambda: old[0].status().quorum.voters == 3, "three voters")
        cluster.until(lambda: not cluster.writer().status().waiting, "nothing waits")
        assert "node_evicted" not in {line["event"] for daemon in old for line in daemon.log_lines}
        assert cluster["d"].stop() == 0


def test_a_new_host_in_the_place_of_an_old_one_is_admitted(tmp_path: Path) -> None:
    """The new host has no vote until --admit, and the writer's status recommends that command."""
    with TracedCluster(tmp_path) as cluster:
        cluster.start_all()
        cluster.writer()
        new = cluster["c"]
        assert new.stop() == 0
        shutil.rmtree(new.state_dir)
        new.start()
        writer = cluster.writer()

        def told() -> bool:
            found = cluster.writer().status().waiting
            return any("mdcadm --admit c" in w.ends for w in found)

        cluster.until(told, "it is said that c has no vote")
        writer.request(Verb.ADMIT, NodeArgs("p", "c"))
        cluster.until(lambda: not writer.status().waiting, "nothing waits any more")
        assert writer.status().quorum.voters == 3


async def test_roles_change_with_a_restart(tmp_path: Path) -> None:
    """One of two voters becomes a spectator, and then a voter again."""
    with TracedCluster(tmp_path, nodes=2) as cluster:
        cluster.start_all()
        old = cluster.writer()
        cluster.create("r", [cluster.image("one", 13), cluster.image("two", 13)])
        both = cluster.clusterips.read_text()

        cluster.clusterips.write_text(both.replace(f" {old.name}\n", f" {old.name} spectator\n"))
        for daemon in cluster.live_daemons:
            daemon.signal(signal.SIGHUP)
        old.until_line(lambda line: "is now a spectator" in line.get("text", ""), "a restart")
        assert old.stop() == 0
        old.start()
        new = cluster.writer(other_than=old.name)
        cluster.until(lambda: new.status().quorum.voters == 1, "one voter")

        cluster.clusterips.write_text(both)
        new.signal(signal.SIGHUP)
        assert old.stop() == 0
        old.start()
        cluster.until_running("r", "ab")
        assert [await can_write(path) for path in cluster.sockets("r").values()] == [True] * 2


def test_one_of_two_voters_is_removed(tmp_path: Path) -> None:
    """The removed voter need not reload, and could not load a clusterips file that omits it."""
    with TracedCluster(tmp_path, nodes=2) as cluster:
        cluster.start_all()
        cluster["a"].request(Verb.TRANSFER, NodeArgs("move", "a"))
        cluster.until(lambda: cluster.writer() is cluster["a"], "a is the writer")
        cluster.write_clusterips("a")
        cluster["a"].signal(signal.SIGHUP)
        cluster.until(lambda: cluster["a"].status().quorum.voters == 1, "one voter")
        assert cluster["b"].stop() == 0
        assert cluster.writer() is cluster["a"]


@pytest.mark.parametrize("moved", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_nodes_without_names_change_their_addresses(tmp_path, moved):
    with TracedCluster(tmp_path) as cluster:

        def start(ports):
            for daemon, port in zip(cluster.daemons.values(), ports, strict=False):
                daemon.name = f"127.0.0.1:{port}"
            cluster.daemons = {daemon.name: daemon for daemon in cluster.daemons.values()}
            cluster.clusterips.write_text("\n".join(cluster.daemons))
            cluster.start_all()

        start(free_ports(3))
        assert [daemon.stop() for daemon in cluster.live_daemons] == [0, 0, 0]
        start(free_ports(moved))
        for daemon in cluster.live_daemons:
            cluster.until(
                lambda d=daemon: (
                    sorted(n.name for n in d.status().nodes) == sorted(cluster.daemons)
                ),
                "each node is listed once, by its new address",
            )
