"""Restarts, shutdowns and the CPU share of a host that has a watchdog of 10 s."""

import time

import pytest

from tests.vm.cluster import gates, tenant
from tests.vm.cluster.recipes import shell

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


def test_other_programs_keep_most_of_the_cpu(cluster):
    host = cluster.host
    cluster.make_writer(host)
    cluster.ensure_array("raw", "d3", "d4")
    shell(host, "systemctl stop write-files")
    cluster.cpu_share("idle, for comparison")
    shell(host, "mdcadm --action=repair /dev/md/raw")
    time.sleep(5)  # At full speed, the repair leaves a new program too little to be noticed easily.
    shares = [cluster.cpu_share("in a repair")]
    assert cluster.detail("raw").sync is not None
    shell(host, "mdcadm --action=idle /dev/md/raw")
    cluster.lose_storage(("d3", "d4"))
    writing = host.spawn("write", "dd if=/bin/sh of=/dev/md/raw bs=4096 count=1 oflag=direct")
    reading = host.spawn("read", "dd if=/dev/md/raw of=/dev/null bs=1M skip=99 count=1")
    cluster.until(lambda: gates.is_closed(host, "d3"), "the gate holds the write")
    shares.append(cluster.cpu_share("in an outage"))
    cluster.restore_storage(("d3", "d4"))
    assert writing.wait(tenant.SHUTDOWN_S) == reading.wait(tenant.SHUTDOWN_S) == 0
    shell(host, "mdcadm --stop --all-nodes /dev/md/raw; systemctl start write-files")
    cluster.verify()
    assert min(shares) >= 0.7


def test_a_shutdown_without_storage_powers_the_host_off(cluster):
    cluster.make_writer(cluster.peer)
    cluster.lose_storage()
    cluster.until_writes_wait()
    assert tenant.GAVE_UP in cluster.power_off()
    cluster.power_on()
    cluster.verify()
