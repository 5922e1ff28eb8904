"""Two holders of one failover, each with its share of the guests, on a mock of libvirt."""

import asyncio
from unittest.mock import patch

import pytest

from mdcluster.core.model.failover import Duty
from mdcluster.core.model.places import Share
from mdcluster.failover.guests import power
from mdcluster.failover.guests.checks import memory
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.virsh import Virsh
from mdcluster.failover.guests.moves.sending import GuestMigration
from mdcluster.failover.guests.permits import Permits
from mdcluster.failover.guests.pool import pool
from mdcluster.failover.guests.pool.bundles import expanded
from mdcluster.failover.guests.reactions import facts_of, statuses_of
from mdcluster.failover.model.guests import GuestObstacle, PowerRequest
from mdcluster.failover.model.records import ListedGuest
from tests.support.failover_rig import until
from tests.support.guest_hosts import GUESTS
from tests.support.mock_libvirt import guest_uuid, guest_xml

pytestmark = pytest.mark.extended

ALL = (*GUESTS, "mail")


def assign(host, turn, duty=Duty.SHARE, placed=(), moving=(), peer="", *, is_cold=False):
    """a is the owner. Any other guest of the area is foreign."""
    lists = [tuple(map(guest_uuid, names)) for names in (placed, moving)]
    foreign = tuple(x for x in host.area if x not in lists[0] + lists[1])
    is_owner = host.name == "a"
    share = Share("a", *lists, foreign, is_owner, is_owner and not moving, is_cold)
    host.assign(turn, duty, peer, share)


def live(host):
    facts = facts_of(host.progress, host.mailbox.plan().jobs[0].assignment)
    return [name for name, one in zip(host.progress.pool, facts, strict=True) if one.is_live]


def reported(host):
    return {one.name: one.state for one in statuses_of(host.progress)}


async def poll(*hosts):
    for host in hosts:
        host.read_area()
        assert await host.guests.is_up()


async def end(host, guest, how="destroy"):
    host.crash(guest) if how == "crash" else host.virsh(how, guest)
    await until(lambda: not host.pid(guest))


async def move(source, target, turn, guests, *, kept=((), ()), is_cold=False):
    """Take both hosts through the phases of a move, up to the last confirmation."""
    duties = (Duty.SHARE, Duty.RECEIVE), (Duty.SEND, Duty.RECEIVE), (Duty.SHARE, Duty.SHARE)
    for step, (sends, receives) in enumerate(duties, turn):
        assign(target, step, receives, kept[1], guests, is_cold=is_cold)
        assign(source, step, sends, kept[0], guests, target.name, is_cold=is_cold)
        await poll(target, source)
        assert source.progress.duty.turn == target.progress.duty.turn == step
        if sends is Duty.SEND:
            error = source.progress.duty.error
    return error


@pytest.fixture
async def spread(hosts):
    """web and mail run on the owner a, and db on b, in turn 1. Both have all definitions."""
    a, b = hosts
    for host in hosts:
        host.define_all()
        host.define(guest_xml("mail", "/dev/md/r3"))
        host.share_disk("/dev/md/r", host.root.parent / "whole")
        host.install_hook()
    a.set_state("db", "first")
    a.guests = a.own(ALL, off=("db",))
    await poll(a)
    a.mailbox.write(
        (plan := a.mailbox.plan())._replace(
            pools=(plan.pools[0]._replace(is_import=False, off=()),)
        )
    )
    b.guests = b.own(ALL, epoch=2)
    for host in hosts:
        Permits(host.mailbox.directory).list_only([ListedGuest(x, guest_uuid(x)) for x in ALL])
    assign(a, 1, placed=("web", "mail"))
    assign(b, 1, placed=("db",))
    await poll(a, b)
    return hosts


