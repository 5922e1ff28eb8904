"""Guests after the loss of their cluster, or of the guest area, with a mock of libvirt."""

import shutil

import pytest

from mdcluster.metadata.guest_area import DIRECTORY_BYTES, DIRECTORY_COPIES
from mdcluster.metadata.scan import read_member
from tests.cluster.support.commands import assert_succeeded, mdcadm
from tests.cluster.support.guests import Hypervisors
from tests.support.guest_areas import overwrite

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    """Two guests have run only on a, and their failover is stopped."""
    with Hypervisors(tmp_path, nodes=2) as made:
        made.start_all()
        made.protect("web", "db")
        for guest in "web", "db":
            made.libvirt["a"].set_state(guest, f"keys of {guest}")
        made.command("--failover-stop", "r")
        yield made


@pytest.mark.soak
def test_a_new_cluster_takes_the_guests_from_the_array_that_it_adopts(cluster):
    for daemon in cluster.daemons.values():
        assert daemon.stop() == 0
        for path in (one for one in daemon.state_dir.iterdir() if one.name != "keys"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    for daemon in cluster.daemons.values():
        daemon.start()
    cluster.writer()
    cluster.command("--adopt", "--force", str(cluster.images / "y"))
    cluster.command("--failover", "r", "--libvirt", "--guest=web", "--prefer=b")
    cluster.until_write_on("b", "web")
    cluster.until_states(web="running", db="off")
    heir = cluster.libvirt["b"]
    heir.virsh("start", "db")
    assert [heir.state(x) for x in ("web", "db")] == [2 * (f"keys of {x}",) for x in ("web", "db")]


def test_a_blank_area_is_no_empty_pool_and_the_advice_brings_the_guests_back(cluster):
    for path in (cluster.images / name for name in "xy"):
        start_bytes = read_member(str(path)).header.area.end_bytes
        overwrite(path, start_bytes, bytes(DIRECTORY_COPIES * DIRECTORY_BYTES))
    cluster.report("--failover-resume", "r")
    advice = "r has no list of guests; run mdcadm --failover-remove r, and repeat --failover"
    cluster.until(lambda: advice in cluster.report("--why"), "the start fails")
    assert [one.name for one in cluster.group().guests] == ["web", "db"]

    cluster.command("--failover-remove", "r")
    assert_succeeded(mdcadm(cluster, "a", "--failover", "r", "--guest=web,db", "--prefer=a"))
    cluster.until_write_on("a", "web", "db")
    assert cluster.libvirt["a"].state("db") == 2 * ("keys of db",)
