"""The owner's part on a mock of libvirt, whose guests are real processes."""

import asyncio
import os
import signal
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from mdcluster.core.model.failover import Duty, GuestState, GuestStatus
from mdcluster.failover.guests import part as guests_part
from mdcluster.failover.guests import reactions, stalls
from mdcluster.failover.guests.libvirt import last_stop, processes, virsh
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.records import DutyProgress, Spec, VolumeSpec
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.users import OtherUsers
from mdcluster.host.processes import stat_fields
from tests.support import mock_virsh
from tests.support.failover_host import MOUNT_LINE, FakeHost
from tests.support.failover_rig import until
from tests.support.guest_hosts import GUESTS
from tests.support.mock_libvirt import writes

pytestmark = pytest.mark.extended


@pytest.fixture
async def part(host):
    host.define_all()
    made = host.own()
    assert await made.is_up()
    assert host.running() == ["db", "web"]
    return made


async def end(host, guest, how):
    host.crash(guest) if how == "crash" else host.virsh(how, guest)
    await until(lambda: not host.pid(guest))


def process_state(host, guest):
    return stat_fields(Path(f"/proc/{host.pid(guest)}"))[0]


async def test_a_guest_that_keeps_crashing_is_given_up_and_only_the_last_fails_the_part(host, part):
    for _ in range(reactions.RESTARTS_MAX):
        await end(host, "web", "crash")
        assert await host.part().is_up() and host.pid("web")
    await end(host, "web", "crash")
    assert await part.is_up()
    assert (host.states, host.running()) == (["crashed", "running"], ["db"])

    await end(host, "db", "shutdown")
    with pytest.raises(PartError, match="web does not run: it keeps crashing"):
        await part.is_up()
    host.virsh("start", "web")
    assert await part.is_up()
    assert host.states == ["running", "off"]


def reported(host, guest):
    return next(one for one in reactions.statuses_of(host.progress) if one.name == guest)


@pytest.mark.parametrize(
    ("number", "cause"),
    [(signal.SIGKILL, "ended unexpectedly"), (signal.SIGTERM, "killed by signal 15 from earlyoom")],
)
async def test_a_killed_guest_is_restarted_and_reported_for_a_while(host, part, number, cause):
    os.kill(host.pid("web"), number)
    await until(lambda: not host.pid("web"))
    assert await part.is_up() and await part.is_up() and host.pid("web")
    status = reported(host, "web")
    assert (status.state, status.crashes) == ("running", 1) and cause in status.detail
    host.now_ms += reactions.STABLE_MS
    assert await part.is_up()
    assert reported(host, "web") == GuestStatus("web", GuestState.RUNNING)


async def test_a_kill_just_before_a_stop_or_in_the_hosts_shutdown_leaves_no_guest_off(host, part):
    os.kill(host.pid("web"), signal.SIGTERM)
    await until(lambda: not host.pid("web"))
    host.commands.system_state = "stopping"
    assert not await part.is_up() and not host.pid("web")
    host.commands.system_state = "running"
    await part.stop()
    assert host.states == ["running", "running"]


async def test_a_guest_that_crashes_in_a_migration_is_reported_as_waiting(host, part):
    host.assign(1, Duty.SHARE)
    await end(host, "web", "crash")
    assert await part.is_up() and not host.pid("web")
    status = reported(host, "web")
    assert status.substate == "restarting" and not (status.is_live or status.has_failed_to_start)


async def test_a_pause_is_reported_once_it_has_lasted(host, part):
    host.virsh("suspend", "web")
    assert await part.is_up() and not reported(host, "web").substate
    host.now_ms += stalls.BRIEF_MS
    assert await part.is_up() and await host.part().is_up()
    status = reported(host, "web")
    assert (status.substate, status.detail) == ("paused", "a command has paused it")
    host.virsh("resume", "web")
    assert await part.is_up() and not reported(host, "web").substate


async def test_the_retries_of_a_failed_start_give_the_same_error():
    output = "error: internal error: 2026-03-01T10:05:00.123456Z qemu: no such CPU"
    with pytest.raises(virsh.VirshError, match=r"failed: internal error: qemu: no such CPU$"):
        await virsh.Virsh(AsyncMock(return_value=CommandOutcome(1, output))).call("start")


async def test_rare_crashes_do_not_add_up(host, part):
    for _ in range(reactions.RESTARTS_MAX + 1):
        host.now_ms += reactions.STABLE_MS
        await end(host, "web", "crash")
        assert await part.is_up() and host.pid("web")