async def test_each_holder_starts_permits_and_reports_only_its_own_guests(spread):
    a, b = spread
    assert (a.running(), b.running(), b.state("db")[0]) == (["mail", "web"], ["db"], "first")
    assert a.progress.pool == b.progress.pool == ALL
    assert (live(a), live(b), reported(b)) == (["web", "mail"], ["db"], {"db": "running"})
    assert [one.memory_mib for one in b.progress.members] == [64, 64, 64]
    for host, guest in ((a, "db"), (b, "web")):
        assert "does not run it" in host.virsh("start", guest, check=False).stderr
    a.virsh("domrename", "db", "other")
    assert "does not run it" in a.virsh("start", "other", check=False).stderr
    await end(b, "db", "crash")
    await poll(b)
    assert b.running() == ["db"]


async def test_a_guest_is_not_started_from_a_reading_of_an_earlier_turn(spread, monkeypatch):
    monkeypatch.setattr("mdcluster.failover.guests.part.ORDER_WAIT_MS", 0)
    a, b = spread
    a.set_state("web", "last words")
    await poll(a)
    await end(a, "web", "crash")
    with patch.object(b, "read_area"):
        assign(b, 2, placed=("db", "web"))
        await poll(b)
    assert (b.running(), b.progress.duty.turn) == (["db"], 1)
    await poll(b)
    assert (b.running(), b.state("web")[0], b.progress.duty.turn) == (
        ["db", "web"],
        "last words",
        2,
    )


async def test_one_guests_obstacle_holds_back_only_that_guest(spread):
    a, b = spread
    a.switch("web.backup")
    error = await move(a, b, 2, ("web", "mail"), kept=((), ("db",)))
    assert "web is busy with a backup" in error
    assert (live(a), live(b), b.boots("mail")) == (["web"], ["db", "mail"], 0)


async def test_a_migration_ends_a_backup_in_push_mode(spread):
    a, b = spread
    a.switch("web.backup")
    backup = "<blockjobs active='yes'/><backups><domainbackup mode='push'/></backups>"
    status = a.root / "run/libvirt/qemu/web.xml"
    status.write_text(status.read_text().replace("<monitor", f"{backup}<monitor"))
    assert not await move(a, b, 2, ("web",), kept=(("mail",), ("db",)))
    assert (live(a), b.running(), b.boots("web")) == (["mail"], ["db", "web"], 0)


async def test_a_source_waits_for_the_targets_check_and_obeys_it(spread):
    a, b = spread
    assign(b, 2, Duty.RECEIVE, ("db",), ("web", "mail"))
    assign(a, 2, Duty.SEND, (), ("web", "mail"), "b")
    for refusals, turn in ((None, 1), ((GuestObstacle("web", "no CD"),), 2)):
        (job,) = (plan := a.mailbox.plan()).jobs
        job = job._replace(assignment=job.assignment._replace(refusals=refusals))
        a.mailbox.write(plan._replace(jobs=(job,)))
        await poll(b, a)
        assert a.progress.duty.turn == turn
    assert (a.running(), a.progress.duty.error) == (["web"], "no CD")


async def test_the_progress_counts_both_of_two_parallel_migrations(spread):
    a, b = spread
    for guest in ("web", "mail"):
        a.switch(f"{guest}.held-copying")
    moving = asyncio.create_task(move(a, b, 2, ("web", "mail"), kept=((), ("db",))))
    await until(lambda: a.progress.duty.step == "migrating web and mail to b (1 and 2 of 2)")
    for guest in ("web", "mail"):
        a.switch(f"{guest}.held-copying", False)
    assert not await moving


@pytest.fixture
def one_login(monkeypatch):
    monkeypatch.setattr("mdcluster.failover.host.host.LOGINS_MAX", 1)


async def test_a_migration_begins_only_once_the_previous_one_has_logged_in(one_login, spread):
    a, b = spread
    polls, call = [], Virsh.call

    async def logs_in_slowly(virsh, verb, *words, **more):
        output = await call(virsh, verb, *words, **more)
        if verb != "domjobinfo" or "Data total" not in output:
            return output
        polls.append(a.progress.duty.in_transit)
        return output if len(polls) > 1 else output.partition("Data")[0]

    for guest in ("web", "mail"):
        a.switch(f"{guest}.held-copying")
    with patch.object(Virsh, "call", logs_in_slowly):
        moving = asyncio.create_task(move(a, b, 2, ("web", "mail"), kept=((), ("db",))))
        await until(lambda: len(a.progress.duty.in_transit) == 2)
    assert [len(one) for one in polls[:2]] == [1, 1]
    for guest in ("web", "mail"):
        a.switch(f"{guest}.held-copying", False)
    assert not await moving


