"""Live migration, with real daemons and agents, and a mock of libvirt with real processes.

A mock guest takes its counter along, so a stale copy that runs repeats a number. Each test ends
with the check for that.
"""

import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.failover.model.records import Mailbox
from tests.cluster.support.commands import mdcadm, refusal
from tests.cluster.support.guests import DISKS, Hypervisors, kill_agent, stored
from tests.support import mock_libvirt
from tests.support.mock_libvirt import guest_uuid, guest_xml

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with ThreadPoolExecutor() as pool, Hypervisors(tmp_path) as made:
        made.start_all()
        made.protect("web", "db")
        made.pool = pool
        yield made


def move_until(cluster, guest, step, subject="r"):
    """Begin a move from a to b, and hold it at this step of the guest's migration."""
    a = cluster.libvirt["a"]
    a.switch(f"{guest}.held-{step}")
    command = cluster.pool.submit(mdcadm, cluster, "c", "--failover-move", subject, "b")
    cluster.until(lambda: a.migration_step(guest) == step, f"{guest} is {step}")
    return command


def until_stored(cluster, guest, text):
    cluster.until(lambda: stored(cluster, guest)[1] == text, f"the array has '{text}' of {guest}")


def test_a_drain_migrates_the_guests_and_a_cold_move_restarts_them(cluster):
    a, b, c = cluster.libvirt.values()
    cluster.libvirt["a"].define(guest_xml("mail", DISKS["mail"]))
    cluster.command("--failover", "r", "--guest=web,mail,db")
    a.set_state("web", "enrolled")
    a.virsh("shutdown", "mail")
    cluster.until_states(web="running", mail="off", db="running")
    assert "migrate from a: web, db" in cluster.command("--drain", "a", "--dry-run")

    assert "running on b" in cluster.command("--drain", "a")
    assert cluster.running() == {"web": "b", "db": "b"}
    assert (b.boots("web"), b.boots("db"), b.state("web")) == (0, 0, ("enrolled", "enrolled"))
    cluster.until_write_on("b", "web", "db")
    cluster.until_states(web="running", mail="off", db="running")
    cluster.until(lambda: not b.virsh("start", "mail", check=False).returncode, "mail starts")

    cluster.command("--failover-move", "r", "c", "--cold")
    cluster.until_write_on("c", "web", "mail", "db")
    assert c.boots("web") == 1


@pytest.mark.soak
def test_an_impossible_migration_is_refused_before_anything_changes(cluster):
    a, b, _ = cluster.libvirt.values()
    a.switch("no-ssh")
    text = refusal(cluster, "c", "--drain", "a")
    assert "does not reach libvirt on b by ssh" in text and "--cold" in text
    assert "drained" not in cluster.report("--why")
    a.switch("no-ssh", False)
    a.virsh("suspend", "db")
    assert "the guest db is paused" in refusal(cluster, "c", "--failover-move", "db", "b")
    a.virsh("resume", "db")
    b.set_memory(mib=60)
    assert "on b, db does not fit" in refusal(cluster, "c", "--failover-move", "db", "b")
    assert (a.boots("web"), cluster.running()) == (1, {"web": "a", "db": "a"})


@pytest.mark.soak
def test_a_cd_that_the_target_lacks_keeps_its_guest_in_place(cluster):
    a, b, _ = cluster.libvirt.values()
    a.virsh("attach-disk", "db", "/seed.iso", "sda", "--type", "cdrom", "--mode", "readonly")
    status = a.root / "run/libvirt/qemu/db.xml"
    nat = "<interface type='user'/></devices>"
    a.write(status, status.read_text().replace("</devices>", nat))
    text = refusal(cluster, "c", "--failover-move", "db", "b")
    assert "on b, db needs /seed.iso" in text and "nothing was changed" in text

    iso = b.write("seed.iso")
    text = cluster.command("--failover-move", "r", "b", "--dry-run")
    assert "a migration cuts the connections of db" in text

    agent = int((Mailbox(cluster["b"].socket.parent).directory / "pid").read_text())
    os.kill(agent, signal.SIGSTOP)  # It gets ready only after the file has gone.
    try:
        command = cluster.pool.submit(refusal, cluster, "c", "--failover-move", "r", "b")
        cluster.until(lambda: cluster.group().migration, "the command's check has passed")
        iso.unlink()
    finally:
        os.kill(agent, signal.SIGCONT)
    assert "on b, db needs /seed.iso" in command.result()
    cluster.until_placed(web="b", db="a")


