"""Two nodes on iSCSI with a quorum disk, fenced only by persistent reservations."""

import random
import re
import time
from collections.abc import Iterator

import pytest

from mdcluster.control.verbs import ReleaseArgs, Verb
from tests.blocks import scattered_blocks
from tests.cluster.support.images import data_area, superblock
from tests.vm.cluster.adoption import ignore_array
from tests.vm.cluster.caches import set_cache
from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.cluster.iscsi import CONFIG, IscsiCluster
from tests.vm.cluster.proof import BLOCKS, Proof
from tests.vm.conftest import MD_STATE, SEED
from tests.vm.lab import Disk, Lab
from tests.vm.lab.boot import CHECKOUT

LAB = {
    "nodes": 3,
    "disks": (Disk("d1", 24), Disk("d2", 24), Disk("quorum", 256)),
    "attach": {"node1": (), "node2": ()},
}
MEMBERS = ("d1", "d2")
FENCE_S = 60.0
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab: Lab, request: pytest.FixtureRequest) -> Iterator[IscsiCluster]:
    if lab["node3"].run(f"test -e {CONFIG}", check=False).ok:
        lab.reset()
    made = IscsiCluster(lab, getattr(request, "param", ""))
    made.lab.each(made.log_in)
    lab["node1"].run("mdcadm --init-quorum-disk /dev/mapper/quorum", timeout_s=TIMEOUT_S)
    yield made
    print(made.logs(80), made.target.run(MD_STATE, check=False).out)


def until_alone(cluster: IscsiCluster, survivor: str) -> None:
    took_s = cluster.until(
        lambda: cluster.detail(via=survivor).running == (survivor,), "a takeover", FENCE_S
    )
    print(f"{survivor} has taken over after {took_s:.1f} s")
    assert cluster.events(survivor, "node_fenced")[-1]["how"].startswith("reservation")
    assert [cluster.registered(disk) for disk in MEMBERS] == [[survivor]] * 2


def assert_locked_out(lab: Lab, name: str) -> None:
    sector = superblock(lab.image("d1")).data_offset_sectors
    for disk in MEMBERS:
        write = f"dd if=/dev/urandom of=/dev/mapper/{disk} seek={sector} count=1 oflag=direct"
        assert "Invalid exchange" in lab[name].run(write, check=False).err  # EBADE
    read = "dd if=/dev/md/data of=/dev/null count=1 iflag=direct"
    assert not lab[name].run(read, timeout_s=10, check=False).ok


def return_and_release(lab: Lab, cluster: IscsiCluster, node: str, absent: str) -> None:
    """Bring the node `absent` back, since a release needs every node, and release on `node`."""
    lab[absent].boot()
    cluster.log_in(lab[absent])
    cluster.start(absent)
    cluster.until_running("data", node, absent)
    cluster.until_in_sync()
    ignore_array(cluster)
    cluster.client(node).call(Verb.RELEASE, ReleaseArgs(cluster.new_proposal_id(), "data"))


