"""The cures for an interrupted adoption, after the plain members were assembled and written."""

import pytest

from tests.cluster.support.images import superblock
from tests.vm.cluster.adoption import (
    LAB,  # noqa: F401 - for conftest
    MEMBER_PATHS,
    checksum,
    mdcadm,
    native_array,
    stop_native,
)
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster

pytestmark = pytest.mark.kernel("6.12")
STALLING_DAEMON = """
import os, sys, time
from mdcluster.daemon import main
from mdcluster.metadata.device import DeviceWriter
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES
write, plain = DeviceWriter._write_all, [os.stat(f"/dev/mapper/{x}").st_rdev for x in sys.argv[1:]]
def stalling(self, view, offset_bytes, *rest):
    if offset_bytes == SUPER_OFFSET_BYTES and os.stat(self.path).st_rdev in plain:
        open("/run/stalled", "w")
        time.sleep(1000)
    return write(self, view, offset_bytes, *rest)
DeviceWriter._write_all, sys.argv[1:] = stalling, []
sys.exit(main.main())
"""


@pytest.mark.parametrize("plain", [("d2",), ("d1", "d2")], ids=["some", "all"])
def test_udev_has_assembled_the_plain_members(lab, plain):
    node, cluster = lab["node1"], VmCluster(lab, "")
    contents = native_array(node)
    cluster.command = ("python", "-c", STALLING_DAEMON, *plain)
    cluster.start_all()
    node.spawn("adopt", f"mdcadm --adopt --shared {MEMBER_PATHS}")
    cluster.until(lambda: node.run("test -e /run/stalled", check=False).ok, "it writes")
    cluster.until(
        lambda: "d1" in plain or superblock(lab.image("d1")).has_guard_bit, "d1 is adopted"
    )
    cluster.power_cut("node1")
    node.boot()
    for disk in ("d1", "d2"):
        stop_native(node)  # udev has assembled the raw disks beneath the lab's dm devices.
        node.disks[disk].heal()
    stop_native(node)
    node.run(["mdadm", "--assemble", "--run", "/dev/md/data", *(f"/dev/mapper/{x}" for x in plain)])
    node.run("dd if=/dev/urandom of=/dev/md/data bs=1M count=1 oflag=direct", timeout_s=TIMEOUT_S)
    if "d1" in plain:
        contents = checksum(node)
    native = node.run("readlink -f /dev/md/data").out.strip()
    del cluster.command
    cluster.start_all()
    try:
        cluster.until(lambda: bool(cluster.events("node1", "node_fenced")), "its last boot ends")
        assert not node.run("mdcadm --detail --test data", check=False).ok
        if "d1" not in plain:  # The cluster's array starts while the plain array has its name.
            cluster.until(lambda: "md_data : active" in cluster.mdstat("node1"), "it starts")
        node.run(f"mdadm --stop {native}")
        if "d1" in plain:
            for words in ("--stop data", "--forget data", f"--adopt --shared {MEMBER_PATHS}"):
                mdcadm(node, words)
        else:
            cluster.until(lambda: "faulty" in cluster.members().values(), "it is out", 40)
            mdcadm(node, "data --remove failed")
            mdcadm(node, "data --add --force /dev/mapper/d2")
        cluster.until_in_sync()
        cluster.until(lambda: node.run("mdcadm --detail --test data", check=False).ok, "healthy")
        assert checksum(node) == contents
    finally:
        print(cluster.logs(60), node.run("cat /proc/mdstat; mdcadm --why", check=False).out)
        lab.reset()
