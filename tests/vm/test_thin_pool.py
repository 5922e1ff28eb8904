"""The last copy of an array is a thin volume whose pool runs full."""

import pytest

from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.conftest import MD_STATE
from tests.vm.lab import Disk

pytestmark = pytest.mark.kernel("6.12")
LAB = {"nodes": 1, "disks": (Disk("meta", 8), Disk("space", 64))}
POOL = "thin-pool /dev/mapper/meta /dev/mapper/space 128 0 1 error_if_no_space"
SET_UP = f"""
modprobe dm-thin-pool
dmsetup create pool --table '0 {20 * 2048} {POOL}'
dmsetup message pool 0 'create_thin 0'
dmsetup mknodes
dmsetup create d1 --table '0 {40 * 2048} thin /dev/mapper/pool 0'
dmsetup mknodes
dd if=/dev/urandom of=/tmp/data bs=1M count=2
"""
WRITE = "dd if=/tmp/data of=/dev/md/data bs=1M oflag=direct seek={}"
COMPARE = "dd if=/dev/md/data bs=1M count=2 iflag=direct skip={} | cmp - /tmp/data"


def test_only_the_writes_that_need_space_fail(lab):
    guest, cluster = lab.guests[0], VmCluster(lab, "", driver='members = ["/dev/mapper/d1"]\n')

    def run(command, **options):
        return guest.run(command, timeout_s=TIMEOUT_S, **options)

    run(["sh", "-ec", SET_UP])
    cluster.start_all()
    try:
        run("mdcadm -CR data -l1 -n2 /dev/mapper/d1 missing")
        run(WRITE.format(0))
        run("dd if=/dev/zero of=/dev/md/data bs=1M seek=2 count=22 oflag=direct", check=False)
        assert "out_of_data_space" in run("dmsetup status pool").out
        assert not run(WRITE.format(26), check=False).ok
        run(f"{COMPARE.format(0)} && {WRITE.format(2)} && {COMPARE.format(2)}")
        assert cluster.members() == {"d1": "in_sync"} and cluster.detail().running == ("node1",)

        run(f"dmsetup load pool --table '0 {64 * 2048} {POOL}' && dmsetup resume pool")
        run(f"{WRITE.format(26)} && {COMPARE.format(26)} && {COMPARE.format(0)}")
    finally:
        print(cluster.logs(30), guest.run(MD_STATE, check=False).out)
