"""Members on two iSCSI boxes behind dm-multipath: paths fail and return under load."""

import random
from collections.abc import Iterator

import pytest

from mdcluster.control.verbs import Verb
from tests.blocks import scattered_blocks
from tests.vm.cluster import gates
from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.cluster.multipath import PORTALS, MultipathCluster
from tests.vm.cluster.proof import BLOCKS, Proof
from tests.vm.conftest import SEED
from tests.vm.lab import Disk, Lab

LAB = {
    "nodes": 3,
    "disks": (Disk("d1", 24), Disk("d2", 24)),
    "attach": {"node1": (), "node2": ()},
    "udev": True,
}
HEALTHY = {"d1": "in_sync", "d2": "in_sync"}
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab: Lab) -> Iterator[MultipathCluster]:
    made = MultipathCluster(lab)
    yield made
    print(made.logs(60), made.path_logs())


def assert_multipathd_leaves_gates_alone(node):
    """multipathd also applies `disablequeueing` to its own maps when it stops."""
    tables = f"dmsetup table | grep {gates.GATE_PREFIX}"
    before = node.run(tables).out
    node.run("multipathd reconfigure; multipathd disablequeueing maps", timeout_s=TIMEOUT_S)
    assert sorted(node.run("multipathd show maps raw format %n").lines) == ["d1", "d2"]
    node.run("multipathd restorequeueing maps")
    assert node.run(tables).out == before and before.count("queue_if_no_path") == 2


def test_one_path_then_a_whole_box(cluster: MultipathCluster) -> None:
    proof = Proof(cluster.lab, cluster, random.Random(SEED))
    cluster.lab.each(cluster.log_in)
    cluster.until_paths(d1=2, d2=2)
    cluster.start_all()
    path = cluster.lab["node1"].run(
        "mdcadm -C /dev/md/x --run -l1 -n2 /dev/sda missing", check=False
    )
    cluster.create("data", "d1", "d2", options="--assume-clean")
    proof.blocks = scattered_blocks(BLOCKS, cluster.detail().array_sectors // 8, 2, seed=1)

    assert_multipathd_leaves_gates_alone(cluster.lab["node1"])

    with proof.load(pause_ms=100) as load:
        load.progress()
        cluster.unplug(PORTALS["d1"][0], PORTALS["d2"][0])
        cluster.set_pause(Verb.RESUME)  # This commit's superblock writes must survive the failover.
        cluster.until_paths(d1=1, d2=1)
        load.progress()
        cluster.plug(PORTALS["d1"][0], PORTALS["d2"][0])
        cluster.until_paths(d1=2, d2=2)
        load.progress()
        assert [cluster.members(via=name) for name in proof.names] == [HEALTHY] * 2

        cluster.unplug(*PORTALS["d2"])
        took_s = cluster.until(lambda: proof.in_sync_members() == ["d1"], "d2 fails")
        print(f"the member failed after {took_s:.1f} s")
        load.progress()
        cluster.plug(*PORTALS["d2"])
        took_s = cluster.until(lambda: cluster.members() == HEALTHY, "d2 is re-added")
        print(f"in sync {took_s:.1f} s after the box returned")
        load.progress()
    assert proof.verify(load)
    changes = [event["what"] for event in cluster.events(cluster.writer(), "changed")]
    assert sum("-> faulty" in what for what in changes) == 1, changes
    assert not any(cluster.events(name, "node_fenced") for name in proof.names)
    assert "one path of a multipath device" in path.err
