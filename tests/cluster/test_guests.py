"""Failovers of guests, with real daemons and agents, and a mock of libvirt with real processes."""

import json
import random
import shutil
import tarfile
from pathlib import Path

import pytest

from mdcluster.host.processes import stat_fields
from mdcluster.metrics.snapshot import metric_families
from tests.cluster.support.commands import create, mdcadm, refusal
from tests.cluster.support.guests import DISKS, Hypervisors, stored
from tests.support import mock_libvirt
from tests.support.mock_libvirt import disk_xml, guest_xml

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with Hypervisors(tmp_path) as made:
        made.start_all()
        yield made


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
    cluster.until(lambda: stored(cluster, "web") == (edited, "enrolled"), "the edit is stored")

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
    cluster.until(lambda: "web (restarted after a crash" in cluster.report("--cluster"), "it shows")
    assert "the guest web has crashed on a" in cluster.report("--history", "r")
    assert "is not an array, but a guest" in refusal(cluster, "a", "--detail", "web")

    a.switch("web.io-error")
    cluster.until_states(web="io_error", db="running")
    assert "the guest web is paused after an I/O error on a" in cluster.report("--why")
    cluster.until(
        lambda: json.loads(cluster.report("--cluster", "--json"))["health"] == "degraded",
        "it is degraded",
    )
    assert "GuestDown" in cluster.report("--monitor", "--scan", "--oneshot", "--json")
    a.switch("web.io-error", False)
    a.virsh("resume", "web")
    cluster.until_states(web="running", db="running")

    a.switch("stopped")
    cluster.until_states(web="unwatched", db="unwatched")
    assert cluster.group().state == "running"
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


def test_a_host_that_was_down_starts_the_guests_as_they_last_ran(cluster):
    a, b, _ = cluster.libvirt.values()
    b.define(guest_xml("web", "/dev/md/r7"))  # This definition is an old one.
    cluster.protect("web", "db")
    cluster["b"].stop()
    a.virsh("blockcopy", "web", "vda", "/dev/md/r5", "--blockdev", "--transient-job", "--pivot")
    a.virsh("destroy", "db")
    a.virsh("undefine", "db", "--nvram")
    a.define(guest_xml("mail", DISKS["mail"]))
    a.virsh("start", "mail")
    a.set_state("mail", "installed")
    cluster.until(lambda: stored(cluster, "mail")[1] == "installed", "mail is stored")
    cluster.until_states(web="running", mail="running")

    cluster["a"].kill()
    cluster["b"].start()
    cluster.until(lambda: {*cluster.running().values()} in ({"b"}, {"c"}), "a takeover")
    (owner,) = {*cluster.running().values()}  # The status of c may not show the new owner yet.
    cluster.until_write_on(owner, "web", "mail")
    heir = cluster.libvirt[owner]
    assert heir.live_disks("web") == {"vda": "/dev/md/r5"} and not heir.definition("db")
    assert heir.state("mail") == ("installed", "installed")


@pytest.mark.soak
def test_a_new_list_starts_the_guests_that_it_adds_and_stops_none(cluster):
    a = cluster.libvirt["a"]
    cluster.command("--failover", "r", "--libvirt", "--prefer=a,b")
    cluster.until_states(web="off", db="off")
    cluster.command("--failover", "r", "--guest=web,db")
    cluster.until_write_on("a", "web", "db")
    pids = a.pid("web"), a.pid("db")

    a.define(guest_xml("mail", DISKS["mail"]))
    a.switch("mail.unstartable")
    assert "QEMU has exited" in refusal(cluster, "c", "--failover", "r", "--guest=mail")
    a.switch("mail.unstartable", False)
    for order in ("mail", ""):
        cluster.command("--failover", "r", f"--guest={order}")
        cluster.until_write_on("a", "web", "db", "mail")
    assert (a.pid("web"), a.pid("db")) == pids
    for safeguard in ("etc/libvirt/hooks", "usr/lib/udev"):  # No takeover depends on them.
        shutil.rmtree(cluster.libvirt["b"].root / safeguard)
    cluster["a"].kill()
    cluster.until_write_on("b", "web", "db", "mail")


@pytest.mark.soak
def test_a_guest_without_room_on_the_array_starts_on_no_other_host(cluster):
    a, b, _ = cluster.libvirt.values()
    cluster.protect("web", "db")
    a.variables("web").write_text(variables := random.Random(1).randbytes(480_000).hex())
    until_forecast_names(cluster, "no room for the definition of web")
    cluster["a"].kill()
    cluster.until_write_on("b", "db")
    assert not b.variables("web").exists()
    cluster["a"].start()
    cluster.writer()
    cluster.command("--failover-move", "r", "a", "--cold", "--force")
    cluster.until_write_on("a", "web", "db")
    assert a.variables("web").read_text() == variables


