"""An exclusive kernel array without an owner still syncs, but its data stays unreadable."""

import pytest

from tests.cluster.support.images import assert_identical
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.host_files import RULES
from tests.vm.conftest import MD_STATE
from tests.vm.lab import Disk

pytestmark = pytest.mark.kernel("6.12")

LAB = {"nodes": 1, "disks": tuple(Disk(f"d{n}", 32) for n in range(1, 4)), "udev": True}
SUM = "dd if=/dev/md/data of=/tmp/copy bs=1M iflag=direct status=none && md5sum /tmp/copy"


@pytest.fixture(scope="module")
def started(booted_lab):
    guest = booted_lab.guests[0]
    guest.run(f"cp {RULES} /etc/udev/rules.d/ && udevadm control -R")
    made = VmCluster(
        booted_lab, "[resync]\nspeed_max_kib = 256\nwindow_min_kib = 1024\nwindow_max_kib = 1024\n"
    )
    made.start_all()
    return made


@pytest.fixture
def cluster(started):
    guest = started.lab.guests[0]
    yield started
    print(started.logs(50), guest.run(MD_STATE).out)
    guest.run("mdcadm --stop data; mdcadm --zero-superblock /dev/mapper/d?", timeout_s=TIMEOUT_S)


@pytest.mark.parametrize("level", [1, 10])
def test_an_unowned_array_recovers_across_a_restart_and_yields_to_activation(cluster, level):
    guest = cluster.lab.guests[0]

    def run(command):
        return guest.run(command, timeout_s=TIMEOUT_S).out

    def limit(kib):
        run(f"sed -i 's/^speed_max_kib.*/speed_max_kib = {kib}/' /etc/mdcluster.toml")
        run("mdcadm --reload")

    def assert_hidden():
        assert run("udevadm settle; blockdev --getsz /dev/md_data") == "0\n"
        known = run("udevadm info /dev/md_data")
        assert "ID_FS_TYPE" not in known and "SYSTEMD_READY=0" in known, known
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
    cluster.writer()
    assert_hidden()
    limit(0)
    cluster.until_in_sync()
    assert cluster.members() == {"d1": "in_sync", "d2": "faulty", "d3": "in_sync"}
    cluster.until(lambda: "md_data" not in run("cat /proc/mdstat"), "it is stopped again")
    assert_identical([cluster.image("d1"), cluster.image("d3")])

    limit(256)
    run("mdcadm --action=check data")
    assert_hidden()
    run("mdcadm --activate --dry-run data && mdcadm --activate data")
    assert run(SUM) == before
    assert "ID_FS_TYPE=ext4" in run("udevadm settle; udevadm info /dev/md_data")
