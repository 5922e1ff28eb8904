"""A failover on hosts that stay up: faults that systemd does not report, and moves that do no harm.

The tests share one boot. The address is on a bridge, whose only port is a VLAN.
"""

import pytest

from tests.vm.cluster import database
from tests.vm.cluster.installed import InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = installed_lab_args(64) | {"append": database.LAB["append"]}
pytestmark = pytest.mark.kernel("6.12")
UNIT = """[Service]
ExecStartPre=sh -c 'test ! -e /run/hang || exec sleep infinity'
ExecStart=sh -c 'cd /srv/data; test ! -e /run/crash && exec sleep infinity'
TimeoutStartSec=infinity
Restart=always
RestartSec=5
"""
TRIGGERS = {
    "spool.path": "[Path]\nPathExistsGlob=/srv/data/job-*\n",
    "spool.service": "[Service]\nType=oneshot\n"
    "ExecStart=sh -c 'test ! -e /run/crash-job && rm /srv/data/job-*'\n",
    "greet.socket": "[Socket]\nListenStream=127.0.0.1:7000\nAccept=yes\nTriggerLimitBurst=3\n"
    "TriggerLimitIntervalSec=4\n",
    "greet@.service": "[Service]\nExecStart=echo hello\nStandardOutput=socket\n",
    "broken.socket": "[Socket]\nListenStream=127.0.0.1:7001\n",
    "broken.service": "[Service]\nExecStart=false\n",
}
FSCK = """#!/bin/sh
echo $$ >/run/fsck.pid
while test -e /run/slow; do sleep 1; done
exec /sbin/fsck "$@"
"""
PREPARE = """
chmod +x /usr/local/sbin/fsck
modprobe -a 8021q bridge ipv6; modprobe softdog nowayout=0
ln -s $(ls /dev/watchdog? | tail -1) /dev/softdog
ip link add link eth0 name eth0.7 type vlan id 7; ip link add svc type bridge
ip link set eth0.7 master svc up; ip link set svc up
for name in all svc; do echo 0 >/proc/sys/net/ipv4/conf/$name/promote_secondaries; done
ip address add 10.78.0.{n}/24 dev svc; ip address add fd00::{n}/64 dev svc
"""
PROBE = """
import sys
from mdcluster.failover.parts.address import FloatingAddress, Network
for address in sys.argv[1:]:
    print(FloatingAddress(Network(), address).claimant() or "free")
"""
ADDRESS = "10.78.0.200/24"
HAND_OVER = (
    f"mdcadm --failover data --mount=/srv/data --unit=app --address={ADDRESS} --interface=svc"
)


class Hosts(InstalledCluster):
    def __init__(self, lab):
        super().__init__(lab, watchdog_ms=10_000)
        self._settings += "[failover]\ntimeout_ms = 15000\n"

    def _fencing(self):
        return '[fence]\nwatchdog = "/dev/softdog"\n'

    def install(self):
        for guest in self.lab.guests:
            guest.write_text("/etc/systemd/system/app.service", UNIT)
            for name, text in TRIGGERS.items():
                guest.write_text(f"/etc/systemd/system/{name}", text)
            guest.write_text("/usr/local/sbin/fsck", FSCK)
        self.lab.each(lambda guest: shell(guest, PREPARE.format(n=guest.name[-1])))
        super().install()
        shell(self.lab["node1"], database.MAKE_FILE_SYSTEM + HAND_OVER)

    def group(self):
        return self.detail().failover

    def roles(self):
        owner = self.lab[self.group().owner]
        return owner, self.other(owner)

    def until_runs_on(self, guest):
        def runs():
            group = self.group()
            return (group.state, group.owner, group.has_fault) == ("running", guest.name, False)

        self.until(runs, f"it runs on {guest.name}")

    def until_failed_over(self, guest, cause):
        self.until_runs_on(guest)
        assert cause in self.group().failures[-1].detail


