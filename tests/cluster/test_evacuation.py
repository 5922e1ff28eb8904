"""The migrations before a host's shutdown, with real daemons and agents, and a mock of libvirt."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.control.verbs import NoArgs, ReloadArgs, Verb
from tests.cluster.support.guests import Hypervisors

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with ThreadPoolExecutor() as pool, Hypervisors(tmp_path) as made:
        made.start_all()
        made.protect("web", "db")
        made.until(lambda: all(x.memory_mib for x in made.group().guests), "the guests have places")
        made.pool = pool
        yield made


def evacuate(cluster, node):
    with cluster[node].client() as client:
        return client.call(Verb.EVACUATE, NoArgs()).text


def boots(cluster):
    return {x: sum(one.boots(x) for one in cluster.libvirt.values()) for x in ("web", "db")}


def test_the_guests_migrate_past_a_host_that_shuts_down_too(cluster):
    assert evacuate(cluster, "b") == ""
    assert evacuate(cluster, "a") == "this host has no guests left"
    assert cluster.running() == {"web": "c", "db": "c"}
    cluster["a"].stop()
    cluster.until_write_on("c", "web", "db")
    assert boots(cluster) == {"web": 1, "db": 1}


@pytest.mark.soak
def test_a_guest_that_cannot_migrate_restarts_and_holds_back_no_other(cluster):
    cluster.libvirt["a"].virsh(
        "attach-disk", "db", "/a.iso", "sda", "--type", "cdrom", "--mode", "readonly"
    )
    text = evacuate(cluster, "a")
    assert text.startswith("not migrated: db (") and "/a.iso" in text
    cluster.until(lambda: boots(cluster)["db"] == 2, "db boots elsewhere")
    assert "a" not in cluster.running().values() and boots(cluster)["web"] == 1


def test_hosts_that_all_shut_down_migrate_nothing_and_keep_a_quorum_for_the_last(cluster):
    cluster.libvirt["a"].switch("db.deaf")
    assert [evacuate(cluster, node) for node in "bc"] == ["", ""]
    assert evacuate(cluster, "a").startswith("not migrated: db, web (")
    for daemon in cluster.daemons.values():
        daemon.signal(signal.SIGTERM)
    waits = "for the failovers of a to stop"
    cluster.until(lambda: all(waits in cluster[x].log_text for x in "bc"), "b and c wait")
    assert cluster.running()["db"] == "a"
    cluster.libvirt["a"].switch("db.writes-at-shutdown")
    cluster.libvirt["a"].switch("db.deaf", False)
    assert [daemon.wait_exit() for daemon in cluster.daemons.values()] == [0, 0, 0]
    assert not cluster.running() and boots(cluster) == {"web": 1, "db": 1}
    assert cluster.libvirt["a"].state("db")[0] == "shut down on a"


@pytest.mark.soak
def test_a_migration_to_a_host_that_begins_to_shut_down_is_called_off(cluster):
    a = cluster.libvirt["a"]
    for guest in ("web", "db"):
        a.switch(f"{guest}.held-copying")
    first = cluster.pool.submit(evacuate, cluster, "a")
    cluster.until(lambda: a.migration_step("web") == "copying", "web is leaving for b")
    evacuate(cluster, "b")
    for guest in ("web", "db"):
        a.switch(f"{guest}.held-copying", False)
    assert first.result() == "this host has no guests left"
    assert cluster.running() == {"web": "c", "db": "c"}
    assert boots(cluster) == {"web": 1, "db": 1}


@pytest.mark.soak
def test_the_guests_that_are_left_at_the_time_limit_restart_elsewhere(cluster):
    config = cluster["a"].config
    config.write_text(
        config.read_text().replace("[failover]\n", "[failover]\nevacuation_ms = 8000\n")
    )
    cluster["a"].request(Verb.RELOAD, ReloadArgs("p"))
    for guest in ("web", "db"):
        cluster.libvirt["a"].switch(f"{guest}.held-copying")
    assert evacuate(cluster, "a") == "not migrated: db, web ([failover] evacuation_ms allows 8 s)"
    cluster.until_write_on("b", "web", "db")
    assert boots(cluster) == {"web": 2, "db": 2}
