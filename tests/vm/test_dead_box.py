"""A storage box dies under open-iscsi's defaults and multipath maps that queue for ever."""

import random

import pytest

from tests.blocks import scattered_blocks
from tests.vm.cluster.multipath import PORTALS, MultipathCluster
from tests.vm.cluster.proof import BLOCKS, Proof
from tests.vm.lab import Disk

LAB = {
    "nodes": 3,
    "disks": (Disk("d1", 24), Disk("d2", 24)),
    "attach": {"node1": (), "node2": ()},
    "udev": True,
}
pytestmark = pytest.mark.kernel("6.12")


class VendorDefaults(MultipathCluster):
    iscsid_conf = ""
    multipath_conf = (
        "defaults {\n find_multipaths greedy\n}\noverrides {\n no_path_retry queue\n}\n"
    )

    def queueing(self, disk):
        return ["queue_if_no_path" in x.run(f"dmsetup table {disk}").out for x in self.lab.guests]


@pytest.fixture
def cluster(lab):
    made = VendorDefaults(lab)
    yield made
    print(made.logs(40), made.path_logs())


def test_writes_go_on_and_the_next_daemon_restores_the_map(cluster):
    proof = Proof(cluster.lab, cluster, random.Random(1))
    cluster.lab.each(cluster.log_in)
    cluster.until_paths(d1=2, d2=2)
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    proof.blocks = scattered_blocks(BLOCKS, cluster.detail().array_sectors // 8, 2, seed=1)
    with proof.load(pause_ms=100) as load:
        load.progress()
        cluster.unplug(*PORTALS["d2"])
        took_s = cluster.until(lambda: proof.in_sync_members() == ["d1"], "d2 fails")
        took_s += cluster.until(lambda: load.progress() or True, "writes go on")
        print(f"figure: writes went on {took_s:.0f} s after the box died")
        assert all(cluster.queueing("d1")) and not any(cluster.queueing("d2"))

        (follower,) = proof.others(cluster.writer())
        cluster.kill(follower)
        cluster.start(follower)
        cluster.writer()
        cluster.plug(*PORTALS["d2"])
        cluster.until(lambda: sorted(proof.in_sync_members()) == ["d1", "d2"], "d2 is re-added")
        cluster.until(lambda: all(cluster.queueing("d2")), "the map queues again")
        load.progress()
    assert proof.verify(load)
    assert not any(cluster.events(name, "node_fenced") for name in proof.names)