@pytest.mark.kernel_logs("soft lockup")  # The test freezes a guest for 20 s or more.
def test_power_cut_then_freeze_then_release(lab: Lab, cluster: IscsiCluster) -> None:
    proof = Proof(cluster.lab, cluster, random.Random(SEED))
    for disk in MEMBERS:
        proof.write_noise(disk)
    cluster.start_all()
    cluster.until(
        lambda: all(cluster.status(name).quorum.alive == 3 for name in proof.names),
        "the quorum disk votes",
        FENCE_S,
    )
    cluster.create("data", *MEMBERS, paused=True)
    proof.blocks = scattered_blocks(BLOCKS, cluster.detail().array_sectors // 8, 2, seed=1)
    cluster.until(lambda: all(map(cluster.is_reserved, MEMBERS)), "members are reserved", FENCE_S)
    first = cluster.writer()
    (second,) = proof.others(first)
    assert "[fence] reservations" not in cluster.daemons[first].output(), "a false warning"

    with proof.load() as load:
        load.progress()
        proof.resume_to_mid_sync()
        cluster.power_cut(first)
        load.forget_node(first)
        until_alone(cluster, second)
        load.progress()

        set_cache(cluster.target, "write back", *cluster.target.disks)
        lab[first].boot()
        cluster.log_in(lab[first])
        cache_modes = "cat /sys/block/sd?/queue/write_cache"
        assert "write through" in lab[first].run(cache_modes).out, "guessed while locked out"
        cluster.start(first)
        cluster.until_running("data", first, second)
        assert lab[first].run(cache_modes).out == "write back\n" * 3
        load.start(lab[first])
        cluster.until_in_sync()
        load.progress()

        lab[second].freeze()
        load.forget_node(second)  # The frozen guest's clients resume writing when it is thawed.
        daemon = cluster.daemons.pop(second)
        until_alone(cluster, first)
        load.progress()
    cluster.until_in_sync()

    before = [data_area(lab.image(disk)) for disk in MEMBERS]
    lab[second].thaw()
    cluster.reconnect(lab[second])
    assert_locked_out(lab, second)
    cluster.until(lambda: '"event": "preempted"' in daemon.output(), "it notices", FENCE_S)
    assert [cluster.registered(disk) for disk in MEMBERS] == [[first]] * 2
    assert proof.verify(load)
    unchanged = before == [data_area(lab.image(disk)) for disk in MEMBERS]
    assert unchanged, "a late write has landed"

    cluster.power_cut(second)
    return_and_release(lab, cluster, first, second)
    cluster.until(lambda: not any(map(cluster.registered, MEMBERS)), "keys are cleared", FENCE_S)
    assert not any(map(cluster.is_reserved, MEMBERS))


@pytest.mark.parametrize("cluster", ["ACME"], indirect=True)
def test_a_renamed_target_takes_no_write_after_the_fence(lab, cluster):
    """The target confirms the abort of a follower's write at once, but lets that write land."""
    cluster.start_all()
    cluster.until(lambda: cluster.status("node1").quorum.alive == 3, "the disk votes", FENCE_S)
    cluster.create("data", *MEMBERS, options="--assume-clean")
    cluster.until(lambda: all(map(cluster.is_reserved, MEMBERS)), "members are reserved", FENCE_S)
    survivor = cluster.writer()
    (victim,) = set(cluster.daemons) - {survivor}
    assert "LIO" not in lab[victim].run("cat /sys/block/sd?/device/vendor").out
    slow, sector = cluster.target.disks["d2"], cluster.detail().array_sectors - 8
    slow.stall_writes(superblock(lab.image("d2")).data_offset_sectors + sector)
    write = f"dd if=/dev/urandom of=/dev/md/data bs=4k seek={sector // 8} count=1 oflag=direct"
    lab[victim].spawn("write", write)
    cluster.until(slow.stalled_writes, "the write is in flight")

    cluster.power_cut(victim)
    cluster.until(lambda: cluster.registered("d2") == [survivor], "it is preempted", FENCE_S)
    time.sleep(3)  # This is well within the device timeout, and long enough for a wrong fence.
    assert slow.stalled_writes() and not cluster.events(survivor, "node_fenced")
    slow.heal()
    until_alone(cluster, survivor)
    cluster.until_in_sync()
    assert data_area(lab.image("d1")) == data_area(lab.image("d2"))


def test_the_manual_ends_the_use_of_reservations(lab, cluster):
    cluster.start_all()
    cluster.create("data", *MEMBERS, options="--assume-clean")
    cluster.until(lambda: all(map(cluster.is_reserved, MEMBERS)), "members are reserved", FENCE_S)
    lab["node1"].run("mdcadm --shutdown", timeout_s=TIMEOUT_S)
    cluster.until(lambda: all(map(cluster.has_exited, cluster.daemons)), "the daemons have ended")
    assert all(map(cluster.is_reserved, MEMBERS))

    page = (CHECKOUT / "docs/guide/FENCING.md").read_text()
    for disk in MEMBERS:
        for command in re.findall(r"`(sg_persist [^`]*)DEVICE`", page):
            lab["node1"].run(f"{command}/dev/mapper/{disk}")
        assert not cluster.registered(disk) and not cluster.is_reserved(disk)
        lab["node2"].run(f"dd if=/dev/mapper/{disk} of=/dev/null count=1 iflag=direct")
