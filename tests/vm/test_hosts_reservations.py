"""Restarts, shutdowns and a busy CPU on a host that is fenced by reservations."""

import pytest

from tests.vm.cluster import tenant
from tests.vm.cluster.recipes import shell

LAB = tenant.ISCSI_LAB
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab, request, round_):
    yield from tenant.tenants(lab, request, tenant.IscsiTenant)


@pytest.mark.parametrize("role", ["writer", "follower"])
def test_a_slow_restart_gets_nobody_preempted(cluster, role):
    cluster.restart_slowly(role)


def test_a_host_that_dies_in_its_restart_is_preempted_and_can_shut_down(cluster):
    cluster.make_writer(cluster.peer)
    cluster.announce_and_stay_away()
    assert cluster.until_fenced() > 30
    shell(cluster.host, "systemctl start --no-block mdclusterd")
    cluster.wait_for(cluster.host, "journalctl -b -u mdclusterd | grep 'node2 is fenced'")
    cluster.until_writes_wait()
    console = cluster.power_off()
    assert tenant.GAVE_UP in console
    assert "frozen action in progress" not in console, "blkdeactivate waits for the array"
    cluster.power_on()
    cluster.verify()


def test_a_busy_writer_of_eight_luns_keeps_its_members(cluster):
    cluster.use_all_luns()
    cluster.make_writer(cluster.host)
    cluster.keep_cpu_busy()
    cluster.verify()
