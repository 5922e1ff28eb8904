"""A guest with a plain mdadm mirror, for the tests of --adopt and --release."""

from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.lab import Disk, Guest

LAB = {"nodes": 1, "disks": (Disk("d1", 64), Disk("d2", 64)), "udev": True}
MEMBER_PATHS = "/dev/mapper/d1 /dev/mapper/d2"


def mdcadm(node: Guest, words: str, *, check: bool = True) -> str:
    ran = node.run(f"mdcadm {words}", check=check, timeout_s=TIMEOUT_S)
    return f"{ran.out}{ran.err}"


def ignore_array(cluster: VmCluster, array: str = "data") -> None:
    """Make mdadm on every guest ignore the array, as `--release` requires."""
    line = f"ARRAY <ignore> UUID={cluster.detail(array).uuid}"
    for guest in (guest for guest in cluster.lab.guests if guest.alive):
        guest.run(f"mkdir -p /etc/mdadm && echo '{line}' >>/etc/mdadm/mdadm.conf")


def active(node: Guest) -> bool:
    """Whether the kernel runs any array."""
    return " active " in node.read_text("/proc/mdstat")


def stop_native(node: Guest) -> None:
    node.run("udevadm settle --timeout=60; mdadm --stop --scan; udevadm settle --timeout=60")
    assert not active(node)


def native_array(node: Guest) -> str:
    """Create a plain mdadm mirror with random data, stop it, and return the data's checksum."""
    node.run(
        "mdadm --create /dev/md/data --run --level=1 --raid-devices=2 --bitmap=internal "
        f"--homehost=stock --name=data {MEMBER_PATHS}"
    )
    node.run("mdadm --wait /dev/md/data", check=False)
    node.run("dd if=/dev/urandom of=/dev/md/data bs=1M oflag=direct conv=fsync", check=False)
    contents = checksum(node)
    stop_native(node)
    return contents


def checksum(node: Guest) -> str:
    return node.run("md5sum /dev/md/data").out.split()[0]
