"""PostgreSQL behind a floating address loses no acknowledged commit, with no command typed.

Each test prints the client's longest wait, which includes PostgreSQL's own stop and start.
Run `TestWatchdog` under QEMU, because User-Mode Linux logs a warning whenever softdog resets it.
Its power cut, like that of `TestShortTimings`, resets no host.
"""

import json
import time
from contextlib import contextmanager

import pytest

from tests.vm.cluster import database
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = database.LAB
pytestmark = [pytest.mark.kernel("6.12"), pytest.mark.kernel_logs("blocked for more than")]
AGENT = "mdcluster-failover"
IPV6 = """
import ipaddress, sys
from mdcluster.failover.host.network import InterfaceAddress, Network
one = InterfaceAddress(Network().interfaces()["eth0"], ipaddress.ip_interface("fd00::200/64"))
getattr(Network(), sys.argv[1])(one)
"""


@pytest.fixture
def hosts(lab, request):
    """A test that has passed leaves its cluster to the next."""
    hosts, lab.database = getattr(lab, "database", None), None
    if hosts is None or hosts.fencing != request.cls.fencing:
        if lab["node3"].run("test -e /etc/used", check=False).ok:
            lab.reset()
        lab["node3"].write_text("/etc/used", "")
        hosts = database.DatabaseCluster(lab, request.cls.fencing)
        try:
            hosts.install()
        except Exception:
            print(hosts.logs())
            raise
    failures = request.session.testsfailed
    yield hosts
    if request.session.testsfailed == failures:
        lab.database = hosts


@contextmanager
def committing(hosts, fault):
    client = database.Committer(hosts)
    client.start()
    client.until_served()
    yield client
    print(f"TAKEOVER {hosts.fencing}, {fault}: {client.longest_pause_s():.1f} s")
    hosts.until_healthy()
    client.verify()


def forecast_without(hosts, owner):
    """Return the outcome for the array, once the facts are known. Any note is printed."""

    def ask():
        command = f"mdcadm --what-if {owner.name} --json"
        document = json.loads(hosts.other(owner).run(command, check=False).out or "{}")
        print(*(note["reason"] for note in document.get("notes", ())), sep="\n")
        return [row["outcomes"][0] for row in document.get("rows", ()) if row["kind"] == "host"]

    hosts.until(lambda: any(one["verdict"] != "unknown" for one in ask()), "a forecast", LIMIT_S)
    return ask()[0]


def is_owner(hosts, guest):
    return hosts.status(guest.name).failovers[0].owner == guest.name


class TestDailyWork:
    fencing = "reservations"

    def test_planned_moves(self, hosts):
        for _ in range(2):
            owner, other = hosts.roles()
            with committing(hosts, "planned move") as client:
                shell(owner, f"mdcadm --failover-move /dev/md/data {other.name}")
                client.until_served(by=other)
        steps = f"journalctl -n24 -o short-precise -u {AGENT} -u {hosts.unit} -u srv-data.mount"
        print(*(guest.run(steps).out for guest in hosts.lab.guests), sep="\n")

    def test_the_other_host_cannot_start_the_unit_and_the_doctor_sees_a_start_at_boot(self, hosts):
        _, other = hosts.roles()
        assert "Assertion failed" in shell(other, f"systemctl start {hosts.unit}", code=1)
        shell(other, "systemctl add-wants --runtime multi-user.target postgresql.service")
        found = other.run("mdcadm --doctor --json", check=False, timeout_s=LIMIT_S).out
        link = "/run/systemd/system/multi-user.target.wants/postgresql.service"
        shell(other, f"rm {link}; systemctl daemon-reload")
        assert f"{hosts.unit} starts at boot through postgresql.service" in found
        assert found.count("the failover of data: ") == 1

    def test_restarts_move_nothing(self, hosts):
        owner, _ = hosts.roles()
        with committing(hosts, "restarts") as client:
            shell(owner, f"systemctl restart {hosts.unit}")
            server = hosts.main_pid(owner, hosts.unit)
            shell(owner, f"systemctl kill --kill-whom=main --signal=KILL {AGENT}")
            shell(owner, "systemctl restart mdclusterd")
            client.until_served(by=owner)
        assert hosts.main_pid(owner, hosts.unit) == server

    def test_the_server_pauses_without_a_writer_and_goes_on(self, hosts):
        owner, _ = hosts.roles()
        server = hosts.main_pid(owner, hosts.unit)
        with committing(hosts, "no writer") as client:
            hosts.each("systemctl kill --kill-whom=main --signal=STOP mdclusterd")
            hosts.until_paused(owner)
            hosts.each("systemctl kill --kill-whom=main --signal=CONT mdclusterd")
            client.until_served(by=owner)
        assert hosts.main_pid(owner, hosts.unit) == server

    def test_a_stop_of_the_daemon_moves_the_server(self, hosts):
        owner, other = hosts.roles()
        with committing(hosts, "stopped daemon") as client:
            shell(owner, "systemctl stop mdclusterd")
            client.until_served(by=other)
            shell(owner, "systemctl start mdclusterd")
        assert hosts.detail().failover.cause == "shutdown"

    def test_a_crashed_unit_moves(self, hosts):
        owner, other = hosts.roles()
        with committing(hosts, "crashed unit") as client:
            shell(owner, f"systemctl kill --kill-whom=main --signal=KILL {hosts.unit}")
            client.until_served(by=other)
        assert hosts.detail().failover.cause == "service_failed"

    def test_an_ipv6_address_is_added_announced_and_removed(self, hosts):
        host, neighbour = hosts.lab["node1"], hosts.outside
        for guest in (host, neighbour):
            guest.run("modprobe ipv6")
        neighbour.run("ip neigh replace fd00::200 lladdr 02:00:00:00:00:01 dev eth0 nud stale")
        host.run(["python", "-c", IPV6, "add"])
        assert "fd00::200/64" in host.run("ip address show deprecated").out

        def is_known():
            host.run(["python", "-c", IPV6, "announce"])
            return host.machine.mac in neighbour.run("ip neigh show fd00::200").out

        hosts.until(is_known, "the neighbour's cache is updated")
        host.run(["python", "-c", IPV6, "remove"])
        assert "fd00::200" not in host.run("ip address").out


