"""A failover of guests that release 0.9 has set up, during and after a rolling upgrade.

The arrays of the embedded driver end with their daemon, so an owner's guests move before it is
upgraded.
"""

import random
import select
import shutil
import signal

import pytest

from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.failover.guests.bundles import expanded
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.guests.sets import StoredSets, failovers_with_sets
from mdcluster.failover.model.records import Mailbox
from tests import released
from tests.cluster.support.commands import create, refusal
from tests.cluster.support.fork_server import run
from tests.cluster.support.guests import DISKS, Hypervisors
from tests.cluster.support.harness import TIMEOUT_S, Cluster
from tests.cluster.support.mixed_releases import CURRENT_PYTHON, ReleaseDaemon
from tests.cluster.support.old_agents import old_agent
from tests.support.mock_libvirt import guest_xml

pytestmark = pytest.mark.cluster

RELEASE = "f248598c"
DELAY = "fence_delay_ms = 3000"


class Upgrading(Hypervisors):
    def __init__(self, base, old_python):
        super().__init__(base)
        for daemon in self.daemons.values():  # An agent is replaced only under a long lease.
            daemon.config.write_text(
                daemon.config.read_text().replace(DELAY, "fence_delay_ms = 6500")
            )
        self.old_python, self._edits = old_python, dict.fromkeys(("web", "db"), 0)

    def _daemon(self, name, port):
        plain = super()._daemon(name, port)
        return ReleaseDaemon(name, plain.base, plain.clusterips, port)

    def set_up(self, *options):
        """Have release 0.9 run web on a, and leave db off."""
        for daemon in self.daemons.values():
            daemon.python = self.old_python
        Cluster.start_all(self)
        images = [self.image(x, 8) for x in "xy"]
        create(self, "a", "r", images, "--assume-clean", "--exclusive", *options)
        for guest, disk in DISKS.items():
            self.libvirt["a"].define(guest_xml(guest, disk))
        done = self.old_mdcadm("a", "--failover", "r", "--guest=web,db", "--prefer=a,b")
        assert done.returncode == 0, done.stderr
        self.until_write_on("a", "web", "db")
        self.libvirt["a"].virsh("shutdown", "db")
        self.until_states(web="running", db="off")

    def old_mdcadm(self, node, *words):
        socket = f"--socket={self[node].socket}"
        return run([*self.old_python, "-m", "mdcluster.tools.mdcadm", socket, *words])

    def install(self, *nodes, python=CURRENT_PYTHON):
        for node in nodes:
            if self[node].alive:
                assert self[node].stop() == 0
            self[node].python = python
            self[node].start()
            self.writer()

    def hold_level(self, node):
        config = self[node].config
        config.write_text(f"{config.read_text()}[policy]\nfeature_level_max = 9\n")

    def edit(self, node, guests=("web", "db")):
        """Change the definitions, the UEFI variables and the TPM states."""
        for guest in guests:
            self._edits[guest] += 1
            self.libvirt[node].define(self._xml(guest))
            self.libvirt[node].set_state(guest, self._state(guest))

    def _xml(self, guest):
        return guest_xml(guest, DISKS[guest], mib=64 + self._edits[guest])

    def _state(self, guest):
        return f"edit {self._edits[guest]}"

    def until_spread(self, node):
        def has_edits():
            (key,) = failovers_with_sets(state_dir := self[node].state_dir)
            newest = StoredSets(state_dir, key).newest(("web", "db"))
            found = {x: (one.xml, expanded(one.variables)) for x, (_, one) in newest.items()}
            return found == {x: (self._xml(x), self._state(x).encode()) for x in ("web", "db")}

        self.until(has_edits, f"{node} has the last edit")

    def until_current_on(self, node, *others):
        """Wait until web and the `others` run there, and libvirt has the last edit."""
        libvirt = self.libvirt[node]
        self.until_write_on(node, "web", *others)
        self.until(lambda: libvirt.definition("db").endswith(self._xml("db")), "db is restored")
        assert libvirt.definition("web").endswith(self._xml("web"))
        assert all(libvirt.state(x) == (self._state(x),) * 2 for x in ("web", "db"))
        self.until_states(web="running", db="off", **dict.fromkeys(others, "running"))

    def move(self, node, *options):
        """Move the guests right after an edit, and check that only a cold move restarts them."""
        boots = self.libvirt[node].boots("web")
        self.edit(self.group().owner)
        self.command("--failover-move", "r", node, *options)
        self.until_current_on(node)
        assert self.libvirt[node].boots("web") == boots + len(options)

    def take_over(self, node):
        """Kill the owner after an edit, and start it again once `node` runs the guests."""
        self.edit(owner := self.group().owner)
        self.until_spread(node)
        self[owner].kill()
        self.until_current_on(node)
        self[owner].start()
        self.writer()

    def until_migrated(self):
        dirs = [daemon.state_dir for daemon in self.live_daemons]
        self.until(lambda: not any(map(failovers_with_sets, dirs)), "the sets are deleted")
        assert {one.status().feature_level for one in self.live_daemons} == {MAX_FEATURE_LEVEL}

    def assert_no_alarm(self):
        assert "guest" not in self.report("--doctor")

    def agent_pid(self, node):
        return int((Mailbox(self[node].socket.parent).directory / "pid").read_text() or 0)

    def old_agent(self, node):
        return old_agent(self, self.old_python, node)


