"""The package on Debian 13's own systemd and mdadm, on two sites with two CPUs a host."""

import pytest

from tests.cluster.support.images import assert_identical
from tests.vm.cluster import packaged, tenant
from tests.vm.cluster.packaged import shell_with_package
from tests.vm.cluster.recipes import LIMIT_S

LAB = tenant.LAB | {"debian13": True, "cpus": 2}
pytestmark = pytest.mark.kernel("6.12")

# An emulated daemon takes 20 s to restart, and four emulated CPUs miss the shipped leases.
SETTINGS = """[driver]
kind = "kernel"
members = ["/dev/mapper/d?"]
[fence]
watchdog = "/dev/watchdog"
[log]
format = "json"
[timing]
watchdog_ms = 45000
heartbeat_ms = 750
lease_ms = 6000
election_min_ms = 6300
election_max_ms = 7500
io_lease_ms = 9000
suspect_ms = 4500
evict_ms = 9600
probe_deadline_ms = 12000
hold_deadline_ms = 15000
apply_deadline_ms = 30000
prepare_deadline_ms = 30000
"""
SETUP = (
    "mdcadm --setup node1,site=east node2,site=west --witness=/dev/mapper/quorum --yes --fix"
    " --sites='east=/dev/mapper/d[13],west=/dev/mapper/d[24]'"
)


class PackagedTenant(tenant.Tenant):
    def __init__(self, lab, package):
        super().__init__(lab)
        self._package = package

    def _install_cluster(self):
        packaged.install(self.lab, self._package)
        self.each("grep ^13 /etc/debian_version; [ $(nproc) = 2 ]")
        self.lab["node1"].write_text("/etc/mdcluster.toml", SETTINGS)
        assert "(examined: node1, node2)" in shell_with_package(self.lab["node1"], SETUP)
        self.until_all_vote()


@pytest.fixture
def cluster(package, lab, request):
    yield from tenant.tenants(lab, request, PackagedTenant, package=package)


def test_a_daemon_is_replaced_while_sync_waits_at_a_gate(cluster):
    cluster.replace_daemon_while_sync_waits()
    assert cluster.daemon_property("NRestarts") == "1"
    assert not cluster.fence_count()


def test_a_site_is_lost_and_returns(cluster):
    cluster.make_writer(cluster.peer)
    cluster.each("sync -f /")
    cluster.peer.power_cut()
    cluster.host.disks["d1"].fail()
    cluster.progress()
    assert "faulty" in [member.state for member in cluster.detail(via="node2").members]
    cluster.host.disks["d1"].heal()
    cluster.power_on()
    cluster.until(lambda: {*cluster.members().values()} == {"in_sync"}, "it returns", LIMIT_S)
    cluster.verify()


def test_a_host_powers_off_without_its_storage_and_with_it(cluster):
    cluster.make_writer(cluster.peer)
    cluster.lose_storage()
    cluster.until_writes_wait()
    assert tenant.GAVE_UP in cluster.power_off(limit_s=2 * tenant.SHUTDOWN_S)
    cluster.power_on()
    cluster.verify()
    cluster.until(lambda: not cluster.detail().crash_repair, "the repair has ended", LIMIT_S)
    assert tenant.GAVE_UP not in cluster.power_off(limit_s=2 * tenant.SHUTDOWN_S)
    assert_identical([*map(cluster.image, tenant.MEMBERS)])
