"""Two installed hosts, whose Debian package is upgraded step by step under a running failover."""

import re
from itertools import pairwise

import pytest

from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from mdcluster.version import VERSION
from tests import released
from tests.vm.cluster import database
from tests.vm.cluster.installed import FileLoad, InstalledCluster, installed_lab_args
from tests.vm.cluster.packaged import shell_with_package as shell
from tests.vm.cluster.upgrades import (
    INSTALL,
    deliver,
    follow_the_manual,
    install_first,
    until_level,
)
from tests.vm.lab.accelerator import uses_uml

LAB = installed_lab_args(64) | {"append": database.LAB["append"]}
*_, OLDER, PREVIOUS = released.RELEASES
UNIT = """[Service]
WorkingDirectory=/srv/data
ExecStart=sh -ec 'while sleep 0.2; do cat /proc/uptime >>beats; sync beats; done'
"""
ADDRESS = f"{database.ADDRESS}/24"
HAND_OVER = f"mdcadm --failover data --mount=/srv/data --unit=app --address={ADDRESS}"
FILES = "dpkg -L mdcluster | xargs -d '\\n' ls -dil"
STALE_FILES = """
dpkg -L mdcluster | sort >/tmp/owned
find /usr/lib/mdcluster /usr/lib/python3/dist-packages -path '*mdcluster*' -type f ! -name '*.pyc' |
    sort | comm -23 - /tmp/owned
"""
WRITE_CACHES = """
for disk in d1 d2; do
    echo /sys/block/$(basename $(readlink /dev/disk/lab/$disk))/queue/write_cache
done
"""


def main_pid(guest, unit):
    return int(guest.run(f"systemctl show --value --property=MainPID {unit}").out)


def until_runs_on(hosts, guest):
    def runs():
        failover = hosts.detail().failover
        return (failover.state, failover.owner) == ("running", guest.name)

    hosts.until(runs, f"it runs on {guest.name}")
    shell(guest, f"systemctl is-active app; mountpoint /srv/data; ip address | grep {ADDRESS}")


def install_with_app(lab, package):
    install_first(lab, package)
    lab.each(lambda guest: guest.write_text("/etc/systemd/system/app.service", UNIT))