@pytest.mark.parametrize("how", ["shutdown", "destroy"])
async def test_guests_that_are_all_off_are_no_failure(host, part, how):
    for guest in GUESTS:
        await end(host, guest, how)
    assert await part.is_up() and await host.part().is_up()
    assert (host.states, host.running()) == (["off", "off"], [])


@pytest.mark.parametrize(("how", "step"), [("shutdown", "is_up"), ("destroy", "stop")])
async def test_a_restart_of_libvirtd_turns_no_shutdown_into_a_crash(host, part, how, step):
    await end(host, "web", how)
    await end(host, "db", how)
    host.virsh("start", "db")
    await end(host, "db", "crash")
    for guest in GUESTS:
        host.write(f"mock/{guest}.state", f"{mock_virsh.SHUT_OFF} {mock_virsh.UNKNOWN}")
    await getattr(part, step)()
    assert host.states == ["off", "running"]
    assert host.running() == (["db"] if step == "is_up" else [])


async def test_the_shutdown_of_the_host_marks_no_guest_as_off_and_restarts_none(host, part):
    host.commands.system_state = "stopping"
    await end(host, "web", "shutdown")
    assert not await part.is_up()
    await end(host, "db", "crash")
    assert not await part.is_up()
    await part.stop()
    assert (host.states, host.running()) == (["running", "running"], [])


async def test_a_stop_records_only_the_shutdowns_that_came_before_it(host, part):
    await end(host, "web", "shutdown")
    await part.stop()
    await host.part().stop()
    assert (host.states, host.running()) == (["off", "running"], [])
    assert await host.own(off=("web",), epoch=2).is_up()
    assert host.running() == ["db"]


async def test_the_late_end_of_an_earlier_stop_is_no_shutdown(host, part, monkeypatch):
    await part.stop()
    part = host.own(epoch=2)
    with monkeypatch.context() as patch:
        active = dict.fromkeys(GUESTS, virsh.State(mock_virsh.RUNNING, 1))
        patch.setattr(virsh.Virsh, "states", AsyncMock(return_value=active))
        await part.is_up()
    assert await part.is_up()
    assert host.running() == ["db", "web"]


async def test_the_guests_are_not_among_the_other_users(host, part):
    fake = FakeHost(host.root)
    fake.write("proc/self/mountinfo", MOUNT_LINE)
    for pid, name in ((host.pid("web"), "qemu"), (os.getpid(), "bash")):
        fake.add_process(pid, name, "/srv/data")
    job = host.progress.job._replace(spec=Spec((VolumeSpec("data", "/srv/data"),), guests=GUESTS))
    users = OtherUsers(fake.host, fake, host.progress._replace(job=job, devices=("/dev/md_data",)))
    assert await users.names() == [f"bash (pid {os.getpid()}) uses data"]


async def test_guests_are_frozen_and_killed_while_libvirtd_hangs(host, part):
    host.switch("hung")
    host.part().pause()
    await until(lambda: [process_state(host, guest) for guest in GUESTS] == ["T", "T"])
    count = len(writes(host.logs, "web"))
    part.resume()
    await until(lambda: len(writes(host.logs, "web")) > count)

    stop = asyncio.create_task(part.stop())
    await asyncio.sleep(0)
    host.files.pid_file("web").rename(moved := host.root / "moved")
    part.kill()
    await stop
    moved.rename(host.files.pid_file("web"))
    assert host.running() == []


async def test_a_guest_is_down_only_when_its_scope_is_empty(host, part, monkeypatch):
    scope, find = r"machine-qemu\x2d1\x2dweb.scope", processes.find_qemu
    monkeypatch.setattr(
        processes, "find_qemu", lambda *x: (one := find(*x)) and one._replace(scope=scope)
    )
    monkeypatch.setattr(guests_part, "KILL_WAIT_MS", 0)
    helper = await asyncio.create_subprocess_exec("sleep", "600")
    host.write("sys/fs/cgroup/cgroup.controllers")
    members = host.write(
        f"sys/fs/cgroup/machine.slice/{scope}/libvirt/cgroup.procs", f"{helper.pid}"
    )
    qemus = [find(host.files, guest) for guest in GUESTS]
    (part := host.part()).kill()
    assert await helper.wait() == -9
    await until(lambda: not any(one.is_alive for one in qemus))
    host.kill = lambda *_: None  # The file still lists that PID, which may be reused by now.
    with pytest.raises(PartError, match=f"process {helper.pid} of a guest does not end"):
        await part.stop()
    members.write_text("")
    await part.stop()


