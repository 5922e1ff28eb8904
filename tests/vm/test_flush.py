"""ext4 on a mirror in which one member needs no flushes and the other starts to fail them."""

from collections.abc import Iterator

import pytest

from mdcluster.control.verbs import Verb
from tests.cluster.support.images import assert_identical
from tests.vm.cluster.caches import set_cache
from tests.vm.cluster.gates import gate_name
from tests.vm.cluster.harness import VmCluster
from tests.vm.lab import Disk, Guest, Lab

LAB = {"nodes": 2, "disks": tuple(Disk(f"d{n}", 24) for n in range(1, 5))}
# dm-delay sends flushes to its third device. dm-error would accept them, dm-flakey does not.
FAIL_FLUSHES = """
disk=/dev/disk/lab/$0
echo 0 $1 flakey $disk 0 0 86400 | dmsetup create down-$0
echo 0 $1 delay $disk 0 0 $disk 0 0 /dev/mapper/down-$0 0 0 | dmsetup load $0
dmsetup suspend --noflush --nolockfs $0
dmsetup resume $0
"""
NO_CACHE = """
for disk in d1 d3; do
    number=$(dmsetup info -c --noheadings -o major,minor $disk)
    echo write through >/sys/dev/block/$number/queue/write_cache
done
"""
WRITE = "for n in 1 2 3; do dd if=/bin/sh of=/mnt/$0$n conv=fsync; done"
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab: Lab) -> Iterator[VmCluster]:
    if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
        lab.reset()
    made = VmCluster(lab, "")
    yield made
    print(made.logs(40))


def options(*disks: str) -> str:
    """The caches stay on, because a virtio disk without one gets no flushes."""
    return " ".join(["--assume-clean", *(f"--protected-cache=/dev/mapper/{x}" for x in disks)])


def lose_flushes(cluster: VmCluster, guest: Guest, array: str, good: str, bad: str) -> None:
    guest.run(f"mkfs.ext4 -q -E nodiscard /dev/md/{array} && mount /dev/md/{array} /mnt")
    guest.run(["sh", "-ec", WRITE, "before"])
    guest.run(["sh", "-ec", FAIL_FLUSHES, bad, str(guest.disks[bad].sectors)])
    guest.run(["sh", "-ec", WRITE, "during"])
    wanted = {good: "in_sync", bad: "faulty"}
    took_s = cluster.until(lambda: cluster.members(array) == wanted, f"{bad} fails", 20)
    print(f"{bad} failed {took_s:.1f} s after the last fsync")
    guest.run(["sh", "-ec", WRITE, "after"])
    guest.run(f"umount /mnt && e2fsck -fn /dev/md/{array} && mount -r /dev/md/{array} /mnt")
    same = guest.run("for f in /mnt/*[123]; do cmp $f /bin/sh && echo $f; done; umount /mnt")
    assert len(same.out.split()) == 9
    assert all("(F)" in cluster.mdstat(name, array) for name in cluster.daemons)


def test_a_gate_follows_a_cache_that_is_switched_on_later(lab, cluster):
    guest = lab["node1"]
    set_cache(guest, "write through", "d1")
    cluster.start_all()
    cluster.create("data", "d1", "d2", options=options("d1", "d2"))
    gate = f"/sys/block/$(dmsetup info -c --noheadings -o blkdevname {gate_name(guest, 'd1')})"
    assert guest.run(f"cat {gate}/queue/write_cache").out == "write through\n"
    set_cache(guest, "write back", "d1")
    guest.run("dd if=/bin/sh of=/dev/md/data bs=4096 count=1 oflag=direct")
    cluster.until(lambda: "back" in guest.run(f"cat {gate}/queue/write_cache").out, "a reload", 20)
    assert set(cluster.members().values()) == {"in_sync"}


def test_absent_and_failing_flushes(lab: Lab, cluster: VmCluster) -> None:
    lab.each(lambda guest: guest.run(["sh", "-ec", NO_CACHE]))
    writer = cluster.start_all()
    (follower,) = (guest for guest in lab.guests if guest.name != writer)

    # Without a bitmap, a follower writes no metadata, so only its flushes fail.
    cluster.create("bare", "d1", "d2", options=f"{options('d1', 'd2')} --bitmap=none")
    detail = follower.run("mdcadm --detail /dev/md/bare").out
    print(detail)
    assert "Member 0 Cache : write through" in detail
    assert "Member 1 Cache : write back" in detail
    lose_flushes(cluster, follower, "bare", "d1", "d2")
    assert cluster.events(follower.name, "member_failed")[0]["why"].startswith("its I/O has")

    cluster.create("data", "d3", "d4", options=options("d3", "d4"))
    lose_flushes(cluster, lab[writer], "data", "d3", "d4")
    lab[writer].disks["d4"].heal()
    cluster.change(Verb.READD, "d4")  # The faulty member is still attached to md.
    cluster.until(lambda: cluster.members()["d4"] == "in_sync", "d4 recovers")
    assert_identical([lab.image("d3"), lab.image("d4")])