async def test_libvirt_is_not_asked_about_logins_while_more_may_begin(spread, monkeypatch):
    a, b = spread
    monkeypatch.setattr("mdcluster.failover.guests.moves.sending.LOGIN_POLL_S", 0.01)
    monkeypatch.setattr("mdcluster.failover.guests.moves.sending.PROGRESS_PERIOD_S", 3600)
    a.switch("web.held-copying")
    with patch.object(GuestMigration, "_job_info", autospec=True) as job_info:
        moving = asyncio.create_task(move(a, b, 2, ("web",), kept=(("mail",), ("db",))))
        await until(lambda: a.migration_step("web") == "copying")
    assert not job_info.called
    a.switch("web.held-copying", False)
    assert not await moving


@pytest.fixture
def one_migration(monkeypatch):
    monkeypatch.setattr("mdcluster.failover.host.host.MIGRATIONS_MAX", 1)


async def test_a_guest_waits_while_other_failovers_use_the_hosts_migrations(one_migration, spread):
    a, b = spread
    async with a.host.migrations:
        moving = asyncio.create_task(move(a, b, 2, ("web",), kept=(("mail",), ("db",))))
        await until(lambda: a.host.migrations._waiters)
        assert not a.progress.duty.in_transit
    assert not await moving
    assert "web" in b.running()


async def test_a_new_turn_starts_guests_without_disturbing_a_migration(spread):
    a, b = spread
    await end(b, "db", "crash")
    assign(b, 2, Duty.RECEIVE, (), ("web",))
    await poll(b)
    a.switch("web.held-copying")
    assign(a, 2, Duty.SEND, ("mail",), ("web",), "b")
    sending = asyncio.create_task(a.guests.is_up())
    await until(lambda: a.migration_step("web") == "copying")
    assign(a, 3, Duty.SEND, ("mail", "db"), ("web",), "b")
    await end(a, "mail", "crash")
    await until(lambda: a.running() == ["db", "mail", "web"])
    a.switch("web.held-copying", False)
    assert await sending
    assert (a.progress.duty.turn, a.progress.duty.error, b.running()) == (3, "", ["web"])


async def test_a_guest_is_not_resumed_on_the_target_once_its_move_has_ended(spread):
    a, b = spread
    assign(b, 2, Duty.RECEIVE, ("db",), ("web",))
    await poll(b)
    a.switch("web.held-arrived")
    assign(a, 2, Duty.SEND, ("mail",), ("web",), "b")
    sending = asyncio.create_task(a.guests.is_up())
    await until(lambda: a.migration_step("web") == "arrived")
    assign(a, 3, placed=("mail", "web"))
    a.switch("web.held-arrived", False)
    assert await sending
    assert b.is_paused("web") and a.boots("web") == 2
    assign(b, 3, placed=("db",))
    b.guests = b.part()
    await poll(b)
    assert b.running() == ["db"]


async def test_a_target_kills_only_the_copies_that_it_has_admitted(spread):
    a, b = spread
    b.virsh("suspend", "db")
    assign(b, 2, Duty.RECEIVE, ("db",), ("web",))
    await poll(b)
    assert b.hook("mail", "migrate").returncode
    a.virsh("migrate", "--persistent", "--suspend", "web", "qemu+ssh://b/system")
    pids = b.pid("db"), b.pid("web")
    assign(b, 3, Duty.RECEIVE, ("db", "web"), ("mail",))  # The source has died meanwhile.
    await poll(b)
    assert b.pid("db") == pids[0] and b.pid("web") not in (0, pids[1])


