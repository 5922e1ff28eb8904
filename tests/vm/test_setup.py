"""The README's commands, run with the Debian package and sshd, up to a mounted, fenced array.

User-Mode Linux logs a warning whenever softdog resets it, which fails the first test at its end.
"""

import shlex
import tomllib

import pytest

from tests.vm.cluster import database, iscsi
from tests.vm.cluster.installed import FileLoad, InstalledCluster, installed_lab_args
from tests.vm.cluster.packaged import install, shell_with_package
from tests.vm.cluster.recipes import code_blocks, shell
from tests.vm.lab.accelerator import uses_uml

# User-Mode Linux must leave /dev/watchdog to softdog, and allow the daemon's real-time priority.
UML_OPTIONS = " initcall_blacklist=harddog_miscdev_init softdog.nowayout=0 cgroup_disable=cpu"
LAB = installed_lab_args(48) | {
    "nodes": 3,
    "append": database.LAB["append"] + UML_OPTIONS if uses_uml() else "",
}
pytestmark = pytest.mark.kernel("6.12")

KILL_AT = """
rm -f /tmp/progress; mkfifo /tmp/progress
{} --yes 2>/tmp/progress & pid=$!
exec 3</tmp/progress; grep -m1 '^mdcadm: .*{}' <&3
kill -KILL $pid; ! wait $pid
"""
STEPS = (
    "network",
    "self-test",
    "format",
    "prepare",
    "toml",
    "clusterips",
    "start",
    "wait",
    "doctor",
)


def readme():
    ((_, text),) = code_blocks("README.md", "On real hosts")
    commands = [line.removeprefix("node1# ") for line in text.splitlines()]
    assert len(commands) <= 5
    return commands


def follow_readme(guest):
    """Run the README's commands, confirming the plan on a terminal. Return the chosen settings."""
    setup, *others = readme()
    printed = shell_with_package(guest, f"echo y | script -qec {shlex.quote(setup)} /dev/null")
    assert "Continue?" in printed and "(examined: node1, node2)" in printed
    for command in others:
        shell_with_package(guest, command)
    return tomllib.loads(guest.read_text("/etc/mdcluster.toml"))


def test_watchdog_and_a_third_node(package, lab):
    node1, node2, node3 = lab.guests
    hosts = InstalledCluster(lab)
    install(lab, package)
    for step in STEPS:
        shell_with_package(node1, KILL_AT.format(readme()[0], step))
    assert follow_readme(node1)["fence"] == {"watchdog": "/dev/watchdog"}

    files = FileLoad(hosts, node1)
    files.progress()
    assert "node1, node2, node3)" in shell_with_package(node1, "mdcadm --add-node node3 --yes")
    files.stop()
    shell_with_package(node1, "mdcadm --failover-remove /dev/md/data")
    shell_with_package(
        node3, "mdcadm --activate /dev/md/data; mount --mkdir /dev/md/data /srv/data"
    )
    on_third = FileLoad(hosts, node3)
    on_third.progress()
    assert "node3" in shell_with_package(node1, "mdcadm --remove-node node3 --yes", code=1)
    assert "node3 was fenced after" in shell_with_package(node1, "mdcadm --fence-drill node3")
    assert not node3.alive
    shell_with_package(
        node2, "mdcadm --activate /dev/md/data; mount --mkdir /dev/md/data /srv/data"
    )
    files.verify(node2)
    on_third.verify(node2)

    lab.start()
    hosts.wait_for(node1, "mdcadm --cluster --test && ssh node3 mdcadm --cluster --test")
    assert "(examined: node1, node2)" in shell_with_package(
        node1, "mdcadm --remove-node node3 --yes"
    )
    shell_with_package(
        node3, "! systemctl is-active mdclusterd && ! systemctl is-enabled mdclusterd"
    )
    assert node1.read_text("/etc/clusterips") == node2.read_text("/etc/clusterips")
    assert hosts.status("node2").quorum == (3, 2, 3)


def test_reservations(package, lab):
    """node3 is the iSCSI target."""
    node1, node2, target = lab.guests
    install(lab, package)
    export = iscsi.EXPORT.replace("mount -t", "mountpoint -q /sys/kernel/config || mount -t")
    target.run(["sh", "-ec", export, "node1 node2", "d1", "d2"], timeout_s=150)
    for guest in (node1, node2):
        guest.run("dmsetup remove d1 d2")
        guest.run(["sh", "-ec", iscsi.LOG_IN, target.address, "d1", "d2"], timeout_s=150)
        guest.run("udevadm settle", timeout_s=150)
    # Restrict the scan, or the lab's direct attachments would appear as two more shared disks.
    shell(
        node1,
        """sed -i --follow-symlinks 's|^#members.*|members = ["/dev/sd?"]|' /etc/mdcluster.toml""",
    )

    listed = follow_readme(node1)["fence"]["reservations"]
    assert len(listed) == 2 and all(path.startswith("/dev/disk/by-id/") for path in listed)
    files = FileLoad(InstalledCluster(lab), node1)
    files.progress()
    assert "node1 was fenced after" in shell_with_package(node2, "mdcadm --fence-drill node1")
    assert not node1.run("dd if=/dev/mapper/d1 of=/dev/null count=1 iflag=direct", check=False).ok
    InstalledCluster(lab).wait_for(node2, "mountpoint -q /srv/data")
    files.verify(node2)