@pytest.fixture(scope="module")
def old_python(tmp_path_factory):
    return released.install(tmp_path_factory.mktemp("old"), RELEASE)


@pytest.fixture
def cluster(tmp_path, old_python):
    with Upgrading(tmp_path, old_python) as made:
        made.set_up()
        yield made


@pytest.mark.extended
def test_a_rolling_upgrade_restarts_no_guest_and_brings_all_into_the_guest_area(cluster):
    b = cluster.libvirt["b"]
    cluster.install("b")
    cluster.move("b")
    pid = b.pid("web")
    with cluster.old_agent("b") as agent:
        # The next agent may come at any moment, and restores a guest that is off from its set.
        cluster.edit("b", ["web"])
        assert agent.wait(TIMEOUT_S) == -signal.SIGTERM
    cluster.until_spread("c")
    # Without access to the daemon, the hook misses this guest, like a host that has no hook.
    b.define(guest_xml("mail", DISKS["mail"]))
    b.virsh("start", "mail")
    permits = Permits(Mailbox(cluster["b"].socket.parent).directory)
    assert not permits.has("r", GuestMark.TAKES_GUESTS)

    cluster.install("a", "c")
    cluster.until_migrated()
    cluster.until_current_on("b", "mail")
    assert (b.pid("web"), b.boots("web"), b.boots("db")) == (pid, 0, 0)
    cluster.until(lambda: permits.has("r", GuestMark.TAKES_GUESTS), "new guests may start")
    cluster.command("--failover-move", "r", "c", "--cold")
    cluster.until_current_on("c", "mail")


@pytest.mark.soak
def test_a_failover_that_is_stopped_during_the_upgrade_starts_on_a_former_standby(cluster):
    cluster.command("--failover-stop", "r")
    cluster.install("a", "b", "c")
    cluster.edit("a")
    cluster.until_spread("b")
    cluster.assert_no_alarm()
    assert "has run once" in refusal(cluster, "b", "--failover", "r", "--guest=web,mail")
    assert cluster["a"].stop() == 0
    cluster.command("--failover-resume", "r")
    cluster.until_current_on("b")
    cluster.install("a")
    cluster.until_migrated()


@pytest.mark.soak
@pytest.mark.parametrize("options", [(), ("--cold",)])
def test_moves_between_the_releases_and_between_new_hosts_take_the_current_files(cluster, options):
    cluster.install("b", "c")
    for node in "bcabacb":
        cluster.move(node, *options)
    cluster.assert_no_alarm()


@pytest.mark.soak
def test_takeovers_between_the_releases_and_between_new_hosts_take_the_current_files(cluster):
    cluster.hold_level("c")
    cluster.install("b", "c")
    cluster.take_over("b")
    cluster.take_over("a")
    cluster.edit("a")
    cluster.install("a")
    cluster.until_current_on("b")
    cluster.take_over("a")

    cluster.edit("a")
    cluster.install("b", python=cluster.old_python)
    cluster.install("a", python=cluster.old_python)
    cluster.until_current_on("b")