class PowerCuts:
    def test_power_cut_of_the_owner(self, hosts):
        owner, other = hosts.roles()
        hosts.make_writer(owner)
        with committing(hosts, "power cut") as client:
            forecast = forecast_without(hosts, owner)
            assert (forecast["verdict"], forecast["nodes"]) == ("moves", [other.name]), forecast
            began_s = time.monotonic()
            owner.power_cut()
            hosts.until(lambda: is_owner(hosts, other), "the successor begins to start", LIMIT_S)
            took_s = time.monotonic() - began_s
            print(f"FORECAST {hosts.fencing}: {forecast['time_ms']} ms, real: {took_s:.1f} s")
            client.until_served(by=other)


class HostLosses(PowerCuts):
    def test_loss_of_the_owners_site(self, hosts):
        owner, other = hosts.roles()
        hosts.make_writer(owner)
        with committing(hosts, "site loss") as client:
            owner.power_cut()
            hosts.switch_box(owner, on=False)
            client.until_served(by=other)
            hosts.switch_box(owner, on=True)

    def test_cut_link(self, hosts):
        """The owner's site wins, although the writer is at the other."""
        owner, other = hosts.roles()
        hosts.make_writer(other)
        with committing(hosts, "cut link, no move") as client:
            hosts.switch_link(on=False)
            hosts.until(lambda: hosts.status(owner.name).writer == owner.name, "the owner wins")
            client.until_served(by=owner)
            hosts.switch_link(on=True)

    def test_cut_link_to_the_preferred_site(self, hosts):
        """The preferred site wins. The client still reaches both."""
        owner, other = hosts.roles()
        hosts.make_writer(other)
        shell(other, f"sed -i '/ {other.name} /s/$/ preferred/' /etc/clusterips; mdcadm --reload")
        with committing(hosts, "cut link") as client:
            fences = hosts.fences_by(other)
            hosts.switch_link(on=False)
            hosts.until_paused(owner)
            assert hosts.fences_by(other) == fences
            client.until_served(by=other)
            assert hosts.fencing != "watchdog" or not owner.alive
            shell(other, "sed -i 's/ preferred//' /etc/clusterips; mdcadm --reload")
            hosts.switch_link(on=True)
            owner.wait_dead(LIMIT_S)


class TestReservations(HostLosses):
    fencing = "reservations"

    def test_killed_daemon(self, hosts):
        owner, _ = hosts.roles()
        server = hosts.main_pid(owner, hosts.unit)
        with committing(hosts, "killed daemon") as client:
            shell(owner, "systemctl kill --kill-whom=main --signal=KILL mdclusterd")
            hosts.until_all_vote()
            client.until_served(by=owner)
        assert hosts.main_pid(owner, hosts.unit) == server

    def test_reboot(self, hosts):
        owner, other = hosts.roles()
        with committing(hosts, "reboot") as client:
            owner.run("systemd-run sh -c 'sleep 1; systemctl reboot'")
            client.until_served(by=other)
            owner.wait_dead(LIMIT_S)
        assert hosts.detail().failover.cause == "shutdown"

    @pytest.mark.kernel_logs("soft lockup", "detected stall")
    def test_frozen_owner_that_wakes_up(self, hosts):
        owner, other = hosts.roles()
        with committing(hosts, "frozen owner") as client, hosts.rebooting_itself(owner):
            owner.freeze()
            try:
                client.until_served(by=other)
            finally:
                owner.thaw()

    def test_only_the_owner_loses_the_storage(self, hosts):
        """With a write in flight the owner cannot unmount, so it is fenced and reboots."""
        owner, other = hosts.roles()
        hosts.make_writer(other)
        fences = hosts.fences_by(other)
        with committing(hosts, "storage loss") as client:
            hosts.switch_paths(owner, *database.BOX_OF.values(), on=False)
            client.until_served(by=other)
            hosts.switch_paths(owner, *database.BOX_OF.values(), on=True)
            if hosts.fences_by(other) > fences:
                owner.wait_dead(LIMIT_S)
        assert hosts.detail().failover.cause == "storage_lost"

    def test_power_cut_of_everything(self, hosts, lab):
        client = database.Committer(hosts)
        client.start()
        client.until_served()
        hosts.lab.each(lambda guest: guest.power_cut())
        client.stop()  # Its record is in the memory of the boxes' guest.
        hosts.outside.restart()
        hosts.export()
        began_s = time.monotonic()
        lab.start()
        client.start()
        client.until_served()
        print(f"TAKEOVER {hosts.fencing}, from power-on: {time.monotonic() - began_s:.1f} s")
        hosts.until_healthy()
        client.verify()


class TestWatchdog(HostLosses):
    fencing = "watchdog"


class TestShortTimings(PowerCuts):
    fencing = "short watchdog"
