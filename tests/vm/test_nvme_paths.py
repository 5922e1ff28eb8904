"""NVMe/TCP members with two paths. Below a gate, NVMe does not fail over by itself."""

import random

import pytest

from tests.blocks import scattered_blocks
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.nvme import CONNECT, EXPORT
from tests.vm.cluster.proof import BLOCKS, Proof
from tests.vm.lab import Disk

MEMBERS = ("d1", "d2")
LAB = {
    "nodes": 2,
    "disks": tuple(Disk(name, 24) for name in MEMBERS),
    "attach": {"node1": (), "node2": MEMBERS},
}
PORTS = "/sys/kernel/config/nvmet/ports"
pytestmark = pytest.mark.kernel("6.12")


def export_on(port, script):
    lines = script.replace("ports/1", f"ports/{port}").replace("4420", f"442{port}").splitlines()
    once = ("mount", "attr_allow_any_host", "namespaces")
    return "\n".join(
        x for x in lines if "resv" not in x and not (port > 1 and any(w in x for w in once))
    )


def test_losing_either_path_under_writes_fails_no_member(lab):
    host, target = lab.guests
    words = target.address, *MEMBERS
    for port in (1, 2):
        target.run(["sh", "-ec", export_on(port, EXPORT), *words], timeout_s=TIMEOUT_S)
        connect = CONNECT.replace("4420", f"442{port}").replace("ln -s", "ln -sf")
        host.run(["sh", "-ec", connect, *words], timeout_s=TIMEOUT_S)

    def live_paths():
        return host.run("cat /sys/class/nvme/*/state").lines.count("live")

    cluster = VmCluster(lab.without(target.name), "", driver='members = ["/dev/mapper/d?"]\n')
    cluster.start_all()
    cluster.create("data", *MEMBERS, options="--assume-clean")
    proof = Proof(cluster.lab, cluster, random.Random())
    proof.blocks = scattered_blocks(BLOCKS, cluster.detail().array_sectors // 8, 1, seed=1)
    with proof.load() as load:
        for port in (1, 2):
            cluster.until(lambda: live_paths() == 4, "all paths are up")
            load.progress()
            # A slow disk makes sure that requests are in flight when the path goes.
            target.disks["d1"].delay(reads_ms=500, writes_ms=500)
            target.run(f"rm {PORTS}/{port}/subsystems/*")
            target.disks["d1"].heal()
            cluster.until(lambda: live_paths() == 2, "one path of each disk is down")
            load.progress()
            boxes = "/sys/kernel/config/nvmet/subsystems/*"
            target.run(f"ln -s {boxes} {PORTS}/{port}/subsystems/")
        load.progress()
    print(cluster.logs())
    assert cluster.members() == dict.fromkeys(MEMBERS, "in_sync")
    assert proof.verify(load)