async def test_a_stale_pid_file_leads_to_no_process(host):
    host.write(host.files.pid_file("web"), str(os.getpid()))
    assert processes.find_qemu(host.files, "web") is None


@pytest.mark.parametrize("fault", ["stopped", "hung"])
async def test_without_libvirtd_nothing_is_concluded(host, part, fault, monkeypatch):
    host.switch(fault)
    with monkeypatch.context() as patch:
        if fault == "hung":
            patch.setattr(virsh.Virsh.states, "__defaults__", (0.01,))
        await end(host, "web", "crash")
        assert await part.is_up()
        host.now_ms += stalls.BRIEF_MS
        assert await part.is_up() and not part.outage
        assert [reported(host, guest).substate for guest in GUESTS] == ["ended", "unwatched"]
        await end(host, "db", "crash")
        assert not await part.is_up()
    assert "not watched" in part.outage and host.states == ["running", "running"]
    host.switch(fault, False)
    assert await part.is_up()
    assert (part.outage, host.running()) == ("", ["db", "web"])
    assert [reported(host, guest).substate for guest in GUESTS] == [None, None]


async def test_a_new_owner_without_libvirtd_fails(host):
    host.switch("stopped")
    with pytest.raises(PartError, match=r"no guest can start.*failed to connect"):
        await host.own().is_up()


async def test_the_guests_start_in_order_while_the_memory_lasts(host):
    host.define_all()
    host.set_memory(mib=100)
    part = host.own()
    assert await part.is_up()
    assert host.running() == ["web"]
    assert host.note("db").detail == "64 MiB of memory are needed, and 26 MiB are left"
    host.set_memory(mib=200)
    assert await part.is_up()
    assert host.running() == ["db", "web"]


async def test_neither_autostart_nor_a_saved_state_breaks_a_takeover(host):
    host.define_all()
    host.write("etc/libvirt/qemu/autostart/web.xml")
    saved = host.write("var/lib/libvirt/qemu/save/web.save")
    assert await host.own().is_up()
    assert host.running() == ["db", "web"] and not saved.exists()


async def test_no_guest_starts_without_a_lease(host):
    host.define_all()
    host.mailbox.revoke_lease()
    await host.own().is_up()
    assert host.running() == []


async def test_a_stop_asks_all_guests_at_once(host, part, monkeypatch):
    """A request can last until its guest is off, so one after the other could take too long."""
    asked, shut_down = [], virsh.Virsh.shut_down

    async def slowly(self, guest):
        asked.append(guest)
        await until(lambda: {*asked} == {*GUESTS})
        await shut_down(self, guest)

    monkeypatch.setattr(virsh.Virsh, "shut_down", slowly)
    await part.stop()
    assert all(last_stop.read(host.files, guest).is_intended for guest in GUESTS)


async def test_the_hook_admits_a_guest_only_while_the_part_runs_it(host, part):
    host.install_hook()
    await end(host, "web", "shutdown")
    part.pause()
    assert "does not run it on this host" in host.virsh("start", "web", check=False).stderr
    part.resume()
    assert await part.is_up()
    host.virsh("start", "web")
    assert "move it with mdcadm --failover-move" in host.hook("web", "migrate").stderr
    assert "--force-boot" in host.hook("web", "restore").stderr
    assert host.hook("web", "release").returncode == host.hook("other", "migrate").returncode == 0


@pytest.mark.parametrize("operation", ["start", "started"])
async def test_a_start_that_is_under_way_does_not_outlast_a_kill(host, part, operation):
    """libvirtd may be held up after "prepare", while there is no QEMU to kill yet."""
    assert host.hook("web", operation).returncode == 0
    part.kill()
    assert "does not run it on this host" in host.hook("web", operation).stderr
    assert host.hook("web", "reconnect").returncode == 0


async def test_a_guest_that_a_restart_of_libvirtd_leaves_in_mid_migration_runs_on(host, part):
    host.write("mock/web.state", f"{mock_virsh.PAUSED} {mock_virsh.FOR_MIGRATION}")
    host.record(duty=DutyProgress(guest="web", peer="b"))
    host.assign(1, Duty.SEND, moving=["web"])
    assert await part.is_up()
    assert not host.is_paused("web")
    assert host.progress.duty.error == "the migration of web was interrupted"
