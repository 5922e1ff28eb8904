"""Fencing by reservations, with two iSCSI paths from each node to each member."""

import pytest

from tests.vm.cluster import reserved
from tests.vm.cluster.caches import set_cache
from tests.vm.cluster.iscsi import CONFIG, IQN
from tests.vm.cluster.multipath import PORTALS, MultipathCluster
from tests.vm.cluster.recipes import code_blocks, shell

LAB = reserved.LAB | {"udev": True}
MAP = "/sys/dev/block/$(stat -L -c %Hr:%Lr /dev/mapper/d1)"
CACHE_MODE = f"cat {MAP}/queue/write_cache"
RESERVATION_CONFLICT = 24  # the exit code of sg3-utils


class Cluster(MultipathCluster):
    def _fencing(self):
        return reserved.FENCING

    def registered_paths(self):
        files = (f"{CONFIG}/core/iblock_0/{d}/pr/res_pr_registered_i_pts" for d in PORTALS)
        return [self.target.read_text(file).count(f"Node: {IQN}:node") for file in files]


@pytest.fixture
def cluster(lab):
    made = Cluster(lab, reserved.SETTINGS)
    yield made
    print(made.logs(60), made.target.run("dmesg | tail -n 30").out)


def enlarge_one_path(cluster):
    """Enlarge d1 on the target, and rescan only one of its paths on each node."""
    sectors = cluster.target.disks["d1"].sectors
    table = f"0 {sectors} linear /dev/disk/lab/d1 0\n{sectors} 2048 zero"
    cluster.target.run(f"echo '{table}' | dmsetup load d1; dmsetup resume d1")
    rescan = f"set -- {MAP}/slaves/*; echo 1 >$1/device/rescan; cat $1/size $2/size"
    for guest in cluster.lab.guests:
        assert [*map(int, guest.run(rescan).lines)] == [sectors + 2048, sectors]


def read_hidden_sizes(cluster, guest):
    """Follow the manual's steps for a target that refuses READ CAPACITY without a key."""
    ((_, line),) = code_blocks("FENCING.md", "The disks have size 0 after a reboot")
    cluster.until(
        lambda: guest.run("ls /dev/sda /dev/sdb /dev/sdc /dev/sdd", check=False).ok, "paths"
    )
    for path in ("sda", "sdb", "sdc", "sdd"):
        shell(guest, f"sg_readcap /dev/{path}", RESERVATION_CONFLICT)
        shell(guest, line.partition("# ")[2].replace("sdX", path))
        shell(guest, f"sg_readcap /dev/{path}", RESERVATION_CONFLICT)
    shell(guest, "multipathd reconfigure")
    cluster.until_paths(d1=2, d2=2)


def test_a_late_path_forgotten_keys_and_a_frozen_writer(cluster):
    proof = reserved.ReservationProof(cluster)
    cluster.lab.each(cluster.log_in)
    cluster.until_paths(d1=2, d2=2)
    cluster.lab["node1"].run("dmsetup create part --table '0 2048 linear /dev/mapper/d1 0'")
    assert "use whole disks" in proof.eval_on_lun("node1", "part", "lun.paths()", check=False).err
    cluster.lab["node1"].run("dmsetup remove --retry part")

    cluster.unplug(PORTALS["d1"][0], PORTALS["d2"][1])
    cluster.until_paths(d1=1, d2=1)
    proof.start()
    assert cluster.registered_paths() == [2, 2]
    cluster.plug(PORTALS["d1"][0], PORTALS["d2"][1])
    with proof.load(pause_ms=100) as load:
        cluster.until_paths(d1=2, d2=2)
        cluster.until(lambda: cluster.registered_paths() == [4, 4], "late paths are registered")
        load.progress()
        proof.clear_keys()
        cluster.until(lambda: cluster.registered_paths() == [4, 4], "all paths are back")
        load.progress()
        enlarge_one_path(cluster)
        frozen = proof.freeze_the_writer(load)
    proof.thaw_and_assert_fenced(*frozen)
    assert cluster.registered_paths() == [2, 2]
    assert proof.verify(load)

    # After a reboot, the reservation hides the write caches until the node has registered its key.
    victim = cluster.lab[frozen[0]]
    cluster.power_cut(victim.name)
    set_cache(cluster.target, "write back", *PORTALS)
    victim.boot()
    cluster.log_in(victim)
    if cluster.target.run("uname -r").out.startswith("6.1."):
        read_hidden_sizes(cluster, victim)
    else:
        cluster.until_paths(d1=2, d2=2)
        assert victim.run(CACHE_MODE).out == "write through\n"
    cluster.start(victim.name)
    cluster.until_running("data", *proof.names)
    assert victim.run(CACHE_MODE).out == "write back\n"
