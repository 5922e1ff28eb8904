"""Failovers of guests, with real daemons and agents, and a mock of libvirt with real processes."""

import json
import shutil
import stat
from pathlib import Path

import pytest

from mdcluster.daemon._guests.bundles import expanded
from mdcluster.daemon._guests.store import Store
from mdcluster.daemon._shutdown_guard.processes import stat_fields
from tests.cluster.commands import mdcadm, refusal
from tests.cluster.guests import DISKS, Hypervisors
from tests.support.mock_libvirt import disk_xml, guest_xml

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with Hypervisors(tmp_path) as made:
        made.start_all()
        yield made


def stored(cluster, node, guest):
    """Return the guest's definition and UEFI variables in each of the node's sets."""
    state_dir = cluster[node].state_dir
    sets = state_dir.glob("guests/*/" + "[0-9a-f]" * 16)
    bundles = filter(None, (Store(state_dir, x.parent.name).bundle(x.name, guest) for x in sets))
    contents = (one.contents for one in bundles)
    return [(one.xml, one.variables and expanded(one.variables).decode()) for one in contents]


def until_forecast_names(cluster, text):
    cluster.until(lambda: text in cluster.report("--what-if", "--json"), f"the forecast has {text}")


def test_a_survivor_starts_the_guests_as_they_were_and_leaves_one_off(cluster):
    a, b, _ = cluster.libvirt.values()
    a.virsh("start", "web")
    adopted = a.pid("web")
    cluster.protect("web", "db")
    assert a.pid("web") == adopted

    a.define(edited := guest_xml("web", DISKS["web"], mib=96))
    a.set_state("web", "enrolled")
    a.set_state("db", "sealed")
    a.virsh("shutdown", "db")
    cluster.until_states(web="running", db="off")
    assert "web, db (off)" in cluster.report("--detail", "r")
    cluster.until(lambda: (edited, "enrolled") in stored(cluster, "b", "web"), "b has the edit")
    files = [*(cluster["b"].state_dir / "guests").rglob("*")]
    assert {stat.S_IMODE(one.stat().st_mode) for one in files} == {0o600, 0o700}

    cluster["a"].kill()
    cluster.until_write_on("b", "web")
    assert b.definition("web").endswith(edited)
    assert b.state("web") == ("enrolled", "enrolled")
    cluster.until_states(web="running", db="off")
    b.virsh("start", "db")
    assert b.state("db") == ("sealed", "sealed")
    cluster.until_states(web="running", db="running")

    cluster["a"].start()
    refused = lambda: a.virsh("start", "db", check=False).stderr  # noqa: E731
    cluster.until(lambda: "does not run it on this host" in refused(), "the hook refuses")


def test_a_shutdown_of_the_host_and_a_stop_lose_nothing_and_leave_no_guest_off(cluster):
    a, b, _ = cluster.libvirt.values()
    cluster.protect("web", "db")
    a.define(edited := guest_xml("web", DISKS["web"], mib=96))
    a.set_state("web", "last words")
    assert cluster["a"].stop() == 0
    cluster.until_write_on("b", "web", "db")
    assert b.definition("web").endswith(edited)
    assert b.state("web") == ("last words", "last words")

    cluster["a"].start()
    cluster.writer()
    b.set_state("web", "newer")
    cluster.command("--failover-stop", "r")
    assert cluster.running() == {}
    cluster.command("--failover-resume", "r")
    cluster.until_write_on(owner := cluster.group().owner, "web", "db")
    assert cluster.libvirt[owner].state("web") == ("newer", "newer")


def test_a_guest_is_restarted_or_reported_while_the_others_stay(cluster):
    a = cluster.libvirt["a"]
    cluster.protect("web", "db")
    epoch, crashed, other = cluster.group().epoch, a.pid("web"), a.pid("db")
    a.crash("web")
    cluster.until(lambda: a.pid("web") not in (0, crashed), "web runs again")

    a.switch("web.io-error")
    cluster.until_states(web="io_error", db="running")
    assert "the guest web is paused after an I/O error on a" in cluster.report("--why")
    assert json.loads(cluster.report("--cluster", "--json"))["health"] == "degraded"
    assert "GuestDown" in cluster.report("--monitor", "--scan", "--oneshot", "--json")
    a.switch("web.io-error", False)
    a.virsh("resume", "web")

    a.switch("stopped")
    cluster.until(lambda: "not watched" in cluster.group().problem, "libvirtd is missed")
    a.switch("stopped", False)
    cluster.until_write_on("a", "web", "db")
    cluster.until_states(web="running", db="running")
    assert (cluster.group().epoch, a.pid("db")) == (epoch, other)


