"""Adoption and release of an array, checked with stock mdadm and the kernel's md."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from tests.vm.cluster.adoption import (
    LAB,  # noqa: F401 - for conftest
    MEMBER_PATHS,
    active,
    checksum,
    mdcadm,
    native_array,
    stop_native,
)
from tests.vm.cluster.harness import VmCluster
from tests.vm.lab import Guest, Lab
from tests.vm.lab.boot import CHECKOUT

TRIGGER = "udevadm trigger --action=add --subsystem-match=block; udevadm settle --timeout=60"


def mdstat_arrays(node: Guest) -> list[str]:
    """Return all arrays in `/proc/mdstat`, including inactive arrays."""
    return re.findall(r"^md\S+", node.read_text("/proc/mdstat"), re.MULTILINE)


@contextmanager
def cluster_of_one(lab: Lab) -> Iterator[None]:
    cluster = VmCluster(lab)
    name = cluster.start_all()
    try:
        yield
    finally:
        cluster.stop(name)


def refused_imports(node: Guest) -> int:
    """Return how often the kernel has refused to import a member."""
    return node.run("dmesg").out.count("not importing")


def test_adopt_and_release(lab: Lab) -> None:
    node = lab["node1"]
    contents = native_array(node)
    with cluster_of_one(lab):
        assert "has been started with 2 drives" in mdcadm(node, f"--adopt {MEMBER_PATHS}")
        node.run("udevadm settle --timeout=60")
        assert mdstat_arrays(node) == ["md_data"]  # udev probed the disks, but assembled nothing.
        assert checksum(node) == contents
        assert "State : clean" in mdcadm(node, "--detail /dev/md/data")
        mdcadm(node, "--stop /dev/md/data")  # Members in use would be refused as busy anyway.
        assert_stock_tools_refuse(node)
        mdcadm(node, "--release /dev/md/data")
        stop_native(node)  # The array is plain again, so udev may have started it.
        assert_plain_array_intact(node, contents)

        # A running array cannot be adopted. A stopped array can, even with a higher event count.
        assert "busy" in mdcadm(node, f"--adopt {MEMBER_PATHS}", check=False)
        node.run("dd if=/dev/zero of=/dev/md/data bs=1M count=1 oflag=direct conv=fsync")
        contents = checksum(node)
        stop_native(node)
        mdcadm(node, f"--adopt --name=again {MEMBER_PATHS}")
        mdcadm(node, "--stop again")
        mdcadm(node, f"--assemble /dev/md/renamed --update=name {MEMBER_PATHS}")
        assert mdstat_arrays(node) == ["md_renamed"]
        mdcadm(node, "--release renamed")
        stop_native(node)
        assert_plain_array_intact(node, contents)
        stop_native(node)


def assert_stock_tools_refuse(node: Guest) -> None:
    """Assert that mdadm can examine the members, but neither mdadm nor udev can start the array."""
    assert "State : clean" in node.run("mdadm --examine /dev/mapper/d1").out
    before = refused_imports(node)
    for command in (
        f"mdadm --assemble --run /dev/md/data {MEMBER_PATHS}",
        "mdadm --incremental --run /dev/mapper/d1",
    ):
        node.run(command, check=False)  # mdadm may exit with 0 and say "started with 0 drives".
        assert not active(node)
    node.run(TRIGGER)
    assert refused_imports(node) > before
    stop_native(node)


def assert_plain_array_intact(node: Guest, contents: str) -> None:
    """Assemble with stock mdadm, and assert the checksum `contents` and equal mirrors."""
    node.run(f"mdadm --assemble /dev/md/data {MEMBER_PATHS}")
    assert checksum(node) == contents
    assert "State : clean" in node.run("mdadm --detail /dev/md/data").out
    md = node.run("readlink -f /dev/md/data").out.strip().replace("/dev/", "/sys/block/") + "/md"
    node.run(f"echo check > {md}/sync_action")
    node.run("mdadm --wait /dev/md/data", check=False)
    assert node.read_text(f"{md}/mismatch_cnt").strip() == "0"


def test_the_udev_rule_keeps_members_away(lab: Lab) -> None:
    node = lab["node1"]
    node.run(f"cp {CHECKOUT}/daemon/udev/*.rules /etc/udev/rules.d/; udevadm control -R")
    contents = native_array(node)
    with cluster_of_one(lab):
        mdcadm(node, f"--adopt {MEMBER_PATHS}")
        mdcadm(node, "--stop data")
        node.run("udevadm settle --timeout=60")
        before = refused_imports(node)
        node.run(TRIGGER)
        assert "MDCLUSTER_MEMBER=1" in node.run("udevadm info /dev/mapper/d1").out
        assert refused_imports(node) == before  # udev has not even tried to assemble the array.
        mdcadm(node, "--release data")
    node.run(TRIGGER)
    assert "MDCLUSTER_MEMBER" not in node.run("udevadm info /dev/mapper/d1").out
    assert active(node)  # mdadm treats the array as foreign, and names it data_0.
    stop_native(node)
    assert_plain_array_intact(node, contents)
    stop_native(node)
