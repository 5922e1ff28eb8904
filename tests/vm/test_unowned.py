"""An exclusive array without an owner on the kernel's md: it syncs, and nobody can read it."""

import pytest

from tests.cluster.images import assert_identical
from tests.vm.cluster.harness import LIMIT_S, VmCluster
from tests.vm.conftest import MD_STATE
from tests.vm.lab import Disk

LAB = {"nodes": 1, "disks": tuple(Disk(f"d{n}", 32) for n in range(1, 4)), "udev": True}
SUM = "dd if=/dev/md/data bs=1M iflag=direct status=none | md5sum"


@pytest.fixture
def cluster(lab):
    made = VmCluster(lab, "[resync]\nspeed_max_kib = 2048\n")
    made.start_all()
    yield made
    print(made.logs(50), lab.guests[0].run(MD_STATE).out)


@pytest.mark.parametrize("level", [1, 10])
def test_it_recovers_across_a_restart_and_gives_way(lab, cluster, level):
    guest = lab.guests[0]

    def run(command):
        return guest.run(command, timeout_s=LIMIT_S).out

    def assert_hidden():
        run("udevadm settle; test $(blockdev --getsz /dev/md_data) = 0 -a ! -e /dev/md/data")
        assert "ID_FS_TYPE" not in run("udevadm info /dev/md_data")
        assert not guest.run("mdcadm --wait-ready --timeout=0 data", check=False).ok

    disks = "/dev/mapper/d1 /dev/mapper/d2"
    run(f"mdcadm -CR data -l{level} -n2 --exclusive --assume-clean {disks}")
    run("mkfs.ext4 -q /dev/md/data && udevadm settle")
    before = run(SUM)
    run("mdcadm --deactivate data && mdcadm data --fail /dev/mapper/d2 --add /dev/mapper/d3")
    cluster.until(lambda: cluster.detail().sync.position_sectors > 0, "it recovers")
    assert_hidden()
    cluster.kill("node1")
    cluster.start("node1")
    assert_hidden()
    run("mdcadm --wait data")
    assert cluster.members() == {"d1": "in_sync", "d2": "faulty", "d3": "in_sync"}
    cluster.until(lambda: "md_data" not in run("cat /proc/mdstat"), "it is stopped again")
    assert_identical([cluster.image("d1"), cluster.image("d3")])

    run("mdcadm --action=check data")
    assert_hidden()
    run("mdcadm --activate --dry-run data && mdcadm --activate data")
    assert run(SUM) == before
    assert "ID_FS_TYPE=ext4" in run("udevadm settle; udevadm info /dev/md_data")
