"""The shipped unit under a real systemd: its sandbox, its watchdog, and arrays that outlive it."""

import pytest

from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.host_files import (
    FSTAB,
    LAB,  # noqa: F401 - for conftest
    install,
)
from tests.vm.lab import Guest, Lab

pytestmark = pytest.mark.kernel("6.12")


def show(node: Guest, what: str) -> str:
    return node.run(f"systemctl show --value -p {what} mdclusterd").out.strip()


def test_the_unit_as_it_is_shipped(lab: Lab) -> None:
    node = lab["node1"]
    cluster = VmCluster(lab, '[mdstat]\nbind = "/proc/mdstat"\n')
    cluster.configure(node)
    install(node)

    node.run("systemctl start mdclusterd", timeout_s=TIMEOUT_S)
    cluster.writer([node.name])
    node.run("mdcadm --create /dev/md/data -l1 -n2 /dev/mapper/d1 /dev/mapper/d2", timeout_s=60)
    node.write_text("/etc/fstab", FSTAB)
    node.run("mkfs.ext4 -q /dev/md/data; systemctl daemon-reload; mkdir /srv/data")
    node.run("systemctl start srv-data.mount; echo kept >/srv/data/file; sync")
    cluster.until(lambda: "super 1.2" in cluster.mdstat(node.name), "the cluster's view is bound")

    node.run("echo '# password = 1234' >>/etc/mdcluster.toml; chmod 644 /etc/mdcluster.toml")
    node.run("systemctl restart mdclusterd", timeout_s=TIMEOUT_S)
    assert node.run("stat -Lc %a /etc/mdcluster.toml").out == "600\n", "closed after the start"
    cluster.writer([node.name])
    node.run("echo more >>/srv/data/file; sync", timeout_s=TIMEOUT_S)

    node.run(f"kill -STOP {show(node, 'MainPID')}")
    cluster.until(lambda: show(node, "NRestarts") != "0", "its watchdog has it started again")
    cluster.until(lambda: show(node, "ActiveState") == "active", "it runs")
    cluster.writer([node.name])
    assert node.run("sync; cat /srv/data/file").out == "kept\nmore\n"

    node.run("systemctl stop srv-data.mount mdclusterd", timeout_s=TIMEOUT_S)
    assert (show(node, "Result"), show(node, "ExecMainStatus")) == ("success", "0")
    assert "md_data" not in node.read_text("/proc/mdstat"), "unmounted first, then stopped"
    node.run("systemctl start mdclusterd", timeout_s=TIMEOUT_S)
    cluster.writer([node.name])
    cluster.until(lambda: cluster.detail(via=node.name).running == (node.name,), "it runs again")


def test_a_real_fence_agent_in_the_sandbox(lab: Lab) -> None:
    """On its first run by the daemon, the wrapper makes `fence_dummy` write its state file."""
    node = lab["node1"]
    node.write_text(
        "/usr/local/bin/fence_wrapped",
        "#!/bin/sh\ncd /run/fence-agents\n"
        "if [ ! -e policy ]; then\n"
        "    fence_dummy -o on --status-file=/run/cluster/power; chrt -p $$ >policy\nfi\n"
        "exec fence_dummy\n",
    )
    node.write_text("/etc/clusterips", f"{node.address} node1\n")
    node.write_text(
        "/etc/mdcluster.toml",
        f"[network]\nprivate = ['{node.address}']\n"
        "[driver]\nkind = 'kernel'\n[fence.agent]\ncommand = '/usr/local/bin/fence_wrapped'\n"
        "nodes.node1.status_file = '/run/cluster/power'\n",
    )
    node.run("chmod +x /usr/local/bin/fence_wrapped")
    install(node)
    node.run("systemctl restart mdclusterd", timeout_s=TIMEOUT_S)
    node.run("until [ -s /run/fence-agents/policy ]; do sleep 1; done", timeout_s=60)
    assert "SCHED_RR" in node.run(f"chrt -p {show(node, 'MainPID')}").out
    assert "SCHED_OTHER" in node.read_text("/run/fence-agents/policy")
    assert node.run("mdcadm --test-fencing", timeout_s=TIMEOUT_S).out == "node1: power on: ok\n"


def test_a_readable_password_does_not_keep_the_daemon_down(lab: Lab) -> None:
    node = lab["node1"]
    VmCluster(lab).configure(node)
    install(node)
    node.run("systemctl stop mdclusterd", timeout_s=TIMEOUT_S)
    node.run("echo '# password = 1234' >>/etc/mdcluster.toml; chmod 644 /etc/mdcluster.toml")
    node.run("systemctl start mdclusterd", timeout_s=TIMEOUT_S)
    assert node.run("stat -Lc %a /etc/mdcluster.toml").out == "600\n"
