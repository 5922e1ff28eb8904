"""The cures of `TROUBLESHOOTING.md` that need a whole host. See `tests/cluster/test_cures.py`."""

import pytest

from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import Disk

pytestmark = pytest.mark.kernel("6.12")

LAB = {"nodes": 1, "disks": (Disk("d1", 32),), "udev": True}
STATE = "/var/lib/mdcluster"
SUM = "dd if=/dev/md/data bs=1M iflag=direct status=none | md5sum"


def test_a_full_disk_a_missing_watchdog_and_a_second_path(lab):
    guest, cluster = lab.guests[0], VmCluster(lab, "", watchdog_ms=12_000)

    def run(command, **options):
        return guest.run(command, timeout_s=TIMEOUT_S, **options)

    cluster.configure(guest)
    run(f"mount -t tmpfs -o size=16m,mode=700 none {STATE}")
    run(f"cat /dev/zero >{STATE}/filler", check=False)
    assert run("mdclusterd", check=False).rc == 6
    run(f"rm {STATE}/filler")
    assert run("mdclusterd", check=False).rc == 7
    cluster.start_all()  # This also loads the missing watchdog module.

    run("modprobe sd_mod; modprobe scsi_debug dev_size_mb=32 vpd_use_hostno=0; udevadm settle")
    run("mdcadm -CR data -l1 -n2 --assume-clean /dev/sda /dev/mapper/d1")
    run("dd if=/dev/urandom of=/dev/md/data bs=1M count=4 oflag=direct; udevadm settle")
    before = run(SUM).out
    run("mdcadm --stop data")
    cluster.stop("node1")
    run("echo 1 >/sys/bus/pseudo/drivers/scsi_debug/add_host; udevadm settle; test -b /dev/sdb")
    cluster.start_all()
    assert "set up multipath" in run("mdcadm --assemble data", check=False).err
    run("modprobe -a dm_multipath dm_service_time; multipath /dev/sda; udevadm settle")
    run("mdcadm --assemble data && mdcadm --detail --test data")
    assert run(SUM).out == before