def from_changelog(command):
    newest = (released.ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    assert f"`{command}`" in newest.split("\n### ")[1]
    return command


def refusal(guest):
    """Return the output of an installation that is refused, and so must replace no file."""
    files = shell(guest, f"{FILES} | grep '\\.py$' | md5sum")
    said = shell(guest, INSTALL, code=1)
    assert shell(guest, f"{FILES} | grep '\\.py$' | md5sum") == files
    shell(guest, "dpkg-query -Wf '${Status}' mdcluster | grep 'ok installed'; mdcadm --cluster")
    return said


def print_longest_pause(guest):
    beats = [float(line.split()[0]) for line in guest.run("cat /srv/data/beats").lines]
    print(f"PAUSE on {guest.name}: {max(b - a for a, b in pairwise(beats)):.1f} s")


@pytest.mark.kernel("6.12")
def test_the_services_run_through_an_upgrade_and_then_move(package, tmp_path, lab):
    older, previous = (released.build_package(tmp_path / x, x) for x in (OLDER, PREVIOUS))
    install_with_app(lab, older)
    hosts, (owner, standby) = InstalledCluster(lab), lab.guests
    hosts.use_keys()
    with hosts.hiding_self_test():
        hosts.install(host_files="")
    hosts.each("systemctl enable --now mdcluster-monitor")
    shell(owner, database.MAKE_FILE_SYSTEM + HAND_OVER)
    until_runs_on(hosts, owner)
    process, load = main_pid(owner, "app"), FileLoad(hosts, owner)

    deliver(lab, package)
    assert "1. mdclusterd is running" in refusal(owner)
    deliver(lab, previous)
    for guest in (standby, owner):
        follow_the_manual(hosts, guest)
        load.progress()
    until_level(hosts, FLOOR_FEATURE_LEVEL)
    assert {hosts.status(n).version for n in hosts.daemons} == {released.RELEASES[PREVIOUS][0]}

    hosts.make_writer(owner)
    agent = main_pid(owner, "mdcluster-failover")
    deliver(lab, package)
    shell(owner, ": >/srv/data/beats")
    follow_the_manual(hosts, owner)
    hosts.until(lambda: main_pid(owner, "mdcluster-failover") not in (0, agent), "a new agent")
    until_runs_on(hosts, owner)
    load.stop()
    print_longest_pause(owner)
    assert hosts.status(owner.name).version == VERSION
    assert main_pid(owner, "app") == process
    assert not shell(owner, STALE_FILES)

    # Between the installation and the restart, the old daemon takes over with a new agent.
    shell(standby, INSTALL)
    if agent := main_pid(standby, "mdcluster-failover"):
        shell(standby, f"kill -KILL {agent}")
    shell(owner, f"mdcadm --failover-move data {standby.name}")
    until_runs_on(hosts, standby)
    load.verify(standby)
    process, load = main_pid(standby, "app"), FileLoad(hosts, standby)
    shell(standby, ": >/srv/data/beats")
    follow_the_manual(hosts, standby, first_step=1)
    until_level(hosts, MAX_FEATURE_LEVEL)
    load.progress()
    print_longest_pause(standby)
    assert hosts.status(standby.name).version == VERSION
    assert main_pid(standby, "app") == process
    assert not hosts.detail().failover.failures and not hosts.fenced()
    for guest in lab.guests:
        assert "Traceback" not in guest.run("journalctl --no-pager -u 'mdcluster*'").out

    hosts.wait_for(standby, f"mdcadm --what-if | grep 'moves to {owner.name}'")
    standby.power_cut()
    until_runs_on(hosts, owner)
    load.verify(owner)


def switch_keys_on(hosts):
    keys = hosts.lab.each(lambda guest: shell(guest, from_changelog("mdclusterd --keygen")).strip())
    for guest, key in zip(hosts.lab.guests, keys, strict=True):
        hosts.each(f"sed -i --follow-symlinks '/ {guest.name}$/s/$/ {key}/' /etc/clusterips")
    for guest in hosts.lab.guests:
        shell(guest, from_changelog("mdcadm --reload"))
    for guest in hosts.lab.guests:
        hosts.wait_for(guest, from_changelog("mdcadm --cluster") + " | grep -w encrypted")


@pytest.mark.kernel("6.12")
def test_a_cluster_without_keys_and_with_a_cache_follows_the_changelog(package, tmp_path, lab):
    """The new daemon switches off the cache of QEMU's disks. That of User-Mode Linux's stays on."""
    install_with_app(lab, released.build_package(tmp_path / PREVIOUS, PREVIOUS))
    hosts, (owner, standby) = InstalledCluster(lab), lab.guests
    hosts.private = []
    caches = f"$({WRITE_CACHES})"
    hosts.each(f"echo write back | tee {caches}; rm /var/lib/mdcluster/self-test.json")
    hosts.install(host_files="echo '# password = 1234' >>/etc/mdcluster.toml")
    shell(owner, database.MAKE_FILE_SYSTEM + HAND_OVER)
    until_runs_on(hosts, owner)
    process, load = main_pid(owner, "app"), FileLoad(hosts, owner)

    deliver(lab, package)
    refusals = lab.each(refusal)
    switch_keys_on(hosts)
    for guest, said in zip(lab.guests, refusals, strict=True):
        cures = re.findall(r"(?m)^ +\d+\. (.*)", said)
        declarations = re.findall(r"echo write through \| tee(?: /sys/block/ubd\S+)+", said)
        assert sum("mdclusterd --keygen" in cure for cure in cures) == 1, said
        assert len(cures) - 1 == len(declarations) == 2 * uses_uml(), said
        for command in declarations:
            shell(guest, command)
    load.progress()

    for guest in (standby, owner):
        assert "mdcluster.toml to other users" in shell(guest, INSTALL)
        follow_the_manual(hosts, guest, first_step=1)
        load.progress()
    until_level(hosts, MAX_FEATURE_LEVEL)
    until_runs_on(hosts, owner)
    load.stop()
    load.verify(owner)
    print_longest_pause(owner)
    assert {hosts.status(name).version for name in hosts.daemons} == {VERSION}
    assert main_pid(owner, "app") == process
    assert not hosts.detail().failover.failures and not hosts.fenced()
    assert list(hosts.members().values()) == ["in_sync", "in_sync"]
    assert shell(owner, f"cat {caches}") == "write through\n" * 2
    for guest in lab.guests:
        assert shell(guest, "stat -Lc %a /etc/mdcluster.toml") == "600\n"
        assert "Traceback" not in guest.run("journalctl --no-pager -u 'mdcluster*'").out
