"""The host to which guests migrate, on a mock of libvirt."""

import asyncio
from unittest.mock import Mock

import pytest

from mdcluster.core.model.failover import Duty
from mdcluster.failover.guests.libvirt import processes
from mdcluster.failover.guests.moves import departure, sending
from mdcluster.failover.guests.pool.bundles import expanded
from mdcluster.failover.guests.reactions import statuses_of
from mdcluster.failover.model.records import DutyProgress
from tests.support.failover_rig import until
from tests.support.mock_libvirt import guest_xml

TO_B = "qemu+ssh://b/system"


@pytest.fixture
async def receiver(hosts):
    """The guests run on the first host. Return the part of the second, which admits them."""
    a, b = hosts
    a.define_all()
    a.set_state("web", "first")
    assert await a.own().is_up()
    b.install_hook()
    part = b.own(epoch=2)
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
    assert expanded(b.stored("web").variables) == b"newer"


async def test_the_files_of_an_arrived_guest_count_only_once_it_has_run(hosts, receiver):
    a, b = hosts
    a.virsh("migrate", "--persistent", "--suspend", "web", TO_B)
    b.set_state("web", "blank")
    assert await receiver.is_up()
    assert expanded(b.stored("web").variables) == b"first"
    b.virsh("resume", "web")
    b.set_state("web", "second")
    assert await receiver.is_up() and await receiver.is_up()
    assert (expanded(b.stored("web").variables), b.stored("web").author) == (b"second", "b")


async def test_a_sender_stores_nothing_of_a_guest_that_has_left(hosts, receiver):
    a, b = hosts
    a.record(duty=DutyProgress(guest="web", peer="b"))
    a.assign(1, Duty.SEND, "b")
    a.virsh("migrate", "--persistent", "web", TO_B)
    await a.pool.follow()
    b.set_state("web", "second")
    assert await receiver.is_up() and await receiver.is_up()
    a.set_state("web", "stale")
    await a.pool.follow()
    assert expanded(a.stored("web").variables) == b"second"


async def test_a_namesake_on_the_receiver_is_neither_stored_nor_killed(hosts):
    a, b = hosts
    a.define_all()
    assert await a.own().is_up()
    before = a.stored("web")
    b.share_disk("/dev/sdz", b.root / "local")
    b.define(guest_xml("web", "/dev/sdz"))
    b.virsh("start", "web")
    part = b.own(epoch=2)
    b.assign(1, Duty.RECEIVE)
    assert await part.is_up() and await part.is_up()
    await part.stop()
    assert (b.running(), b.stored("web")) == (["web"], before)


@pytest.mark.usefixtures("receiver")
async def test_the_sender_does_not_wait_for_a_copy_that_has_ended(hosts, monkeypatch):
    a, b = hosts
    a.virsh("migrate", "--persistent", "--suspend", "web", TO_B)
    b.virsh("destroy", "web")
    a.record(duty=DutyProgress(guest="web", peer="b"))
    a.assign(1, Duty.SEND, moving=["web"])
    monkeypatch.setattr(sending.log, "warning", Mock(side_effect=[None]))  # A retry logs too.
    assert await a.part().is_up()
    assert "web could not be resumed on b" in a.progress.duty.error
    assert {x.name: x.substate for x in statuses_of(a.progress)}["web"] == "unresumed"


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


@pytest.mark.parametrize(
    ("threads", "is_alive", "can_execute"),
    [
        ([("S", 0x400000), ("R", 0x400040)], True, True),
        ([("Z", 0x400004), ("R", 0x400040)], True, True),
        ([("Z", 0x400004), ("R", 0x400044)], True, False),
        ([("Z", 0x400004)], False, False),
    ],
)
def test_a_qemu_that_only_frees_its_memory_cannot_execute(
    tmp_path, monkeypatch, threads, is_alive, can_execute
):
    monkeypatch.setattr(processes, "_PROC", tmp_path)
    for number, (state, flags) in enumerate(threads, 7):
        (task := tmp_path / f"7/task/{number}").mkdir(parents=True)
        (task / "stat").write_text(f"{number} (CPU 0) {state} 1 7 7 0 -1 {flags}{' 0' * 12} 55")
    (tmp_path / "7/stat").symlink_to("task/7/stat")
    qemu = processes.Qemu(7, "55", "")
    assert (qemu.is_alive, qemu.can_execute) == (is_alive, can_execute)
