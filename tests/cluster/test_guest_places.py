"""Three hosts that run guests from one array, with real daemons and agents and a mock of libvirt.

Each test ends with the check that no guest has lost a write, or has had two writers.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.support.commands import mdcadm
from tests.cluster.support.guests import DISKS, Hypervisors, kill_agent, stored
from tests.support.mock_libvirt import guest_xml

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    """web runs on the owner a, and db has migrated to b."""
    with Hypervisors(tmp_path) as made:
        made.start_all()
        made.protect("web", "db")
        made.command("--failover-move", "db", "b")
        made.until_placed(web="a", db="b")
        yield made


@pytest.mark.soak
def test_each_guest_moves_stops_and_starts_on_its_own(cluster):
    a, b, c = cluster.libvirt.values()
    web = a.pid("web")
    advice = "but on b; start it there, or run mdcadm --failover-move r/db a"
    cluster.until(lambda: advice in a.virsh("start", "db", check=False).stderr, "the hook names b")

    b.switch("db.writes-at-shutdown")
    cluster.command("--failover-move", "db", "c", "--cold")
    cluster.until_placed(web="a", db="c")
    assert (b.boots("db"), c.boots("db"), c.state("db")[0]) == (0, 1, "shut down on b")

    cluster.command("--failover-stop", "db")
    cluster.command("--failover-move", "db", "b")
    cluster.until_states(web="running", db="off")
    cluster.command("--failover-resume", "db")
    cluster.until_placed(web="a", db="b")

    cluster.command("--failover", "r", "--guest=web")
    cluster.command("--failover-stop", "db")
    cluster.command("--failover", "r", "--guest=db,web")
    assert cluster.running() == {"web": "a", "db": "b"}
    assert a.pid("web") == web


@pytest.mark.soak
def test_a_holder_without_libvirt_gets_no_guest_and_holds_up_no_command(cluster):
    cluster.libvirt["a"].switch("stopped")
    cluster.libvirt["c"].set_memory(mib=1024)
    cluster.until_states(web="unwatched", db="running")
    cluster["b"].kill()
    cluster.until(lambda: cluster.running() == {"web": "a", "db": "c"}, "db restarts on c")
    cluster.command("--failover-move", "db", "c")


@pytest.mark.parametrize(("lost", "guest", "other"), [("a", "web", "db"), ("b", "db", "web")])
def test_a_holders_death_restarts_only_its_own_guests(cluster, lost, guest, other):
    home = cluster.running()[other]
    pid = cluster.libvirt[home].pid(other)
    cluster.libvirt[lost].set_state(guest, "last words")
    cluster.until(lambda: stored(cluster, guest)[1] == "last words", "its files are stored")
    cluster[lost].kill()
    cluster.until(lambda: cluster.running().get(guest, lost) != lost, "a takeover")
    cluster.until_placed(**{guest: (heir := cluster.running()[guest]), other: home})
    assert cluster.libvirt[heir].state(guest) == ("last words",) * 2
    assert cluster.libvirt[home].pid(other) == pid


def test_a_guest_is_installed_on_the_host_that_has_become_the_owner(cluster):
    a, b, c = cluster.libvirt.values()
    pids = a.pid("web"), b.pid("db")
    c.switch("mdcadm")
    c.define(guest_xml("mail", DISKS["mail"]))
    assert "--failover-move r c --owner-only" in c.virsh("start", "mail", check=False).stderr

    cluster.command("--failover-move", "r", "c", "--owner-only")
    c.define(guest_xml("mail", DISKS["mail"]))
    cluster.until(lambda: not c.virsh("start", "mail", check=False).returncode, "mail starts")
    cluster.until_placed(web="a", db="b", mail="c")
    cluster.command("--failover-move", "mail", "a")
    cluster.until_placed(web="a", db="b", mail="a")
    assert (a.pid("web"), b.pid("db"), a.boots("mail")) == (*pids, 0)


@pytest.mark.soak
def test_a_move_between_two_other_holders_outlasts_all_agents(cluster):
    a, b, c = cluster.libvirt.values()
    web = a.pid("web")
    b.switch("db.held-gone")
    with ThreadPoolExecutor() as pool:
        command = pool.submit(mdcadm, cluster, "a", "--failover-move", "db", "c")
        cluster.until(lambda: b.migration_step("db") == "gone", "db has left")
        for node in "abc":
            kill_agent(cluster, node)
        b.switch("db.held-gone", False)
        assert command.result().returncode == 0
    cluster.until_placed(web="a", db="c")
    assert (a.pid("web"), c.boots("db")) == (web, 0)
