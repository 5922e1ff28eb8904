"""Health on the kernel's md: a slow member, and a last copy that is pulled out."""

import time

import pytest

from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.raw_disks import WRITE, pull, unmap_disk
from tests.vm.lab import Disk

pytestmark = pytest.mark.kernel("6.12")

LAB = {"nodes": 2, "disks": tuple(Disk(f"d{number}", 24) for number in (1, 2))}


def test_a_slow_member_and_a_lost_last_copy(lab):
    cluster = VmCluster(lab, "")
    (path,) = {unmap_disk(guest, "d2") for guest in lab.guests}
    cluster.start_all()
    one, other = lab.guests

    def codes(guest):
        tests = ("mdcadm --detail --test data", "mdcadm --cluster --test")
        return [guest.run(test, check=False, timeout_s=TIMEOUT_S).rc for test in tests]

    def until_why_says(words):
        cluster.until(lambda: words in other.run("mdcadm --why", timeout_s=TIMEOUT_S).out, words)

    one.run(f"mdcadm --create /dev/md/data --run -l1 -n2 --assume-clean /dev/mapper/d1 {path}")
    cluster.until_running("data", "node1", "node2")
    time.sleep(5)  # Let the nodes collect a latency baseline. No status shows when they have it.
    one.disks["d1"].delay(reads_ms=300, writes_ms=300)
    until_why_says(f"not on {other.name}, so the path is slow")
    other.disks["d1"].delay(reads_ms=300, writes_ms=300)
    until_why_says("the disk or its storage box is slow")
    assert codes(one) == [0, 0]
    lab.each(lambda guest: guest.disks["d1"].heal())
    until_why_says("nothing is blocked")

    one.run("mdcadm data --fail /dev/mapper/d1", timeout_s=TIMEOUT_S)
    lab.each(lambda guest: guest.run(WRITE, timeout_s=TIMEOUT_S))
    lab.each(lambda guest: pull(guest, path))
    cluster.until(lambda: codes(one) == codes(other) == [2, 2], "both tests give 2")
    assert "State : clean" not in one.run("mdcadm --detail data").out
    until_why_says(f"cannot read {path}")
    refused = one.run("mdcadm data --re-add /dev/mapper/d1", check=False, timeout_s=TIMEOUT_S)
    assert not refused.ok and "is gone" in refused.err
