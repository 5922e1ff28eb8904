"""The gates never hang a host, and its daemon can always be replaced. Fencing is by an agent."""

import time

import pytest

from tests.vm.cluster import gates, tenant
from tests.vm.cluster.recipes import shell
from tests.vm.cluster.tenant import GAVE_UP
from tests.vm.lab.fencing import FenceMode

LAB = tenant.LAB
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab, request, round_):
    yield from tenant.tenants(lab, request)


def test_a_daemon_is_replaced_while_sync_waits_at_a_gate(cluster):
    cluster.lab.fence.mode = FenceMode.FAILS  # an emulated daemon may start too slowly
    cluster.replace_daemon_while_sync_waits()


@pytest.mark.parametrize("role", ["writer", "follower"])
def test_a_slow_restart_gets_nobody_fenced(cluster, role):
    cluster.restart_slowly(role)
    assert not cluster.fenced()


def test_a_host_that_dies_in_its_restart_is_fenced(cluster):
    cluster.announce_and_stay_away()
    cluster.host.freeze()
    assert cluster.until(lambda: not cluster.host.alive, "the agent switches it off") > 30
    cluster.until_fenced()
    cluster.power_on()
    cluster.verify()


def test_mdadms_monitor_survives_a_failed_member(cluster):
    host = cluster.host
    shell(host, "mkdir -p /etc/mdadm; echo PROGRAM /bin/true >/etc/mdadm/mdadm.conf")
    shell(host, "systemctl restart mdmonitor; mdcadm /dev/md/data --fail /dev/mapper/d2")
    crashed = host.run("mdadm --monitor --scan --oneshot", check=False)
    print(f"without --no-sharing: exit code {crashed.rc}")
    shell(host, "systemctl start mdmonitor-oneshot; systemctl is-active mdmonitor")
    cluster.repair("data")
    cluster.verify()


def test_a_shutdown_in_a_short_outage_is_clean(cluster):
    def restore():
        time.sleep(10)
        cluster.restore_storage()

    cluster.host.run("echo unsynced >/srv/data/last")
    cluster.lose_storage()
    cluster.until_writes_wait()
    assert GAVE_UP not in cluster.power_off(restore)
    assert not cluster.fenced()
    cluster.power_on()
    cluster.verify()
    assert cluster.host.read_text("/srv/data/last") == "unsynced\n"


def test_a_shutdown_without_a_quorum_ends(cluster):
    cluster.peer.power_cut()
    cluster.host.disks["quorum"].fail()
    cluster.until_writes_wait()
    assert GAVE_UP in cluster.power_off()
    cluster.power_on()
    cluster.verify()


def test_a_shutdown_without_storage_or_daemon_ends(cluster):
    host = cluster.host
    cluster.lab.fence.mode = FenceMode.FAILS
    shell(host, "systemctl stop mdclusterd")
    cluster.lose_storage()
    cluster.until_writes_wait()
    assert gates.is_closed(host, "d1")
    idle = "awk '/^cpu / {print $5 + $6}' /proc/stat"
    before, after = map(int, host.run(f"{idle}; sleep 3; {idle}").lines)
    assert after > before, "a closed gate keeps the CPU busy"
    assert GAVE_UP in cluster.power_off()
    cluster.lab.fence.reset()
    cluster.until_fenced()
    cluster.power_on()
    cluster.verify()
