"""Restarts, shutdowns and a busy CPU on a host that has a watchdog of 10 s."""

import pytest

from tests.vm.cluster import tenant

LAB = tenant.LAB
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab, request, round_):
    yield from tenant.tenants(lab, request, watchdog_ms=10_000)


@pytest.mark.parametrize("role", ["writer", "follower"])
def test_a_slow_restart_resets_no_host(cluster, role):
    cluster.restart_slowly(role)
    assert cluster.host.read_text("/sys/class/watchdog/watchdog0/timeout") == "10\n"


def test_a_host_that_dies_in_its_restart_is_reset_before_it_counts_as_fenced(cluster):
    cluster.make_writer(cluster.peer)
    cluster.announce_and_stay_away()
    cluster.until_fenced()
    assert not cluster.host.alive
    cluster.power_on()
    cluster.verify()


def test_a_busy_host_survives_a_repair_and_an_outage(cluster):
    cluster.make_writer(cluster.host)
    with cluster.raw_array():
        with cluster.repairing_raw():
            cluster.keep_cpu_busy()
        with cluster.outage_of_raw():
            cluster.keep_cpu_busy()
    cluster.verify()


def test_a_shutdown_without_storage_powers_the_host_off(cluster):
    cluster.make_writer(cluster.peer)
    cluster.lose_storage()
    cluster.until_writes_wait()
    assert tenant.GAVE_UP in cluster.power_off()
    cluster.power_on()
    cluster.verify()