@pytest.mark.soak
def test_the_command_and_the_forecast_name_what_would_break_a_takeover(cluster):
    a, b, c = cluster.libvirt.values()
    mask = c.write(f"etc/udev/rules.d/{mock_libvirt.RULE.name}")
    assert "c: udev's 63" in refusal(cluster, "c", "--failover", "r", "--guest=web", "--force")
    mask.unlink()
    assert "not defined on this host" in refusal(cluster, "c", "--failover", "r", "--guest=nope")
    assert "invalid guest" in refusal(cluster, "c", "--failover", "r", "--guest=../x")
    autostart = a.write("etc/libvirt/qemu/autostart/web.xml")
    b.set_memory(mib=100)
    c.switch("stopped")
    text = refusal(cluster, "c", "--failover", "r", "--guest=web,db")
    assert "a: web starts at boot" in text and "c: libvirt does not" in text
    assert "would not fit" not in text  # c has room for them.
    text = refusal(cluster, "c", "--failover", "r", "--guest=web,db", "--candidates=a,b")
    assert "b: the guests would not fit" in text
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
    spread = "web restarts on b; db restarts on c"
    cluster.until(lambda: spread in cluster.report("--what-if", "a"), spread)
    c.set_memory(mib=50)
    until_forecast_names(cluster, "no host would have the memory for db")
    (b.root / "etc/libvirt/hooks/qemu.d/mdcluster").unlink()
    text = " ".join(mdcadm(cluster, "c", "--doctor").stdout.split())
    assert text.count("hook is missing or old") == 1


@pytest.mark.soak
def test_the_survivors_memory_must_hold_the_guests_of_other_failovers_too(cluster):
    """c has room for one guest, and b for none."""
    a, b, c = cluster.libvirt.values()
    create(cluster, "a", "s", [cluster.image(x, 8) for x in "vw"], "--assume-clean", "--exclusive")
    a.define(guest_xml("mail", "/dev/md/s1"))
    b.set_memory(mib=50)
    c.set_memory(mib=100)
    cluster.protect("web")
    lack = "the guests would not fit: 128 MiB of memory are needed, and 90 MiB are left"
    command = "--failover", "s", "--guest=mail"
    assert f"c: {lack}" in refusal(cluster, "c", *command, "--candidates=a,c")
    cluster.command(*command)
    until_forecast_names(cluster, "no host would have the memory for mail")


@pytest.mark.soak
def test_a_metric_has_each_guests_state_and_owner(cluster):
    def until_samples(owner, **states):
        common = {"node": "c", "array": "r", "owner": owner, "host": owner, "home": ""}
        wanted = [(common | {"guest": x, "state": state}, 1) for x, state in states.items()]

        def samples():
            found = (
                x for one in metric_families(cluster["c"].status(), [], {}) for x in one.samples
            )
            return [(x.labels, x.value) for x in found if x.name == "mdcluster_guest_info"]

        cluster.until(lambda: samples() == wanted, f"the samples are {wanted}")

    until_samples("")
    cluster.protect("web", "db")
    until_samples("a", web="running", db="running")
    cluster.libvirt["a"].virsh("shutdown", "db")
    until_samples("a", web="running", db="off")
    cluster.command("--failover-move", "r", "b", "--cold")
    until_samples("b", web="running", db="off")
    cluster.command("--failover-stop", "r")
    until_samples("", web="stopped", db="off")


@pytest.mark.soak
def test_a_host_that_is_no_candidate_needs_no_libvirt(cluster):
    c = cluster.libvirt["c"]
    for directory in ("etc", "usr", "sys"):
        shutil.rmtree(c.root / directory)
    c.write("virsh", f"#!/bin/sh\ntouch {c.root}/called\nexit 127\n")
    cluster.command("--failover", "r", "--guest=web", "--candidates=a,b")
    cluster.until_write_on("a", "web")
    assert "libvirt" not in cluster.report("--what-if", "--json") + cluster.report("--doctor")
    cluster["a"].kill()
    cluster.until_write_on("b", "web")
    assert not (c.root / "called").exists()


def test_a_report_has_no_definition_and_no_uefi_variables_or_tpm_state(cluster, tmp_path):
    a, secrets = cluster.libvirt["a"], ("an enrolled key", "a sealed key", "a console's password")
    a.write(a.variables("web"), secrets[0])
    a.write(a.tpm("web"), secrets[1])
    a.define(
        guest_xml("web", DISKS["web"], devices=f'<graphics type="vnc" passwd="{secrets[2]}"/>')
    )
    cluster.protect("web")
    assert stored(cluster, "web")[1] == secrets[0]

    cluster.command("--report", str(file := tmp_path / "report.tar.gz"))
    with tarfile.open(file) as tar:
        files = {one.name: tar.extractfile(one).read().decode() for one in tar}
    assert '"web"' in files["mdcluster-report/a/cluster.json"]
    assert [(name, form) for name, text in files.items() for form in secrets if form in text] == []


def test_no_definition_travels_without_keys(tmp_path):
    with Hypervisors(tmp_path, has_keys=False) as cluster:
        cluster.start_all()
        words = "--failover", "r", "--guest=db", "--accept-risk=r"
        assert "guests need links with keys" in refusal(cluster, "c", *words)
