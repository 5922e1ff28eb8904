"""The commands for single guests, with real daemons and agents, and a mock of libvirt."""

import json
import shlex

import pytest

from tests.cluster.support.commands import refusal
from tests.cluster.support.guests import DISKS, Hypervisors
from tests.support.mock_libvirt import guest_xml

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with Hypervisors(tmp_path) as made:
        made.start_all()
        made.protect("web", "db")
        yield made


def test_each_command_has_its_result_as_soon_as_it_ends(cluster):
    a, b, c = cluster.libvirt.values()
    web = a.pid("web")
    assert "db is running on b" in cluster.command("--failover-move", "db", "b")
    assert (cluster.running(), b.boots("db")) == ({"web": "a", "db": "b"}, 0)

    assert "db is off on b" in cluster.command("--failover-stop", "db")
    assert cluster.running() == {"web": "a"}
    assert "db is running on b" in cluster.command("--failover-resume", "db")
    assert cluster.running() == {"web": "a", "db": "b"}
    cluster.command("--failover-move", "db", "c", "--cold")
    assert cluster.running() == {"web": "a", "db": "c"}

    cluster.command("--failover-move", "r", "c", "--owner-only")
    c.define(guest_xml("mail", DISKS["mail"]))
    c.virsh("start", "mail")
    cluster.until_states(web="running", db="running", mail="running")
    assert (cluster.running(), a.pid("web")) == ({"web": "a", "db": "c", "mail": "c"}, web)
    history = cluster.report("--history", "r")
    assert "--failover-move db --cold" in history or "--failover-move --cold db" in history
    assert "--failover-stop db" in history


def test_a_drain_leaves_only_a_stuck_guest_and_undrain_brings_the_other_home(cluster):
    a = cluster.libvirt["a"]
    cluster.command("--failover-move", "r", "b", "--owner-only")
    a.virsh("suspend", "db")
    assert "db stays on a: the guest db is paused" in cluster.command("--drain", "a", "--dry-run")
    text = refusal(cluster, "c", "--drain", "a")
    assert "a is marked as drained, but db stays on a: the guest db is paused" in text
    assert cluster.running()["db"] == "a" != cluster.running()["web"]

    advice = cluster.command("--undrain", "a").partition("run mdcadm")[2]
    (result,) = json.loads(cluster.report(*shlex.split(advice), "--json"))["results"]
    assert (result["state"], result["guests"]) == ("done", ["web"])
    assert cluster.running() == {"web": "a", "db": "a"}
