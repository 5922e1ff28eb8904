"""A disk that is unplugged from all hosts at once. md keeps the member until it is removed, and
daemons may restart meanwhile."""

from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.raw_disks import WRITE, pull, unmap_disk
from tests.vm.lab import Disk, Lab

LAB = {"nodes": 2, "disks": tuple(Disk(f"d{number}", 24) for number in (1, 2, 3))}


def test_an_array_goes_on_without_a_disk_that_was_pulled(lab: Lab) -> None:
    cluster = VmCluster(lab, "")
    (path,) = {unmap_disk(guest, "d2") for guest in lab.guests}
    writer = cluster.start_all()
    guest = lab[writer]
    guest.run(f"mdcadm --create /dev/md/data --run -l1 -n2 --assume-clean /dev/mapper/d1 {path}")
    cluster.until_running("data", "node1", "node2")
    lab.each(lambda one: one.run(WRITE))

    lab.each(lambda one: pull(one, path))
    lab.each(lambda one: one.run(WRITE, timeout_s=TIMEOUT_S))
    cluster.until(lambda: "faulty" in cluster.members().values(), "the member has failed")
    for name in ("node1", "node2"):
        cluster.kill(name)
        cluster.start(name)
        cluster.writer()
        cluster.until_running("data", "node1", "node2")
        lab.each(lambda one: one.run(WRITE, timeout_s=TIMEOUT_S))

    guest.run("mdcadm /dev/md/data --remove failed --add /dev/mapper/d3", timeout_s=TIMEOUT_S)
    cluster.until_in_sync()
    lab.each(lambda one: one.run(WRITE, timeout_s=TIMEOUT_S))
    assert cluster.members() == {"d1": "in_sync", "d3": "in_sync"}