async def test_a_copy_is_not_adopted_if_its_source_dies_in_the_middle_of_a_poll(spread):
    a, b = spread
    assign(b, 2, Duty.RECEIVE, ("db",), ("web",))
    await poll(b)
    a.virsh("migrate", "--persistent", "--suspend", "web", "qemu+ssh://b/system")
    stale, follow = b.pid("web"), b.pool.follow

    async def follow_in_a_new_turn():
        assign(b, 3, placed=("db", "web"))
        return await follow()

    with patch.object(b.pool, "follow", follow_in_a_new_turn):
        await poll(b)
    assert live(b) == ["db"]
    await poll(b)
    assert b.pid("web") not in (0, stale)


async def test_a_cold_move_leaves_no_guest_off_that_ran_and_stores_the_last_files(spread):
    a, b = spread
    await end(a, "mail")
    a.switch("web.writes-at-shutdown")
    assert not await move(a, b, 2, ("web", "mail"), kept=((), ("db",)), is_cold=True)
    assert (a.running(), live(a), reported(a)) == ([], [], {"mail": "off"})
    assert expanded(a.stored("web").variables) == b"shut down on a"
    assert a.virsh("start", "mail", check=False).returncode


async def test_a_cold_move_kills_a_deaf_guest_unless_it_is_called_off(spread):
    a, _ = spread
    for turn, is_called_off in ((2, True), (4, False)):
        a.switch("web.deaf")
        assign(a, turn, Duty.SEND, ("mail",), ("web",), "b", is_cold=True)
        sending = asyncio.create_task(a.guests.is_up())
        await until(lambda: a.progress.duty.step and a.note("web").off_by_ms)
        if is_called_off:
            assign(a, 3, placed=("mail", "web"))
            assert await sending and a.pid("web")
            a.switch("web.deaf", False)  # It reacts late, which is no wish of a user.
            a.virsh("shutdown", "web", check=False)
            await until(lambda: not a.pid("web"))
            await poll(a)
            assert a.pid("web")
    a.now_ms += a.progress.setup.timeout_ms
    assert await sending
    assert (a.running(), live(a), a.progress.duty.turn) == (["mail"], ["mail"], 4)


async def test_a_guest_whose_last_files_are_not_stored_counts_as_live(spread, monkeypatch):
    monkeypatch.setattr(pool, "STORE_WAIT_MS", 0)
    a, _ = spread
    await end(a, "web")
    a.set_state("web", "last words")
    assign(a, 2, Duty.SEND, ("mail",), ("web",), "b")
    with patch.object(a, "read_area"):
        await poll(a)
    assert "web" in live(a) and "lacks the newest files of web" in a.progress.duty.error
    await poll(a)
    assert live(a) == ["mail"]


async def test_a_guest_that_comes_back_is_restored_and_has_its_new_state(spread):
    a, b = spread
    await end(a, "web")
    await move(a, b, 2, ("web",), kept=(("mail",), ("db",)))
    assign(b, 5, placed=("db", "web"))
    await poll(b)
    b.set_state("web", "newer")
    await poll(b)
    await end(b, "web", "crash")
    assign(a, 6, placed=("mail", "web"))  # a has missed the turn in which web was foreign.
    await poll(a)
    assert a.pid("web") and a.state("web")[0] == "newer"


async def test_only_the_owner_adds_a_guest_or_adds_a_deleted_one_again(spread):
    a, b = spread
    await end(b, "db")
    b.virsh("undefine", "db", "--nvram")
    await poll(b)
    b.define(guest_xml("db", "/dev/md/r2", mib=80))
    b.define(guest_xml("new", "/dev/md/r"))
    await poll(b, a)
    assert all(b.virsh("start", guest, check=False).returncode for guest in ("db", "new"))
    assert a.progress.pool == b.progress.pool == ("web", "mail")

    assign(a, 2, placed=("web", "mail"))
    a.define(guest_xml("db", "/dev/md/r2", mib=96))
    await poll(a, b)
    assert a.progress.pool == b.progress.pool == ALL and "98304" in b.stored("db").xml


