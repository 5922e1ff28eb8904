"""Arrays made by the kernel's md-cluster are adopted, after a clean stop and after a power cut."""

import re

import pytest

from tests import plain_images
from tests.cluster.support.images import superblock
from tests.plain_images import MIB
from tests.vm.cluster import md_cluster
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import Disk

LAB = {"nodes": 2, "disks": tuple(Disk(f"d{n}", 32) for n in range(1, 6)), "udev": True}
CRASHED, STOPPED = "/dev/mapper/d1 /dev/mapper/d2", "/dev/mapper/d3 /dev/mapper/d4"
OPTIONS = "-l1 --assume-clean --bitmap-chunk=1M"
WRITES_MIB = {"node1": 3, "node2": 20}
CLEAN_MIB = 11

pytestmark = pytest.mark.kernel("6.1")


def on_disk(lab, disk, mib):
    start = superblock(lab.image(disk)).data_offset_sectors * 512
    with lab.image(disk).open("rb") as file:
        file.seek(start + mib * MIB)
        return file.read(5)


def node_bits(lab, disk):
    """Return the 31 bits of each of md-cluster's four bitmaps, one integer per bitmap."""
    with lab.image(disk).open("rb") as file:
        raw = file.read(6 * 4096)
    starts = range(8192 + 256, len(raw), 4096)
    return [int.from_bytes(raw[at : at + 4], "little") & 0x7FFFFFFF for at in starts]


def write(guest, array):
    at = WRITES_MIB[guest.name] * 256
    return f"echo {guest.name} | dd of=/dev/md/{array} bs=4k seek={at} conv=sync oflag=direct"


def run_md_cluster_and_crash(lab, cluster):
    """Cut each host's power while one of its writes has reached d1 but not d2."""
    md_cluster.start_stack(lab)
    md_cluster.create(lab, "data", CRASHED, OPTIONS)
    md_cluster.create(lab, "0", STOPPED, OPTIONS)

    for guest in lab.guests:
        guest.run(
            f"{write(guest, '0')}; dd if=/dev/zero of=/dev/md/data bs=4k count=1 oflag=direct"
        )
    cluster.until(lambda: not any(node_bits(lab, "d1") + node_bits(lab, "d3")), "clear bitmaps", 45)
    start_sectors = superblock(lab.image("d2")).data_offset_sectors
    for guest in lab.guests:
        guest.run("udevadm settle; mdadm --stop /dev/md/0")
        guest.disks["d2"].stall_writes(start_sectors)
        guest.spawn("write", write(guest, "data"))
    cluster.until(
        lambda: all(on_disk(lab, "d1", mib) == name.encode() for name, mib in WRITES_MIB.items()),
        "the writes have reached d1",
        30,
    )
    lab.each(lambda guest: guest.power_cut())
    assert {on_disk(lab, "d2", mib) for mib in WRITES_MIB.values()} == {bytes(5)}
    assert node_bits(lab, "d1") == [1 << 3, 1 << 20, 0, 0]
    plain_images.patch(lab.image("d2"), start_sectors * 512 + CLEAN_MIB * MIB, b"stays")


def test_migration(lab):
    cluster = VmCluster(lab, '[mdstat]\nbind = "/proc/mdstat"\n')
    run_md_cluster_and_crash(lab, cluster)
    lab.each(lambda guest: guest.boot())
    lab.each(lambda guest: guest.run("udevadm settle; mdadm --stop --scan; ! pidof corosync"))
    cluster.start_all()
    node1, node2 = lab.guests
    for array, members in (("data", CRASHED), ("0", STOPPED)):
        node1.run(f"mdcadm --adopt {members}", timeout_s=TIMEOUT_S)
        cluster.until_running(array, "node1", "node2")
        cluster.until_in_sync(array)
        for guest in lab.guests:
            for name, mib in WRITES_MIB.items():
                assert guest.read_direct(f"/dev/md/{array}", mib * MIB, 4096)[:5] == name.encode()
    assert [on_disk(lab, "d2", mib) for mib in WRITES_MIB.values()] == [b"node1", b"node2"]
    assert on_disk(lab, "d2", CLEAN_MIB) == b"stays"

    assert re.findall(r"^md\S+", node2.read_text("/proc/mdstat"), re.MULTILINE) == [
        "md0",
        "md_data",
    ]
    assert "ARRAY /dev/md0 " in node2.run("mdcadm --detail --scan", timeout_s=TIMEOUT_S).out
    node1.disks["d5"].write(MIB, bytes.fromhex("0dd001c0").ljust(4096, b"\0"))
    assert "VMFS" in node1.run("mdcadm /dev/md0 -a /dev/mapper/d5", check=False).err
    for action in ("--force --add", "--remove") * 2:
        node1.run(f"mdcadm --manage /dev/md0 {action} /dev/mapper/d5", timeout_s=TIMEOUT_S)
        assert ("(S)" in node2.read_text("/proc/mdstat")) == (action != "--remove")
