"""The cures for an interrupted adoption, on a host whose udev takes the plain members."""

import pytest

from tests.cluster.images import superblock
from tests.vm.cluster.harness import LIMIT_S, VmCluster
from tests.vm.test_adoption import (
    LAB,  # noqa: F401 - for conftest
    NAMED,
    TRIGGER,
    checksum,
    mdcadm,
    mdstat_arrays,
    native_array,
    stop_native,
)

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
    node.spawn("adopt", f"mdcadm --adopt {NAMED}")
    cluster.until(lambda: node.run("test -e /run/stalled", check=False).ok, "it writes")
    cluster.until(lambda: "d1" in plain or superblock(lab.image("d1")).guarded, "d1 is adopted")
    cluster.power_cut("node1")
    node.boot()
    node.run(f"{TRIGGER}; mdadm --incremental --run --scan", timeout_s=LIMIT_S)
    assert mdstat_arrays(node)
    del cluster.command
    cluster.start_all()
    try:
        if "d1" in plain:
            cluster.until(lambda: "data" in mdcadm(node, "--why"), "it names the array")
            assert not node.run("mdcadm --detail --test data", check=False).ok
            stop_native(node)
            for words in ("--stop data", "--forget data", f"--adopt {NAMED}"):
                mdcadm(node, words)
        else:
            cluster.until(lambda: cluster.members()["d2"] == "faulty", "the plain member is out")
            cluster.until_running("data", "node1")
            node.run("mdadm --stop --scan", check=False)  # it cannot stop the cluster's array
            mdcadm(node, "data --remove /dev/mapper/d2")
            mdcadm(node, "data --add --force /dev/mapper/d2")
        cluster.until_in_sync()
        cluster.until(lambda: node.run("mdcadm --detail --test data", check=False).ok, "healthy")
        assert checksum(node) == contents
    finally:
        print(cluster.logs(60), node.run("cat /proc/mdstat; mdcadm --why", check=False).out)
        lab.reset()
