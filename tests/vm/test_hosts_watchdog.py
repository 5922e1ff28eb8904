"""Restarts and shutdowns of a host that has a watchdog of 10 s."""

import pytest

from tests.vm.cluster import tenant

LAB = tenant.LAB
pytestmark = pytest.mark.kernel("6.12")


@pytest.fixture
def cluster(lab, request):
    yield from tenant.tenants(lab, request, watchdog_ms=10_000)


@pytest.mark.parametrize("role", ["writer", "follower"])
def test_a_slow_restart_resets_no_host(cluster, role):
    cluster.make_writer(cluster.host if role == "writer" else cluster.peer)
    cluster.restart_slowly()
    cluster.verify()
    assert cluster.host.read_text("/sys/class/watchdog/watchdog0/timeout") == "10\n"


def test_a_shutdown_without_storage_powers_the_host_off(cluster):
    cluster.make_writer(cluster.peer)
    cluster.lose_storage()
    cluster.until_writes_wait()
    assert "ending all programs" in cluster.power_off()
    cluster.switch_on()
    cluster.verify()
