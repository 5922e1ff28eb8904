"""Disk paths that differ between hosts. All hosts must use the disk that the command meant."""

import hashlib
from pathlib import Path

from tests.cluster.support.images import superblock
from tests.vm.cluster.harness import VmCluster
from tests.vm.lab import Disk, Guest, Lab

SWAPPED_NAMES = ("d2:d1", "d1:d2", "d3")
LAB = {
    "nodes": 3,
    "disks": tuple(Disk(f"d{number}", 24) for number in range(1, 4)),
    "attach": {"node2": SWAPPED_NAMES, "node3": SWAPPED_NAMES},
}


def digest(image: Path) -> str:
    return hashlib.sha256(image.read_bytes()).hexdigest()


def create_wwn_links(guest: Guest) -> None:
    """Create WWN links in `/dev/disk/by-id`, as udev does for real disks."""
    links = (f"ln -s {d.path} /dev/disk/by-id/wwn-0x{name}" for name, d in guest.disks.items())
    guest.run(f"mkdir -p /dev/disk/by-id; {'; '.join(links)}")


def test_the_disk_that_was_named_is_taken(lab: Lab) -> None:
    cluster = VmCluster(lab, "")
    guest = lab["node2" if cluster.start_all() == "node1" else "node1"]
    images = {name: cluster.image(name) for name in ("d1", "d2", "d3")}
    before = {name: digest(image) for name, image in images.items()}
    create = "mdcadm --create /dev/md/data --run -l1 -n2 /dev/mapper/d1 /dev/mapper/d3"
    refused = guest.run(create, check=False)
    assert refused.rc == 1 and "/dev/mapper/d1 is a different disk" in refused.err, refused
    assert {name: digest(image) for name, image in images.items()} == before

    lab.each(create_wwn_links)
    guest.run(create)
    cluster.until_running("data", "node1", "node2", "node3")
    named = next(name for name, disk in guest.disks.items() if disk.path == "/dev/mapper/d1")
    (other,) = {"d1", "d2"} - {named}
    assert digest(images[other]) == before[other]
    ours = [superblock(images[name]) for name in (named, "d3")]
    assert [one.set_name for one in ours] == ["data", "data"]
