"""mdcadm --test-storage on multipath iSCSI LUNs, on disks without a WWID, and on lying storage."""

import json
import re
import uuid
from functools import partial

import pytest

from mdcluster.control.storage_test import StorageTestOp
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.tools.storage_test import command
from mdcluster.tools.storage_test.nodes import Nodes
from mdcluster.tools.storage_test.report import StorageTestReport
from tests.unit.tools import schemas
from tests.vm.cluster import reserved
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.iscsi import CONFIG, IQN
from tests.vm.cluster.multipath import PORTALS, MultipathCluster
from tests.vm.lab import Disk

LAB = {
    "nodes": 3,
    "udev": True,
    "disks": tuple(Disk(name, 24) for name in ("d1", "d2", "e1", "e2", "e3")),
    "attach": {
        "node1": ("e1", "e2", "e3"),
        "node2": ("e3:e1", "e2", "e1:e3"),  # Two names are swapped.
        "node3": ("d1", "d2"),
    },
}
LIAR = f"36001405{'d3':0<25}"
EXPORT_LIAR = f"""
modprobe target_core_file
truncate -s 16M /run/liar
for box in d1 d2; do
    store={CONFIG}/core/fileio_1/$box
    group={CONFIG}/iscsi/{IQN}:$box/tpgt_1
    mkdir -p $store $group/lun/lun_1
    echo fd_dev_name=/run/liar,fd_dev_size={16 << 20} >$store/control
    echo 1 >$store/enable
    echo d3 >$store/wwn/vpd_unit_serial
    ln -s $store $group/lun/lun_1/disk
    for acl in $group/acls/*; do
        mkdir $acl/lun_1
        ln -s $group/lun/lun_1 $acl/lun_1/disk
    done
done
"""
"""One LUN behind two controllers, each of which ignores the other's reservations."""
pytestmark = pytest.mark.kernel("6.12")


class San(MultipathCluster):
    def _fencing(self):
        return reserved.FENCING

    def keys(self):
        listed = self.target.run(f"cat {CONFIG}/core/*/*/pr/res_pr_registered_i_pts").out
        return re.findall(r"Key: 0x(\w+)", listed)


@pytest.fixture
def plain(lab):
    yield (cluster := VmCluster(lab.without("node3"), ""))
    cluster.lab.each(lambda guest: cluster.stop(guest.name))


def run(guest, words):
    return guest.run(f"mdcadm --test-storage {words}", timeout_s=TIMEOUT_S, check=False)


def start(cluster, guest, disks, duration_s):
    words = f"--pull-cables={duration_s} --json /dev/mapper/{disks}"
    process = guest.spawn(str(uuid.uuid4()), f"exec mdcadm --test-storage {words}")
    until_said(cluster, process, "pull storage cables")
    return process


def until_said(cluster, process, text):
    cluster.until(lambda: process.poll() is not None or text in process.output(), text)
    assert text in process.output(), process.output() + cluster.logs()


def report_of(cluster, process, code):
    assert process.wait(2 * TIMEOUT_S) == code, process.output() + cluster.logs()
    progress, brace, rest = process.output().partition("{\n")
    print(progress)
    schemas.check("test-storage", report := json.loads(brace + rest))
    return report


def assert_cleaned_up(lab, cluster, disks=PORTALS):
    records = "ls /var/lib/mdcluster/storage-test-*"
    for guest in cluster.lab.guests:
        cluster.until(lambda x=guest: not x.run(records, check=False).ok, "the clean-up")
        assert not cluster.events(guest.name, "node_fenced")
    assert not cluster.client(cluster.writer()).call(Verb.ARRAYS, NoArgs()).data["arrays"]
    assert [name for name in disks if lab.image(name).read_bytes().strip(b"\0")] == []