@pytest.mark.soak
def test_guests_with_awkward_names_migrate_once_no_local_guest_has_their_name(tmp_path):
    names = "101", '-büro, "Bob\'s" (old)'
    with Hypervisors(tmp_path) as cluster:
        cluster.start_all()
        a, b, _ = cluster.libvirt.values()
        for name, plain in zip(names, ("web", "db"), strict=True):
            a.virsh("undefine", plain, "--nvram")
            a.define(guest_xml(name, DISKS[plain]))
        options = (f"--guest={name.replace(',', ',,')}" for name in names)
        cluster.command("--failover", "r", *options, "--prefer=a,b")
        cluster.until_write_on("a", *names)

        b.share_disk("/dev/sda", tmp_path / "local")
        b.define(guest_xml("101", "/dev/sda").replace(guest_uuid("101"), local := guest_uuid("x")))
        start = "start", local, "--paused"  # Its writes would go into its namesake's log.
        cluster.until(lambda: not b.virsh(*start, check=False).returncode, "the hook passes it")
        text = refusal(cluster, "c", "--failover-move", "r", "b")
        assert "on b, another guest is also called 101" in text
        b.virsh("destroy", local)
        b.virsh("undefine", local, "--nvram")

        cluster.command("--failover-move", "r", "b")
        cluster.until_write_on("b", *names)
        assert not any(mock_libvirt.write_violation(cluster.logs_dir, x) for x in names)


@pytest.mark.soak
def test_a_failed_migration_leaves_the_guests_running_until_they_are_reunited(cluster):
    a, b, _ = cluster.libvirt.values()
    b.switch("web.unstartable")
    assert "QEMU has exited" in refusal(cluster, "c", "--failover-move", "web", "b")
    b.switch("web.unstartable", False)

    spread(cluster)
    assert "does not run it on this host" in b.virsh("start", "db", check=False).stderr
    cluster.command("--failover-move", "r", "a")
    cluster.until_write_on("a", "web", "db")

    refusal(cluster, "c", "--failover-move", "r", "b")
    a.switch("db.loses-reply", False)
    cluster.command("--failover-move", "r", "b")
    cluster.until_write_on("b", "web", "db")
    assert [host.boots(guest) for host in (a, b) for guest in ("web", "db")] == [1, 1, 0, 0]


@pytest.mark.soak
def test_a_cold_move_of_a_spread_failover_restarts_only_the_guests_that_are_left(cluster):
    a, b, _ = cluster.libvirt.values()
    a.switch("db.loses-reply")
    refusal(cluster, "c", "--drain", "a")
    a.set_state("db", "last words")
    cluster.command("--drain", "a", "--cold")
    cluster.until_write_on("b", "web", "db")
    assert (b.boots("web"), b.boots("db"), b.state("db")[0]) == (0, 1, "last words")


def spread(cluster):
    """Leave web on b and db on a, after a failed migration of db."""
    cluster.libvirt["a"].switch("db.loses-reply")
    assert "db did not migrate" in refusal(cluster, "c", "--failover-move", "r", "b")
    cluster.until_placed(web="b", db="a")


def test_the_files_of_spread_guests_are_stored_from_both_hosts(cluster):
    a, b, _ = cluster.libvirt.values()
    spread(cluster)
    a.set_state("db", "stayed")
    b.set_state("web", "arrived")
    b.define(edited := guest_xml("web", DISKS["web"], mib=80))
    cluster.until(lambda: stored(cluster, "web") == (edited, "arrived"), "web is stored")
    until_stored(cluster, "db", "stayed")
    cluster["b"].kill()
    cluster.until_write_on("a", "web", "db")
    assert a.state("web") == ("arrived", "arrived")
    assert edited in a.definition("web")


@pytest.mark.parametrize("heir", "ac")
@pytest.mark.soak
def test_an_arrived_guest_takes_its_last_files_along_on_a_cold_move(cluster, heir):
    spread(cluster)
    cluster.libvirt["b"].switch("web.writes-at-shutdown")
    cluster.command("--failover-move", "r", heir, "--cold")
    cluster.until_write_on(heir, "web", "db")
    assert cluster.libvirt[heir].state("web") == ("shut down on b",) * 2


@pytest.mark.soak
def test_an_arrived_guest_takes_its_last_files_along_when_its_daemon_stops(cluster):
    spread(cluster)
    cluster.libvirt["b"].switch("web.writes-at-shutdown")
    cluster["b"].stop()
    cluster.until_write_on("a", "web", "db")
    assert cluster.libvirt["a"].state("web") == ("shut down on b",) * 2


