"""Two installed hosts, whose Debian package is upgraded step by step under a running failover."""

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