@pytest.fixture
def hosts(lab):
    if not hasattr(lab, "hosts"):
        lab.hosts = Hosts(lab)
        lab.hosts.install()
    lab.hosts.each("rm -f /run/hang /run/crash /run/slow")
    if lab.hosts.group().failures:
        shell(lab["node1"], "mdcadm --failover-resume data")
    return lab.hosts


def test_the_probe_finds_a_neighbour_with_the_address(hosts, lab):
    mac = lab["node2"].read_text("/sys/class/net/svc/address").strip()
    addresses = "10.78.0.2/24", "10.78.0.9/24", "fd00::2/64", "fd00::9/64"
    assert lab["node1"].run(["python", "-c", PROBE, *addresses]).lines == [mac, "free"] * 2


def test_an_ext4_that_goes_on_after_an_error_stays(hosts):
    owner, _ = hosts.roles()
    owner.write_text("/sys/fs/ext4/md_data/trigger_fs_error", "test")
    for _ in range(2):  # Each round of checks restores the address.
        shell(owner, f"ip address del {ADDRESS} dev svc")
        hosts.wait_for(owner, f"ip address | grep {ADDRESS}")
    assert not hosts.group().failures


def test_an_ext4_that_has_turned_read_only_is_checked_and_mounted_again(hosts):
    owner, other = hosts.roles()
    shell(owner, "mount -o remount,errors=remount-ro /srv/data")
    owner.write_text("/sys/fs/ext4/md_data/trigger_fs_error", "test")
    hosts.until_failed_over(other, "the file system on /srv/data")
    shell(other, "touch /srv/data/file")


def test_a_unit_that_restarts_for_ever_moves(hosts):
    owner, other = hosts.roles()
    shell(owner, "touch /run/crash; systemctl kill --kill-whom=main --signal=KILL app")
    hosts.until_failed_over(other, "keeps restarting")


def test_a_busy_or_failing_job_moves_nothing(hosts):
    (owner, _), units = hosts.roles(), ("spool.path", "greet.socket", "broken.socket")
    shell(owner, "mdcadm --failover data --unit=app" + "".join(f" --unit={x}" for x in units))
    epoch = hosts.group().epoch
    shell(owner, "touch /run/crash-job /srv/data/job-1")
    shell(owner, "for port in 7001 7000 7000 7000 7000; do : </dev/tcp/127.0.0.1/$port || :; done")
    for unit in units:
        hosts.wait_for(owner, f"journalctl -u mdcluster-failover | grep '{unit} has started its'")
    shell(owner, "rm /run/crash-job")
    hosts.wait_for(owner, "test ! -e /srv/data/job-1")
    hosts.wait_for(owner, f"systemctl is-active {units[2]} && grep hello </dev/tcp/127.0.0.1/7000")
    assert (hosts.group().epoch, hosts.group().failures) == (epoch, ())
    shell(owner, "mdcadm --failover data --unit=app")


def test_a_start_that_does_not_end_moves(hosts):
    owner, other = hosts.roles()
    shell(owner, "touch /run/hang; sync; systemctl restart --no-block app")
    hosts.until_failed_over(other, "has been idle")


def test_other_users_prevent_a_move_and_are_ended_after_a_fault(hosts):
    owner, other = hosts.roles()
    shell(owner, "mkdir -p /run/bound; mount --bind /srv/data /run/bound")
    shell(owner, "modprobe loop; truncate -s1M /srv/data/image; losetup -f /srv/data/image")
    idle = owner.spawn("idle", "trap '' TERM; cd /run/bound; exec sleep infinity")
    shell(owner, "mount -m -t tmpfs inner /srv/data/inner")
    inner = owner.spawn("inner", "cd /srv/data/inner; exec timeout 0 sleep infinity")
    reader = owner.spawn("reader", "exec tail -f /dev/null </dev/md_data")
    container = owner.spawn("container", "exec unshare -m sh -c ': >/run/in; exec sleep infinity'")
    hosts.wait_for(owner, "test -e /run/in")
    refusal = owner.run(f"mdcadm --failover-move data {other.name}", check=False, timeout_s=LIMIT_S)
    assert all(name in refusal.err for name in ("sleep", "tail", "/run/bound", "loop")), refusal
    assert "timeout" in refusal.err, refusal
    assert idle.poll() is None and hosts.group().state == "running"
    shell(owner, "systemctl stop app")
    hosts.until_failed_over(other, "is not running")
    assert [one.poll() is None for one in (idle, reader, container)] == [False, False, True]
    assert inner.poll() is not None