async def test_a_new_guest_that_starts_just_before_a_move_joins_before_the_confirmation(spread):
    a, _ = spread
    for name, turn in (("early", 2), ("late", 3)):
        a.define(guest_xml(name, "/dev/md/r"))
        assign(a, turn, placed=("mail", "early")[: turn - 1], moving=("web",), peer="b")
        is_refused = a.virsh("start", name, check=False).returncode
        await poll(a)
        assert (name in a.progress.pool, not is_refused) == (name == "early",) * 2


async def test_two_guests_that_get_the_same_name_both_stay_in_the_pool(spread):
    a, b = spread
    await end(b, "db")
    b.virsh("undefine", "web")
    b.virsh("domrename", "db", "web")
    await poll(b, a, b)
    for host, other in ((a, "db"), (b, "web")):
        assert {x.uuid for x in host.progress.members} == {*map(guest_uuid, ALL)}
        assert guest_uuid(other) in host.progress.pool
        assert "two of the failover's guests are called web" in host.progress.pool_problems[0]
    pid = a.pid("web")
    assign(a, 2, placed=ALL)
    await poll(a)
    assert (a.running(), a.pid("web")) == (["mail", "web"], pid)


async def test_a_renamed_guest_loses_its_permit_under_both_names(spread):
    _, b = spread
    await end(b, "db")
    b.virsh("domrename", "db", "sql")
    await poll(b)
    assign(b, 2, moving=("db",), peer="a")
    await poll(b)
    for name in ("db", "sql"):
        b.virsh("domrename", guest_uuid("db"), name)
        assert b.virsh("start", name, check=False).returncode


async def test_a_second_copy_that_has_evaded_the_hook_is_killed(spread):
    a, b = spread
    await end(a, "mail")
    (b.root / "etc/libvirt/hooks/qemu.d/mdcluster").unlink()
    b.virsh("start", "mail")
    await poll(b)
    await until(lambda: b.running() == ["db"])


async def test_a_command_switches_only_a_guest_that_is_placed_here(spread):
    a, _ = spread

    async def switch(guest, is_on):
        await power.switch(a.host, a, a.pool, PowerRequest("g", guest, is_on))
        await until(lambda: bool(a.pid(guest)) == is_on)
        await poll(a)
        return a.note(guest).state

    assert [await switch("web", x) for x in (False, True)] == ["off", "running"]
    await end(a, "web", "crash")
    a.switch("web.unstartable")
    await poll(a)
    assert await switch("web", False) == "off"
    with pytest.raises(GuestError, match="not on this host"):
        await switch("db", True)
    assign(a, 2, placed=("mail",), moving=("web",), peer="b")
    with pytest.raises(GuestError, match="being moved"):
        await switch("web", True)


async def test_a_start_program_anchors_the_guests_and_keeps_the_owners_role(spread):
    a, _ = spread
    a.record(setup=a.progress.setup._replace(start_program="/bin/true"))
    assign(a, 2, Duty.YIELD, ("web", "mail"), peer="b")
    await poll(a)
    assert a.note("web").is_anchored and "web must stay on the owner" in a.progress.duty.error


async def test_a_yielding_owner_leaves_its_successors_new_guest_alone(spread):
    """The order of a has not changed since b has become the owner and installed db."""
    a, _ = spread
    own = tuple(map(guest_uuid, ("web", "mail")))
    a.assign(2, Duty.YIELD, "b", Share("a", own, is_owner=True))
    await poll(a)
    assert a.virsh("start", "db", check=False).returncode and not a.pid("db")


async def test_the_hosts_memory_does_not_change_with_its_failovers_guests(spread):
    a, _ = spread
    a.set_memory(mib=1000)
    assert memory.for_failovers_mib(a.files, [*map(guest_uuid, ALL)]) == 900
    assert memory.for_failovers_mib(a.files, [guest_uuid("web")]) == 900 - 64


async def test_guests_that_start_side_by_side_count_each_others_memory(host):
    names = "one", "two", "three", "four"
    for number, name in enumerate(names, 1):
        host.define(guest_xml(name, f"/dev/md/r{number}"))
    host.set_memory(mib=160)
    assert await host.own(names).is_up()
    assert host.running() == ["four", "one"]
