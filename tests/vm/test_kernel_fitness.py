"""The daemon tests a new kernel by itself, inside its unit's sandbox."""

import json
import shlex

import pytest

from tests.vm.cluster import host_files
from tests.vm.cluster.harness import VmCluster

LAB = host_files.LAB
RECORD = "/var/lib/mdcluster/self-test.json"
QUEUE_TIMEOUT = "/sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs"
TRIAL_DEVICES = "(losetup -a; dmsetup ls; ls /sys/block /dev/md) | grep 'trial\\|gate'"
WRITE = "dd if=/dev/zero of=/dev/md/data bs=4k count=1 oflag=direct conv=nocreat"
KILL_POINTS = (
    "mdcluster.md.kernel.array.KernelArray._configure",
    "mdcluster.md.kernel.error_gates.device.GateDevice._insert_guard",
    "mdcluster.md.kernel.error_gates.device.GateDevice.load_table",
    "mdcluster.md.kernel.array.KernelArray.run",
    "mdcluster.md.kernel.parts.admission.WriteAdmission.end_write_pending",
    "mdcluster.md.kernel.selftest.checks.resolve_failures",
    "mdcluster.md.kernel.error_gates.device.GateDevice.suspend_park_device",
)
KILLED_CHECK = """
import os, sys, unittest.mock
from mdcluster.md.kernel.selftest import checks
checks._missing_prerequisite()
with unittest.mock.patch(sys.argv[1], lambda *_, **__: os.kill(os.getpid(), 9)):
    checks._run_with_timeout("error gate", checks.gate_holds_errors, gated=True)
"""


def kill_self_test(node, when):
    start = "mdclusterd --self-test >/dev/null 2>&1 &"
    node.run(f"{start} until {when}; do sleep 0.05; done; kill -9 $!", timeout_s=60)
    assert node.run(TRIAL_DEVICES).lines


def leftovers(node):
    return node.run(TRIAL_DEVICES, check=False).lines


@pytest.fixture
def node(lab):
    node = lab["node1"]
    host_files.install(node)
    VmCluster(lab, "", driver='members = ["/dev/mapper/d?"]\n').configure(node)
    return node


def test_a_new_kernel_is_tested_before_the_daemon_is_ready(node):
    node.run(f"rm {RECORD}")
    kill_self_test(node, "grep -qs blocked /sys/block/md_trial*/md/dev-*/state")
    kill_self_test(node, "dmsetup status --target multipath | grep -q ' F [0-9]'")

    node.run(f"echo 30 >{QUEUE_TIMEOUT}; systemctl start mdclusterd", timeout_s=120)
    record = json.loads(node.read_text(RECORD))
    assert record["fault"] is None and node.read_text(QUEUE_TIMEOUT) == "0\n"
    assert not leftovers(node)


def test_the_daemon_removes_a_test_that_was_killed_at_any_step(node):
    """The kernel has its verdict already, so no further test would remove them."""
    node.run("systemctl stop mdclusterd", timeout_s=60)
    for step in KILL_POINTS:
        before = leftovers(node)
        start = f"python -c {shlex.quote(KILLED_CHECK)} {step} >/dev/null 2>&1 &"
        node.run(f"{start} while grep -qs '^State:.[^Z]' /proc/$!/status; do sleep 0.1; done")
        assert len(leftovers(node)) > len(before)
    node.run("systemctl start mdclusterd", timeout_s=60)
    node.run(f"while {TRIAL_DEVICES}; do sleep 0.5; done", timeout_s=45)


def test_no_test_and_no_verdict_holds_up_a_running_array(node):
    record = json.loads(node.read_text(RECORD))
    node.run("systemctl start mdclusterd", timeout_s=60)
    node.run("mdcadm -CR data -l1 -n2 --assume-clean /dev/mapper/d1 /dev/mapper/d2", timeout_s=60)
    user = node.spawn("user", "exec sleep infinity </dev/md/data")  # A restart stops unused arrays.

    # As after an upgrade, there is no record. The second restart interrupts the test.
    node.run(
        f"rm {RECORD}; systemctl restart mdclusterd && {WRITE} && test ! -e {RECORD}", timeout_s=60
    )
    first = node.run("until ls /sys/block | grep trial; do sleep 0.1; done", timeout_s=60).lines[0]
    node.run(f"systemctl restart mdclusterd && {WRITE} && test ! -e {RECORD}", timeout_s=60)
    assert not node.run(f"test -e /sys/block/{first}", check=False).ok
    node.run(f"until test -e {RECORD}; do {WRITE} || exit; sleep 0.5; done", timeout_s=120)
    assert node.run(f"{TRIAL_DEVICES} | grep trial", check=False).lines == []

    node.write_text(RECORD, json.dumps(record | {"fault": "it slips"}))
    node.run(f"systemctl restart mdclusterd; {WRITE}", timeout_s=60)
    user.kill()
    node.run("mdcadm --stop data", timeout_s=60)
    refused = node.run("mdcadm --assemble data", timeout_s=60, check=False)
    assert not refused.ok and "failed the self-test (it slips)" in refused.err
    node.write_text(RECORD, json.dumps(record))
    node.run(f"until mdcadm --assemble data; do sleep 1; done; {WRITE}", timeout_s=60)