def test_swapped_names_a_used_disk_a_stopped_daemon_and_a_cache_per_host(lab, plain):
    cluster = plain
    writer = lab[cluster.start_all()]
    (origin,) = (guest for guest in cluster.lab.guests if guest is not writer)
    bystander = lab.image("e3" if origin.name == "node1" else "e1")  # the writer's /dev/mapper/e1
    before = bystander.stat().st_mtime_ns

    holder = writer.spawn("holder", "exec 3<>/dev/mapper/e2; echo open; exec sleep 999")
    until_said(cluster, holder, "open")
    assert f"{writer.name}: /dev/mapper/e2 is in use" in run(origin, "/dev/mapper/e2").out
    holder.kill()

    process = start(cluster, origin, "e[12]", 600)
    assert cluster.stop(origin.name) == 0
    assert "left running" not in cluster.daemons[origin.name].output()
    assert report_of(cluster, process, 1)["checks"][-1]["verdict"] == "failed"
    cluster.start(origin.name)
    assert_cleaned_up(lab, cluster, ("e1", "e2", "e3"))
    assert bystander.stat().st_mtime_ns == before

    # A loop device has its host's page cache. Its other size hides the disk below from the test.
    for guest in cluster.lab.guests:
        guest.run("modprobe loop; losetup --sizelimit 20M /dev/loop0 /dev/mapper/e2")
        guest.run("udevadm settle; blockdev --flushbufs /dev/mapper/e2")
    cached = run(origin, "/dev/loop0")
    print(cached.out, cached.err)
    assert cached.rc == 1 and re.search("FAILED  (visible|coherence): .* any cache", cached.out)


def test_pulled_cables_ignored_reservations_and_a_crash_while_preempted(lab):
    cluster, node1 = San(lab), lab["node1"]
    cluster.target.run(["sh", "-ec", EXPORT_LIAR], timeout_s=TIMEOUT_S)
    cluster.lab.each(cluster.log_in)
    cluster.until_paths(d1=2, d2=2, **{LIAR: 4})
    cluster.start_all()

    lying = run(node1, f"/dev/mapper/{LIAR}")
    print(lying.out, lying.err)
    assert lying.rc == 1 and "FAILED  reservations: node1 can write on /dev/sd" in lying.out
    assert cluster.keys() == []

    crash_while_preempted(cluster)
    assert_cleaned_up(lab, cluster)
    assert cluster.keys() == []

    process = start(cluster, node1, "d[12]", 15)
    cluster.unplug(*PORTALS["d2"])
    until_said(cluster, process, "d2 was faulty")
    cluster.plug(*PORTALS["d2"])
    report = report_of(cluster, process, 0)
    assert {check["verdict"] for check in report["checks"]} == {"passed"}
    assert all(writes["pauses"] for writes in report["writes"].values())
    view = report["luns"][0]["nodes"]["node2"]
    assert (view["disk"]["vendor"], len(view["paths"])) == ("LIO-ORG", 2)
    assert_cleaned_up(lab, cluster)
    assert cluster.keys() == []

    cluster.unplug(PORTALS["d1"][0])
    cluster.until_paths(d1=1, d2=2, **{LIAR: 3})
    assert "FAILED  paths: node2: /dev/sd" in run(node1, "/dev/mapper/d1").out


def crash_while_preempted(cluster):
    """Take the command's steps until the origin is locked out, and then replace its daemon."""
    send = partial(command._send, cluster.client("node1").path)
    nodes = Nodes(str(uuid.uuid4()), send, "node1", ("node1", "node2"))
    (target,) = command.inspect(nodes, StorageTestReport(), ["/dev/mapper/d1"])
    nodes.ask("node1", StorageTestOp.MARK)
    for op in (StorageTestOp.FIND, StorageTestOp.CHECK_PATHS, StorageTestOp.REGISTER):
        nodes.ask_all(op, target=target)
    nodes.ask("node2", StorageTestOp.RESERVE)
    nodes.ask("node2", StorageTestOp.PREEMPT, slot=0)
    scan = cluster.lab["node1"].run(
        "mdcadm --zero-superblock --dry-run /dev/mapper/d1", check=False
    )
    assert "Invalid exchange" in scan.err
    assert len(cluster.keys()) == 2, "the daemon's scan has registered its own key"
    cluster.kill("node1")
    cluster.start("node1")