@pytest.mark.parametrize(("first", "last"), ["ab", "ba"])
@pytest.mark.soak
def test_a_stop_of_spread_guests_stores_the_last_files_of_both_hosts(cluster, first, last):
    spread(cluster)
    guests = {"a": "db", "b": "web"}
    for node, guest in guests.items():
        cluster.libvirt[node].switch(f"{guest}.writes-at-shutdown")
    cluster.libvirt[last].switch(f"{guests[last]}.deaf")
    command = cluster.pool.submit(cluster.command, "--failover-stop", "r")
    cluster.until(lambda: not cluster.libvirt[first].running(), "the first guest has stopped")
    cluster.libvirt[last].switch(f"{guests[last]}.deaf", False)
    command.result()
    cluster.command("--failover-move", "r", "c")
    cluster.until_write_on("c", "web", "db")
    for node, guest in guests.items():
        assert cluster.libvirt["c"].state(guest) == (f"shut down on {node}",) * 2


@pytest.mark.soak
def test_an_arrived_guest_that_cannot_be_stored_is_reported(cluster):
    spread(cluster)
    cluster.libvirt["b"].variables("web").write_bytes(random.Random(1).randbytes(800_000))
    cluster.until(
        lambda: "no room for" in " ".join(cluster.report("--doctor").split()), "the doctor names it"
    )


def test_a_migration_shows_its_progress_and_can_be_called_off(cluster):
    command = move_until(cluster, "web", "copying", "web")
    cluster.until(lambda: "migrating web to b (1 of 1), 50 %" in cluster.group().step, "progress")
    cluster.command("--failover-move", "r", "a")
    assert "(1 of 1), 50 %" in command.result().stderr
    cluster.until_write_on("a", "web", "db")
    assert cluster.libvirt["a"].boots("web") == 1


@pytest.mark.parametrize(("lost", "survivor"), ["ab", "ba"])
def test_the_survivor_of_a_migration_keeps_its_guest_and_starts_the_other(cluster, lost, survivor):
    a, b, _ = cluster.libvirt.values()
    move_until(cluster, "db", "arrived")
    cluster.until(lambda: not a.pid("web") and not b.is_paused("web"), "web has migrated")
    kept, stale = b.pid("web"), b.pid("db")
    a.switch("db.loses-reply")
    cluster[lost].kill()
    if survivor == "a":
        a.switch("db.held-arrived", False)
    cluster.until(lambda: not cluster.libvirt[lost].running(), "the lost host has no guest")
    cluster.until(lambda: b.pid("db") != stale, "the paused copy is killed")
    cluster.until_write_on(survivor, "web", "db")
    assert b.pid("web") == kept if survivor == "b" else a.boots("db") == 1
    assert stale not in (pid for *_, pid in mock_libvirt.writes(cluster.logs_dir, "db"))


def test_the_files_of_a_copy_that_was_never_resumed_are_not_taken_for_the_guests(cluster):
    """The target becomes the owner, and packs the guests before it can kill the paused copy."""
    a, b, _ = cluster.libvirt.values()
    a.set_state("db", "sealed")
    until_stored(cluster, "db", "sealed")
    move_until(cluster, "db", "arrived")
    b.set_state("db", "blank")  # Until the copy has run, its files may be old or newly created.
    report = Mailbox(cluster["b"].socket.parent).report
    cluster.until(lambda: any(x.is_resident for x in report().runs[0].guests), "b has seen web run")
    b.switch("stopped")
    b.set_state("web", "arrived")
    a.switch("db.loses-reply")
    cluster["a"].kill()
    cluster.until(lambda: cluster.group().owner == "b", "b is the owner")
    until_stored(cluster, "web", "arrived")
    b.switch("stopped", False)
    cluster.until_write_on("b", "web", "db")
    assert b.state("db") == ("sealed", "sealed")


@pytest.mark.parametrize(("node", "step"), [("a", "gone"), ("b", "arrived")])
@pytest.mark.soak
def test_a_migration_outlasts_an_agent(cluster, node, step):
    a, b, _ = cluster.libvirt.values()
    command = move_until(cluster, "web", step, "web")
    kill_agent(cluster, node)
    a.switch(f"web.held-{step}", False)
    assert command.result().returncode == 0
    cluster.until_placed(web="b", db="a")
    assert b.boots("web") == 0


@pytest.mark.soak
def test_a_new_agent_breaks_off_a_migration_that_is_still_copying(cluster):
    command = move_until(cluster, "web", "copying", "web")
    kill_agent(cluster, "a")
    assert "the migration of web was interrupted" in command.result().stderr
    cluster.until_placed(web="a", db="a")
    assert cluster.libvirt["a"].boots("web") == 1