def test_the_hosts_own_address_survives(hosts):
    owner, other = hosts.roles()
    own, show = f"10.78.0.{owner.name[-1]}/24", "ip -4 address show svc"
    shell(owner, f"ip address del {own} dev svc")
    hosts.wait_for(owner, f"{show} | grep {ADDRESS}")
    shell(owner, f"ip address add {own} dev svc")
    hosts.wait_for(owner, f"{show} | grep '{ADDRESS}.*secondary'")
    shell(owner, f"mdcadm --failover-move data {other.name}")
    assert own in shell(owner, show)
    assert owner.read_text("/proc/sys/net/ipv4/conf/svc/promote_secondaries") == "0\n"


def test_a_long_fsck_is_shown_and_outlives_the_agent(hosts):
    owner, other = hosts.roles()
    shell(other, "touch /run/slow")
    owner.spawn("move", f"mdcadm --failover-move data {other.name}")
    hosts.wait_for(owner, "mdcadm --detail data | grep fsck")
    pid = int(other.read_text("/run/fsck.pid"))
    shell(other, "systemctl restart mdcluster-failover")
    invocation = "_SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID mdcluster-failover)"
    hosts.wait_for(other, f"journalctl {invocation} | grep 'with fsck'")
    shell(other, f"kill -0 {pid} && rm /run/slow")
    hosts.until_runs_on(other)
    assert not hosts.group().failures


@pytest.mark.kernel_logs("source write-protected")  # mount(8) says so on the console.
def test_a_read_only_array_stays_so_in_a_move(hosts):
    owner, other = hosts.roles()
    shell(owner, "mdcadm --failover-remove data; mdcadm --activate data; mdcadm --readonly data")
    shell(owner, HAND_OVER)
    owner, other = hosts.roles()
    shell(owner, f"mdcadm --failover-move data {other.name}")
    assert "Read-only" in shell(other, "touch /srv/data/file", code=1)
    shell(other, "mdcadm --readwrite data")
    hosts.wait_for(other, "touch /srv/data/file")
    assert not hosts.group().failures


def test_without_a_carrier_it_moves_only_to_a_host_that_has_one(hosts):
    owner, other = hosts.roles()
    epoch = hosts.group().epoch
    hosts.each("ip link set eth0.7 down")
    hosts.until(lambda: hosts.group().has_fault, "the fault is reported")
    assert "no carrier" in hosts.group().problem
    hosts.until(lambda: hosts.status(other.name).health != "healthy", "the health shows it")
    assert hosts.group().epoch == epoch
    shell(other, "ip link set eth0.7 up")
    hosts.until_runs_on(other)
    shell(owner, "ip link set eth0.7 up")
    hosts.until(lambda: not hosts.group().problem, "both hosts could serve it")


def test_the_owner_outlives_an_idle_writer_whose_cable_is_pulled(hosts):
    """This test comes last, because User-Mode Linux cannot bring the link up again."""
    owner, other = hosts.roles()
    hosts.make_writer(other)
    shell(other, "ip link set eth0 down")
    hosts.until(lambda: hosts.status(owner.name).writer == owner.name, "the owner is the writer")
    hosts.wait_for(owner, f"ip address | grep {ADDRESS} && touch /srv/data/last && sync /srv/data")
    assert hosts.status(owner.name).failovers[0].owner == owner.name
