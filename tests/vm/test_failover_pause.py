"""systemd stays responsive while a cut-off owner keeps its units frozen.

Debian 13's systemd waits until each command that it starts has reached its exec, which a command
in a frozen cgroup never does. So run this test with `DEBIAN=13` too.
"""

import pytest

from tests.vm.cluster import database
from tests.vm.cluster.installed import InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab.fencing import FenceMode

LAB = installed_lab_args(64) | {"append": database.LAB["append"]}
pytestmark = pytest.mark.kernel("6.12")
# Like a command that systemd has just spawned, this server is a child of PID 1 without an exec.
UNIT = """[Service]
Type=forking
ExecStart=perl -e 'fork or sleep'
ExecReload=true
ExecStop=true
TimeoutSec=infinity
"""
# User-Mode Linux logs a warning when systemd opens its /dev/watchdog.
NO_REBOOT_WATCHDOG = "[Manager]\nRebootWatchdogSec=off\n"
HAND_OVER = "mdcadm --failover data --mount=/srv/data --unit=app@a,app@b,app@c"
AGENT = "mdcluster-failover"


def show(guest, unit, name):
    done = guest.run(f"systemctl show -P {name} {unit}", check=False, timeout_s=LIMIT_S)
    assert done.ok, f"{done.err}PID 1 waits in:\n{guest.read_text('/proc/1/stack')}"
    return done.out.strip()


def cut_off_owner(lab):
    """Return the cluster and its paused owner, which stays up because no fence succeeds."""
    hosts = InstalledCluster(lab)
    for guest in lab.guests:
        guest.write_text("/etc/systemd/system/app@.service", UNIT)
        guest.run("mkdir -p /etc/systemd/system.conf.d")
        guest.write_text("/etc/systemd/system.conf.d/watchdog.conf", NO_REBOOT_WATCHDOG)
    hosts.install()
    shell(lab["node1"], database.MAKE_FILE_SYSTEM + HAND_OVER + "; sync")
    owner = lab[hosts.detail().failover.owner]
    lab.fence.mode = FenceMode.FAILS
    owner.disks["quorum"].fail()
    lab.network.isolate(owner.name)
    hosts.wait_for(owner, "grep 'frozen 1' /sys/fs/cgroup/*/*/app@c.service/cgroup.events")
    return hosts, owner


def test_a_cut_off_owner_survives_a_reload_and_a_restart_and_reboots(lab):
    hosts, owner = cut_off_owner(lab)
    server, agent = show(owner, "app@a", "MainPID"), show(owner, AGENT, "MainPID")

    shell(owner, f"kill -KILL {agent}")
    hosts.until(lambda: show(owner, AGENT, "MainPID") not in (agent, "0"), "a new agent runs")
    # The reload comes first, because it would wait for a stop, which Debian 12 leaves pending.
    shell(owner, "systemctl reload --no-block app@a")
    hosts.until(lambda: "pid=0 " not in show(owner, "app@a", "ExecReload"), "the reload begins")
    shell(owner, "systemctl restart --no-block app@b")
    hosts.until(lambda: show(owner, "app@b", "ActiveState") != "active", "the restart begins")
    assert show(owner, "app@a", "MainPID") == server
    shell(owner, f"kill -0 {server}; grep 'frozen 1' /sys/fs/cgroup/*/*/app@a.*/cgroup.events")

    mark = owner.machine.console.stat().st_size
    owner.run("systemd-run sh -c 'sleep 1; systemctl reboot'")
    owner.wait_dead(LIMIT_S)
    console = owner.machine.console.read_bytes()[mark:].decode(errors="replace")
    assert "stopping by force" in console and "sysrq: Resetting" not in console
