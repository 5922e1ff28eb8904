"""Guests in a rolling upgrade from the previous release, and guests that release 0.9 has stored.

The arrays of the embedded driver end with their daemon, so a host's guests migrate away before it
is upgraded.
"""

import signal
import sys

import pytest

from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.failover.guests.pool.sets import StoredSets, failovers_with_sets
from tests import released
from tests.cluster.support.commands import create
from tests.cluster.support.fork_server import run
from tests.cluster.support.guests import DISKS, Hypervisors
from tests.cluster.support.harness import Cluster
from tests.cluster.support.mixed_releases import CURRENT_PYTHON, ReleaseDaemon
from tests.support.mock_libvirt import guest_xml

pytestmark = pytest.mark.cluster

RELEASE_WITH_SETS = "f248598c"


class Upgrading(Hypervisors):
    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        return ReleaseDaemon(name, plain.base, plain.clusterips, port)

    def set_up(self, commit, *options):
        """Have that release run web on a, and leave db off."""
        self.old_python = released.install(self.base / commit, commit)
        for daemon in self.daemons.values():
            daemon.python = self.old_python
        Cluster.start_all(self)
        images = [self.image(x, 8) for x in "xy"]
        create(self, "a", "r", images, "--assume-clean", "--exclusive", *options)
        for guest in ("web", "db"):
            self.libvirt["a"].define(guest_xml(guest, DISKS[guest]))
        self.old_command("--failover", "r", "--guest=web,db", "--prefer=a,b")
        self.until_write_on("a", "web", "db")
        self.libvirt["a"].virsh("shutdown", "db")
        self.until_states(web="running", db="off")

    def old_command(self, *words):
        socket = f"--socket={self['a'].socket}"
        done = run([*self.old_python, "-m", "mdcluster.tools.mdcadm", socket, *words])
        assert done.returncode == 0, done.stderr

    def upgrade(self, node):
        assert self[node].stop() == 0
        self.start_with(CURRENT_PYTHON, node)

    def start_with(self, python, nodes):
        for node in nodes:
            self[node].python = python
            self[node].start()
        self.writer()

    def cut_power(self):
        daemons = self.live_daemons
        for daemon in daemons:
            daemon.signal(signal.SIGKILL)
        for daemon in daemons:
            daemon.wait_exit()
        self.until(lambda: self.running() == {}, "the guests have ended")

    def edit(self, node, mib):
        """Change the definitions, the UEFI variables and the TPM states."""
        for guest in ("web", "db"):
            self.libvirt[node].define(guest_xml(guest, DISKS[guest], mib=mib))
            self.libvirt[node].set_state(guest, f"edit {mib}")

    def until_edit_runs(self, mib):
        self.until(lambda: self.group().state == "running", "the failover runs")
        libvirt = self.libvirt[owner := self.group().owner]
        self.until_write_on(owner, "web")
        self.until_states(web="running", db="off")
        for guest in ("web", "db"):
            xml = guest_xml(guest, DISKS[guest], mib=mib)
            self.until(lambda x=guest, y=xml: libvirt.definition(x).endswith(y), "it is restored")
            assert libvirt.state(guest) == (f"edit {mib}",) * 2

    def until_sets_have(self, mib):
        def has_edit(state_dir):
            (key,) = failovers_with_sets(state_dir)
            found = map(StoredSets(state_dir, key).newest, ("web", "db"))
            return all(one and one.bundle.domain.memory_kib == mib * 1024 for one in found)

        self.until(lambda: all(has_edit(x.state_dir) for x in self.live_daemons), "all have it")

    def until_sets_are_deleted(self):
        folders = [daemon.state_dir for daemon in self.live_daemons]
        self.until(lambda: not any(map(failovers_with_sets, folders)), "the sets are deleted")

    def refusal(self, node):
        files = f"--config={self[node].config}", f"--clusterips={self[node].clusterips}"
        return run(
            [sys.executable, "-m", "mdcluster.upgrade_check", f"--name={node}", *files]
        ).stderr


@pytest.fixture
def cluster(tmp_path):
    with Upgrading(tmp_path) as made:
        yield made


def test_a_rolling_upgrade_restarts_no_guest(cluster):
    cluster.set_up(released.PREVIOUS)
    cluster.edit("a", 65)
    assert not cluster.refusal("a")
    # The guests go from an old host to a new one, back to an old one, and to a new one again.
    for upgraded, target in ("bb", "ac"):
        cluster.upgrade(upgraded)
        cluster.command("--failover-move", "r", target)
        cluster.until_write_on(target, "web")
    cluster.command("--failover-move", "r", "a")
    cluster.upgrade("c")
    cluster.until(lambda: cluster["a"].status().feature_level == MAX_FEATURE_LEVEL, "it rises")
    cluster.until_edit_runs(65)
    assert [one.boots("web") for one in cluster.libvirt.values()] == [1, 0, 0]
    assert not cluster.group().failures
    assert not any("Traceback" in daemon.log_text for daemon in cluster.daemons.values())


def test_guests_of_0_9_start_on_another_host_from_the_last_owners_files(cluster):
    cluster.set_up(RELEASE_WITH_SETS)
    cluster.old_command("--failover-stop", "r")
    cluster.cut_power()
    cluster.edit("a", 65)  # No set has this.
    assert not cluster.refusal("a")
    cluster.start_with(CURRENT_PYTHON, "abc")
    cluster.command("--failover-move", "r", "b")
    cluster.until_edit_runs(65)
    cluster.until_sets_are_deleted()
    cluster.command("--failover-move", "r", "c")
    cluster.until_write_on("c", "web")
    assert cluster.libvirt["c"].boots("web") == 0


def test_guests_of_0_9_start_after_a_power_cut_without_their_last_owner(cluster):
    cluster.set_up(RELEASE_WITH_SETS)
    cluster.edit("a", 65)
    cluster.old_command("--failover-stop", "r")
    cluster.old_command("--failover-resume", "r")
    cluster.until_sets_have(65)
    cluster.cut_power()
    cluster.start_with(CURRENT_PYTHON, "bc")
    cluster.until(lambda: cluster.group().owner in ("b", "c"), "the conversion begins")
    cluster.cut_power()
    cluster.start_with(CURRENT_PYTHON, "bc")
    cluster.until_edit_runs(65)
    cluster.until_sets_are_deleted()


def test_a_rolling_upgrade_is_refused_while_guests_run_from_sets(cluster):
    cluster.set_up(RELEASE_WITH_SETS, "--data-offset=2440K")  # The guest area has no room.
    cluster.cut_power()
    cluster.start_with(released.install(cluster.base / "previous", released.PREVIOUS), "abc")
    cluster.until(lambda: "mdcadm --failover-stop r" in cluster.refusal("b"), "it is refused")
    assert "the guests of the failover of r need" in cluster.refusal("b")
