"""The shipped unit restarts its daemon, whatever request of it hangs on a disk."""

import shlex

import pytest

from tests.vm.cluster import host_files
from tests.vm.cluster.harness import VmCluster
from tests.vm.lab import Disk

LAB = host_files.LAB | {"disks": tuple(Disk(f"d{n}", 24) for n in (1, 2, 3, 4))}
RESTART_LIMIT_S = 30
"""Half of the time that the other nodes allow."""
MAIN_PID = "$(systemctl show --value -p MainPID mdclusterd)"
THREADS = "/sys/fs/cgroup/system.slice/mdclusterd.service/cgroup.threads"
SLEEPS = f"sed 's|.*|/proc/&/status|' {THREADS} | xargs grep -qs '^State:.D'"
HUNG_THREADS = f"({SLEEPS} && sleep 1 && {SLEEPS})"
DATA_SECTOR = 10240
MOVER = """
import os, pathlib, threading
from mdcluster.host import helper
from mdcluster.md.kernel.linux.sysfs import ArrayDir
with helper.helper_process(pathlib.Path("/run/mdcluster")):
    threading.Timer(1, os.kill, (os.getpid(), 9)).start()
    ArrayDir("md_data").write("suspend_hi", 1024)
"""


@pytest.fixture
def node(lab):
    node = lab["node1"]
    if node.run("test -e /dev/md/other", check=False).ok:
        return node
    host_files.install(node)
    VmCluster(lab, "", driver='members = ["/dev/mapper/d?"]\n').configure(node)
    node.run("systemctl start mdclusterd", timeout_s=60)
    for name, disks in (("data", "d1 d2"), ("other", "d3 d4")):
        create = f"mdcadm -CR {name} -l1 -n2 --assume-clean {disks.replace('d', '/dev/mapper/d')}"
        node.run(create, timeout_s=60)
    node.spawn("user", "exec sleep infinity </dev/md/data")  # A restart stops an unused array.
    return node


def until(node, condition):
    node.run(f"until {condition}; do sleep 0.2; done", timeout_s=60)


def write(name):
    return f"dd if=/dev/zero of=/dev/md/{name} bs=4k count=1 oflag=direct"


def restart_both_ways(node, *arrays):
    user = node.spawn("other-user", "exec sleep infinity </dev/md/other")
    for command in ("systemctl restart mdclusterd", f"kill -KILL {MAIN_PID}"):
        started = f'test "$(systemctl is-active mdclusterd)" = active -a {MAIN_PID} != $old'
        took_s = node.run(
            f"old={MAIN_PID}; {command}; until {started}; do sleep 0.2; done",
            timeout_s=RESTART_LIMIT_S,
        ).took_s
        print(f"{command}: {took_s:.0f} s")
        node.run(" && ".join(map(write, arrays)), timeout_s=20)
    user.kill()
    # The lingering helpers hold none of the other array's devices.
    node.run("mdcadm --stop other && mdcadm --assemble other", timeout_s=40)


def heal(node):
    node.disks["d2"].heal()
    until(node, f"! {HUNG_THREADS}")
    until(node, "mdcadm /dev/md/data --re-add /dev/mapper/d2; mdcadm --detail --test /dev/md/data")
    node.run(write("data"), timeout_s=20)


def test_a_faulty_disk_whose_reads_and_then_writes_hang(node):
    node.run("mdcadm /dev/md/data --fail /dev/mapper/d2", timeout_s=60)
    for hang in (node.disks["d2"].hang_reads, lambda: node.disks["d2"].stall_writes(0)):
        node.disks["d2"].heal()
        hang()
        re_add = node.spawn("re-add", "exec mdcadm /dev/md/data --re-add /dev/mapper/d2")
        until(node, HUNG_THREADS)
        re_add.kill()
        restart_both_ways(node, "data", "other")
        node.run(HUNG_THREADS)
    assert node.disks["d2"].stalled_writes() == 1, "a later daemon has overtaken the hung write"
    heal(node)


def test_a_recovery_target_that_hangs(node):
    node.run(f"mdcadm /dev/md/data --fail /dev/mapper/d2 && {write('data')}", timeout_s=60)
    node.disks["d2"].stall_writes(DATA_SECTOR)
    node.run("mdcadm /dev/md/data --re-add /dev/mapper/d2", timeout_s=60)
    until(node, "dmsetup status d2 | grep -q 'delay [0-9]* [1-9]'")
    restart_both_ways(node, "other")
    heal(node)


@pytest.mark.kernel("6.1")
def test_a_suspension_that_is_under_way_does_not_outlast_the_restart(node):
    node.run(f"{write('data')}; systemctl kill --kill-whom=main --signal=STOP mdclusterd")
    node.disks["d2"].stall_writes(DATA_SECTOR)
    node.spawn("write", write("data"))
    until(node, "dmsetup status d2 | grep -q 'delay [0-9]* [1-9]'")
    node.run(f"python -c {shlex.quote(MOVER)} >/dev/null 2>&1; kill -KILL {MAIN_PID}")
    assert node.read_text("/sys/block/md_data/md/suspend_hi") == "0\n"
    until(node, "journalctl -u mdclusterd | grep -q 'array data: taken over, but md is waiting'")
    until(node, "mdcadm --detail --test /dev/md/other")
    node.run(write("other"), timeout_s=20)
    node.disks["d2"].heal()
    node.run(f"sleep 1; {write('data')}", timeout_s=30)
    until(node, "grep -qx 0 /sys/block/md_data/md/suspend_hi")