def test_an_owner_without_a_lease_freezes_its_guests_although_libvirtd_hangs(cluster):
    a = cluster.libvirt["a"]
    cluster.protect("web")
    a.switch("hung")
    cluster["a"].freeze()
    process = Path(f"/proc/{a.pid('web')}")
    cluster.until(lambda: stat_fields(process)[0] == "T", "web is frozen")
    cluster["a"].kill()
    cluster.until_write_on("b", "web")


def test_a_host_without_the_bundles_starts_no_guest(cluster):
    a, b, c = cluster.libvirt.values()
    b.define(guest_xml("web", "/dev/md/r7"))  # This definition is an old one.
    cluster.protect("web")
    for node in "bc":
        shutil.rmtree(guests := cluster[node].state_dir / "guests")
        guests.touch()  # No bundle can be stored again.
    until_forecast_names(cluster, "lacks the guests' present definitions")

    cluster["a"].kill()
    failures = lambda: " ".join(one.detail for one in cluster.group().failures)  # noqa: E731
    cluster.until(lambda: "lacks its definition" in failures(), "the start fails")
    assert cluster.running() == {}
    assert not b.variables("web").exists() and not c.definition("web")
    cluster["a"].start()
    cluster.until_write_on("a", "web")
    assert a.state("web") == ("blank", "blank")


def test_guests_are_added_and_dropped_while_the_others_run(cluster):
    a = cluster.libvirt["a"]
    cluster.protect("web", "db")
    kept = a.pid("web")
    cluster.command("--failover", "r", "--guest=web", "--guest=mail")
    cluster.until_write_on("a", "web", "mail")

    a.switch("db.unstartable")
    assert "QEMU has exited" in refusal(cluster, "c", "--failover", "r", "--guest=web,db")
    cluster.until_write_on("a", "web", "mail")
    assert a.pid("web") == kept
    cluster["a"].kill()
    cluster.until_write_on("b", "web", "mail")


def test_the_command_and_the_forecast_name_what_would_break_a_takeover(cluster):
    a, b, c = cluster.libvirt.values()
    assert "not defined on this host" in refusal(cluster, "c", "--failover", "r", "--guest=nope")
    assert "invalid guest" in refusal(cluster, "c", "--failover", "r", "--guest=../x")
    autostart = a.write("etc/libvirt/qemu/autostart/web.xml")
    b.set_memory(mib=100)
    c.switch("stopped")
    text = refusal(cluster, "c", "--failover", "r", "--guest=web,db")
    for part in ("a: web starts at boot", "b: the guests would not fit", "c: libvirt does not"):
        assert part in text
    autostart.unlink()
    b.set_memory(mib=4096)
    c.switch("stopped", False)
    cluster.protect("web", "db")

    plain = (live := a.root / "run/libvirt/qemu/web.xml").read_text()
    live.write_text(plain.replace("</devices>", disk_xml("/dev/sdz", "vdb") + "</devices>"))
    until_forecast_names(cluster, "/dev/sdz, is outside the failover's arrays")
    live.write_text(plain)
    for libvirt in (b, c):
        libvirt.set_memory(mib=100)
    until_forecast_names(cluster, "128 MiB of memory are needed")
    (b.root / "etc/libvirt/hooks/qemu.d/mdcluster").unlink()
    text = " ".join(mdcadm(cluster, "c", "--doctor").stdout.split())
    assert "would not fit" in text and text.count("hook is missing or old") == 1


def test_no_definition_travels_without_keys(tmp_path):
    with Hypervisors(tmp_path, has_keys=False) as cluster:
        cluster.start_all()
        assert "only over links with keys" in refusal(cluster, "c", "--failover", "r", "--guest=db")
        cluster.command("--failover", "r", "--guest=db", "--force")
        cluster.until_write_on("a", "db")
        assert not stored(cluster, "b", "db")
