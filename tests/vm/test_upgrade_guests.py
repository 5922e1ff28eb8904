"""Two libvirt guests that the previous release protects, through a rolling upgrade of its package.

With pytest's `-s`, the line `PAUSE` has the guests' longest pause in the upgrade.
"""

import time
from contextlib import closing

import pytest

from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from mdcluster.version import VERSION
from tests import released
from tests.vm.cluster import machines
from tests.vm.cluster.installed import InstalledCluster
from tests.vm.cluster.machines import NAMES, Hypervisors
from tests.vm.cluster.packaged import shell_with_package as shell
from tests.vm.cluster.upgrades import deliver, follow_the_manual, install_first, until_level

LAB = machines.LAB
pytestmark = pytest.mark.kernel("6.12")


def protect_with_previous_release(hosts, owner):
    machines.install_libvirt(hosts.lab)
    hosts.use_keys()
    with hosts.hiding_self_test():
        InstalledCluster.install(hosts, host_files="systemctl restart libvirtd")
    shell(owner, machines.POOL)
    for name in NAMES:
        machines.define_on_volume(owner, name)
    hosts.start_guests(owner)
    shell(owner, "mdcadm --failover pool --libvirt")
    until_level(hosts, FLOOR_FEATURE_LEVEL)


def test_guests_run_through_an_upgrade_and_are_then_protected(package, tmp_path, lab):
    install_first(lab, released.build_package(tmp_path / "previous", released.PREVIOUS))
    owner, standby = lab.guests
    with closing(Hypervisors(lab)) as hosts:
        protect_with_previous_release(hosts, owner)
        identity, since_s = hosts.identity(owner), time.monotonic()

        deliver(lab, package)
        for host in (standby, owner):
            follow_the_manual(hosts, host)
            hosts.verify(owner)
        until_level(hosts, MAX_FEATURE_LEVEL)
        hosts.until(lambda: machines.stored_definitions(owner, "db"), "db is in the guest area")
        hosts.verify(owner)
        print(f"PAUSE: {hosts.longest_pause_s(since_s):.1f} s")
        assert {hosts.status(name).version for name in hosts.daemons} == {VERSION}

        shell(owner, f"mdcadm --failover-move web {standby.name}")
        hosts.until_counting(standby, ["web"])
        assert not hosts.starts_since(since_s) and not hosts.fenced()
        for host in lab.guests:
            assert "Traceback" not in host.run("journalctl --no-pager -u 'mdcluster*'").out

        owner.power_cut()
        hosts.verify(standby)
        assert hosts.starts_since(since_s) == [("db", standby.name)]
        assert hosts.identity(standby) == identity