@pytest.mark.soak
def test_a_new_host_without_the_committed_set_starts_no_guest(cluster):
    cluster.install("b", "c")
    cluster.edit("a")
    cluster.until_spread("b")
    for node in "bc":
        shutil.rmtree(guests := cluster[node].state_dir / "guests")
        guests.touch()  # No bundle can be stored again.
    cluster["a"].kill()
    failures = lambda: " ".join(one.detail for one in cluster.group().failures)  # noqa: E731
    cluster.until(lambda: "this host lacks" in failures(), "the start fails")
    assert cluster.running() == {}


@pytest.mark.soak
def test_a_lost_state_directory_stops_no_guest_that_a_new_agent_takes_over(cluster):
    b = cluster.libvirt["b"]
    cluster.install("b")
    cluster.move("b")
    pid = b.pid("web")
    with cluster.old_agent("b") as agent:
        shutil.rmtree(guests := cluster["b"].state_dir / "guests")
        guests.touch()
        assert agent.wait(TIMEOUT_S) == -signal.SIGTERM
    cluster["b"].until_text("cannot use the guests' definitions")
    cluster.until_write_on("b", "web")
    guests.unlink()
    cluster.until(lambda: failovers_with_sets(guests.parent), "b has fetched the set")
    cluster.until_current_on("b")
    assert (b.pid("web"), cluster.group().failures) == (pid, ())


@pytest.mark.soak
def test_an_agent_of_the_old_release_restarts_a_guest_under_a_new_daemon(cluster):
    b = cluster.libvirt["b"]
    cluster.install("b")
    cluster.move("b")
    with cluster.old_agent("b") as agent:  # A daemon replaces only one agent.
        assert agent.wait(TIMEOUT_S) == -signal.SIGTERM
    cluster.until(lambda: cluster.agent_pid("b") not in (0, agent.pid), "a new agent runs")
    with cluster.old_agent("b"):
        cluster.install("a", "c")
        b.crash("web")
        cluster.until(lambda: b.boots("web") == 1, "web is restarted")
        cluster.edit("b")
        cluster.until_spread("a")
    cluster.until_migrated()
    cluster.move("a", "--cold")


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(6))
def test_a_power_cut_during_the_migration_loses_nothing(cluster, seed):
    cluster.install("b", "c")
    cluster.move("b")
    cluster.until_spread("a")
    cluster.install("a")
    cluster.until(lambda: cluster["b"].status().feature_level > 9, "the level rises")
    select.select([], [], [], random.Random(seed).random() * 0.7)
    for daemon in cluster.daemons.values():
        daemon.signal(signal.SIGKILL)
    for daemon in cluster.daemons.values():
        daemon.wait_exit()
    cluster.until(lambda: cluster.running() == {}, "the guests have ended")
    for node in "ac":
        cluster[node].start()
    cluster.writer()
    cluster.until_current_on("a")
    cluster.until_migrated()


@pytest.mark.soak
def test_guests_without_room_stop_the_upgrade_and_otherwise_stay_protected(tmp_path, old_python):
    with Upgrading(tmp_path, old_python) as cluster:
        cluster.set_up("--data-offset=2440K")  # The cluster area ends just there.
        cluster.edit("a")
        cluster.until_spread("b")
        b = cluster["b"]
        files = f"--config={b.config}", f"--clusterips={b.clusterips}"
        check = run([*CURRENT_PYTHON, "-m", "mdcluster.upgrade_check", *files, "--installed=0.9.0"])
        assert check.returncode == 1 and "the guests of the failover of r need" in check.stderr

        cluster.install("b", "c", "a")
        cluster.until_current_on("b")
        cluster.until(lambda: "no guest can join" in cluster.report("--doctor"), "it is reported")
        cluster.take_over("a")


@pytest.mark.soak
def test_a_command_of_the_old_release_is_told_why_a_new_node_checks_no_guests(cluster):
    cluster.install("b")
    done = cluster.old_mdcadm("a", "--failover", "r", "--guest=web,db,mail")
    assert done.returncode and "on an upgraded node" in done.stderr
    cluster.move("b")
    done = cluster.old_mdcadm("a", "--failover", "r", "--guest=web,db,mail")
    assert done.returncode and "on an upgraded node" in done.stderr
