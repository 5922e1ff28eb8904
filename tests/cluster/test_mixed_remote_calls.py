"""Daemons of this release and of the previous one answer each other's remote calls."""

import pytest

from tests import released
from tests.cluster.support.commands import assert_succeeded, mdcadm, refusal
from tests.cluster.support.guests import Hypervisors
from tests.cluster.support.mixed_releases import CURRENT_PYTHON, ReleaseDaemon

pytestmark = pytest.mark.cluster


class MixedHypervisors(Hypervisors):
    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        return ReleaseDaemon(name, plain.base, plain.clusterips, port)


@pytest.mark.parametrize("old_nodes", ["a", pytest.param("bc", marks=pytest.mark.soak)])
def test_guests_are_checked_copied_and_migrated_between_the_releases(tmp_path, old_nodes):
    """The guests begin on a, and c gets the commands."""
    old = released.install(tmp_path / "old", released.PREVIOUS)
    with MixedHypervisors(tmp_path) as cluster:
        for daemon in cluster.daemons.values():
            daemon.python = old
        cluster.start_all()
        cluster.protect("web", "db")
        for node in sorted(cluster.daemons.keys() - set(old_nodes)):
            cluster[node].stop()
            cluster[node].python = CURRENT_PYTHON
            cluster[node].start()
            cluster.writer()
        cluster.until(lambda: mdcadm(cluster, "c", "--cluster", "--test").returncode == 0, "health")
        if "a" not in old_nodes:  # Its restart has moved the guests.
            cluster.command("--failover-move", "r", "a")
        cluster.until_write_on("a", "web", "db")
        boots = cluster.libvirt["b"].boots("web")
        cluster.libvirt["a"].virsh("suspend", "db")
        assert "the guest db is paused" in refusal(cluster, "c", "--failover-move", "r", "b")
        cluster.libvirt["a"].virsh("resume", "db")
        assert "running on b" in cluster.command("--failover-move", "r", "b")
        cluster.until_write_on("b", "web", "db")
        assert cluster.libvirt["b"].boots("web") == boots
        assert_succeeded(mdcadm(cluster, "c", "--sync-speed=1000"))
        assert "cannot be read" not in cluster.report("--doctor")
        for daemon in cluster.daemons.values():
            assert "Traceback" not in daemon.log_text
