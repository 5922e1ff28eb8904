"""The host to which guests migrate, on a mock of libvirt."""

import asyncio
from unittest.mock import Mock

import pytest

from mdcluster.core.model.failover import Duty
from mdcluster.failover.guests import departure, sending
from mdcluster.failover.guests.bundles import expanded
from mdcluster.failover.guests.copies import BundleCopies
from mdcluster.failover.model.records import DutyProgress
from mdcluster.scheduling.workers import Workers
from tests.support.failover_rig import until
from tests.support.guest_hosts import GUESTS

TO_B = "qemu+ssh://b/system"


@pytest.fixture
async def receiver(hosts):
    """The guests run on the first host. Return the part of the second, which admits them."""
    a, b = hosts
    a.define_all()
    a.set_state("web", "first")
    await b.fetch(a, digest := await a.pack(taken=GUESTS))
    assert await a.own(digest).is_up()
    b.install_hook()
    part = b.own(digest, epoch=2)
    b.assign(1, Duty.RECEIVE)
    assert await part.is_up()
    return part


async def test_a_host_that_admits_guests_starts_none(hosts, receiver):
    a, b = hosts
    b.define_all()
    assert "does not run it on this host" in b.virsh("start", "db", check=False).stderr
    a.virsh("migrate", "--persistent", "--suspend", "web", TO_B)
    assert (a.running(), b.running()) == (["db"], ["web"])
    b.virsh("destroy", "web")
    assert "does not run it on this host" in b.virsh("start", "web", check=False).stderr

    assert b.hook("db", "migrate").returncode == 0  # libvirt then rejects this migration.
    for turn, duty in ((2, Duty.SHARE), (3, Duty.RECEIVE)):
        b.assign(turn, duty)
        assert await receiver.is_up()
    assert "does not run it on this host" in b.virsh("start", "db", check=False).stderr


@pytest.mark.parametrize("how", ["crash", "destroy"])
async def test_the_files_of_an_arrived_guest_outlast_the_senders_bundle(hosts, receiver, how):
    a, b = hosts
    a.virsh("migrate", "--persistent", "--suspend", "web", TO_B)
    b.virsh("resume", "web")
    assert await receiver.is_up()
    b.set_state("web", "newer")
    b.crash("web") if how == "crash" else b.virsh(how, "web")
    await until(lambda: not b.pid("web"))
    assert await receiver.is_up()

    a.crash("db")
    b.assign(2, Duty.ALONE)
    assert await b.part().is_up()
    assert (bool(b.pid("web")), b.state("web")) == (how == "crash", ("newer", "newer"))
    bundle = b.store.bundle(await b.pack(a.copies.latest, epoch=2), "web")
    assert expanded(bundle.contents.variables) == b"newer"


async def pack_shared(host, digest, epoch=2):
    return host.store.bundle(await host.copies.pack_shared(GUESTS, [digest], epoch), "web")


@pytest.mark.usefixtures("receiver")
async def test_an_arrival_outdates_the_senders_files_although_nothing_has_changed(hosts):
    a, b = hosts
    digest = a.copies.latest
    await pack_shared(a, digest)
    await b.fetch(a, digest)
    a.virsh("migrate", "--persistent", "web", TO_B)
    await pack_shared(b, digest)
    await a.fetch(b, digest)
    a.set_state("web", "blank")  # A later migration back to this host has failed halfway.
    assert expanded((await pack_shared(a, digest)).contents.variables) == b"first"


@pytest.mark.usefixtures("receiver")
async def test_an_arriving_copy_is_not_packed_although_its_host_had_the_current_files(hosts):
    a, b = hosts
    digest = a.copies.latest
    b.store.set_applied("web", b.store.bundle(digest, "web").stamp)
    b.copies = BundleCopies(b.state_dir, "g", b.files, Workers(), lambda _: True)
    a.virsh("migrate", "--persistent", "--suspend", "web", TO_B)
    b.set_state("web", "blank")
    assert expanded((await pack_shared(b, digest)).contents.variables) == b"first"


@pytest.mark.usefixtures("receiver")
async def test_a_host_that_has_missed_the_end_of_a_migration_does_not_outdate_the_survivor(hosts):
    a, b = hosts
    digest = a.copies.latest
    a.virsh("migrate", "--persistent", "web", TO_B)
    b.set_state("web", "stale")
    a.set_state("web", "restarted")
    await a.pack(digest, epoch=3, taken=["web"])
    await b.fetch(a, digest)
    assert expanded((await pack_shared(b, digest)).contents.variables) == b"restarted"


@pytest.mark.usefixtures("receiver")
async def test_the_sender_does_not_wait_for_a_copy_that_has_ended(hosts, monkeypatch):
    a, b = hosts
    a.virsh("migrate", "--persistent", "--suspend", "web", TO_B)
    b.virsh("destroy", "web")
    a.record(duty=DutyProgress(guest="web", peer="b"))
    a.assign(1, Duty.SEND)
    monkeypatch.setattr(sending.log, "warning", Mock(side_effect=[None]))  # A retry logs too.
    assert await a.part().is_up()
    assert "web could not be resumed on b" in a.progress.duty.error


@pytest.mark.usefixtures("receiver")
async def test_a_guest_does_not_wait_for_libvirt_to_clean_up_after_it(hosts):
    a, b = hosts
    a.switch("web.held-gone")
    a.assign(1, Duty.SEND, "b")
    sender = asyncio.create_task(a.part().is_up())
    await until(lambda: a.migration_step("web") == "gone")
    await until(lambda: "state.state=1" in b.virsh("domstats", "web").stdout)
    assert not sender.done()
    a.switch("web.held-gone", False)
    assert await sender
    assert (a.running(), a.progress.duty.error) == ([], "")


async def test_a_departure_needs_a_new_line_in_the_log_and_the_end_of_qemu(tmp_path, monkeypatch):
    monkeypatch.setattr(departure, "POLL_S", 0)
    line = "2026-05-04 22:08:47.382+0000: shutting down, reason={}\n".format
    log, is_running = tmp_path / "web.log", False
    log.write_text(line("migrated"))
    waiting = asyncio.create_task(departure.Departure(log, lambda: is_running).wait())
    steps = ("", False), (line("crashed"), False), (line("migrated"), True), ("", False)
    for text, is_running in steps:  # noqa: B007 - the lambda reads it
        assert not waiting.done()
        with log.open("a") as file:
            file.write(text)
        for _ in range(3):
            await asyncio.sleep(0)
    assert waiting.done()
