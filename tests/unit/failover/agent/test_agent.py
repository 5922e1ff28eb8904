"""The failover agent on a fake host, with the test in the daemon's place."""

import asyncio
from ipaddress import ip_interface

import pytest

from mdcluster.config.errors import SettingsError
from mdcluster.config.settings import parse_settings
from mdcluster.core.model.failover import Action
from mdcluster.daemon.checks.advice import takeover_advice
from mdcluster.failover.agent import agent
from mdcluster.failover.agent.check import host_problems
from mdcluster.failover.host import network
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.model.names import mount_unit_name, spec_problems
from mdcluster.failover.model.records import HostSetup, Spec, VolumeSpec
from tests.support.failover_host import MOUNT_LINE, FakeHost
from tests.support.failover_rig import PROGRAMS, SPEC, STOP_STEPS, SYSTEMD, running_rig, until


@pytest.fixture
async def rig(tmp_path_factory, monkeypatch):
    async with running_rig(tmp_path_factory, monkeypatch) as rig:
        yield rig


async def test_a_group_starts_in_order_stops_in_reverse_and_leaves_nothing(rig):
    assert await rig.up() == [
        *("daemon-reload", "fsck /dev/md_data", "start srv-data.mount", "add address"),
        *("reset-failed db.service", "start db.service"),
    ]
    assert rig.announced == (2, ip_interface(SPEC.address))
    units, permit = rig.root / "run/systemd/system", rig.host.permit(SPEC)
    assert "Options=x-a=5%%\nWhat=/dev/md_data\n" in (units / "srv-data.mount").read_text()
    assert "StartLimitIntervalSec=0" in (units / "srv-data.mount").read_text().split("[Mount]")[0]
    assert (units / "db.service.d/mdcluster-failover.conf").read_text().splitlines()[2:] == [
        *(f"AssertPathExists={permit}", "AssertPathIsMountPoint=/srv/data"),
        *("After=mdclusterd.service", "Before=mdcluster-evacuate.service", "After=srv-data.mount"),
    ]
    assert permit.exists()
    rig.order(Action.STOP)
    assert await rig.reaches("down") == STOP_STEPS
    assert not permit.exists()
    (units / "foreign.mount").write_text("[Unit]\n")
    rig.plan()
    rig.daemon.close()
    await rig.agent
    assert [path.name for path in units.rglob("*") if path.is_file()] == ["foreign.mount"]


async def test_down_is_final_also_for_an_epoch_that_never_ran(rig):
    rig.order(Action.STOP)
    assert await rig.reaches("down") == ["daemon-reload"]
    rig.order(Action.RUN)
    await rig.kill_agent()
    await rig.start_agent()
    assert await rig.reaches("down") == []
    rig.order(Action.RUN, 2)
    assert "start db.service" in await rig.reaches("up", 2)


async def test_the_check_before_a_move_asks_systemd_once(tmp_path):
    fake = FakeHost(tmp_path)
    fake.write("etc/fstab", "/dev/md/data /srv/data ext4 defaults\n")
    fake.units["db.service"] |= {"LoadState": "masked", "UnitFileState": "enabled"}
    (problem,) = await host_problems(fake.host, SYSTEMD, SPEC, (), only_fatal=True)
    assert ("masked" in problem, fake.shows) == (True, 1)
    assert len(await host_problems(fake.host, SYSTEMD, SPEC, ())) == 3


async def test_a_mount_of_the_array_is_adopted(rig):
    rig.write("proc/self/mountinfo", MOUNT_LINE)
    assert (await rig.up())[:2] == ["daemon-reload", "add address"]


async def test_a_foreign_mount_is_neither_used_nor_unmounted(rig):
    rig.write("proc/self/mountinfo", MOUNT_LINE.replace("md_data", "sda"))
    rig.order(Action.RUN)
    assert await rig.reaches("failed") == ["daemon-reload"]
    rig.order(Action.STOP)
    assert await rig.reaches("down") == ["stop db.service"]


@pytest.mark.parametrize("step", ["fsck /dev/md_data", "start srv-data.mount", "start db.service"])
async def test_a_start_ends_at_the_part_that_fails(rig, step):
    rig.failing = {step}
    rig.order(Action.RUN)
    assert (await rig.reaches("failed"))[-1] == step


async def test_a_unit_has_failed_only_while_systemd_has_given_up(rig):
    await rig.up()
    for state, job in (("activating", ""), ("deactivating", "7"), ("inactive", "7")):
        rig.set_unit("db.service", state, job)
        await rig.observed()
        assert rig.states() == [(1, "up")]
    rig.set_unit("db.service", "failed")
    assert await rig.reaches("failed") == []
    rig.set_unit("db.service", "active")
    assert await rig.reaches("up") == []


async def test_a_shutdown_is_no_failure(rig):
    await rig.up()
    rig.system_state = "stopping"
    rig.set_unit("db.service", "inactive")
    assert await rig.reaches("down") == STOP_STEPS
    assert rig.mailbox.report().is_leaving


async def test_a_shutdown_stops_nothing_until_the_evacuation_has_ended(rig):
    await rig.up()
    rig.system_state = "stopping"
    rig.units["mdcluster-evacuate.service"]["ActiveState"] = "deactivating"
    rig.set_unit("db.service", "failed")
    assert await rig.reaches("failed") == []
    assert not rig.mailbox.report().is_leaving
    rig.units["mdcluster-evacuate.service"]["ActiveState"] = "inactive"
    rig.set_unit("db.service", "inactive")
    await rig.reaches("down")
    assert rig.mailbox.report().is_leaving


async def test_the_lease_ends_without_a_daemon_and_beside_a_hung_start(rig):
    rig.hanging = {"start db.service"}
    rig.order(Action.RUN)
    await until(lambda: "start db.service" in rig.steps)
    rig.daemon.close()
    rig.expire()
    await until(lambda: rig.is_frozen)
    assert rig.steps[-1] == "remove address"
    assert not rig.host.permit(SPEC).exists()
    await rig.kill_agent()
    rig.hanging = set()
    rig.renew()
    await rig.start_agent()
    await rig.reaches("up")
    assert not rig.is_frozen and len(rig.addresses) == 2


async def test_nothing_starts_without_a_lease(rig):
    rig.expire()
    rig.order(Action.RUN)
    await until(lambda: rig.steps)
    rig.order(Action.STOP)
    assert await rig.reaches("down") == ["daemon-reload"]


@pytest.mark.parametrize("is_shutdown", [False, True])
async def test_a_stop_without_a_lease_kills_before_it_thaws(rig, is_shutdown):
    await rig.up()
    rig.expire()
    await until(lambda: rig.is_frozen)
    if is_shutdown:
        rig.system_state = "stopping"
    else:
        rig.order(Action.STOP)
    assert await rig.reaches("down") == ["remove address", "kill 77 frozen", *STOP_STEPS[::2]]
    assert not rig.is_frozen


@pytest.mark.parametrize("step", STOP_STEPS[::2])
@pytest.mark.parametrize(("fault", "bound_ms"), [("failing", 10_000), ("hanging", 70_000)])
async def test_a_stop_is_stuck_until_it_works(rig, step, fault, bound_ms):
    await rig.up()
    getattr(rig, fault).add(step)
    rig.order(Action.STOP)
    await until(lambda: step in rig.steps)
    assert rig.states() == [(1, "stopping")]
    rig.now_ms += bound_ms
    await rig.reaches("stuck")
    rig.expire()
    await until(lambda: len(rig.addresses) == 1)
    getattr(rig, fault).clear()
    await rig.reaches("down")


async def test_a_slow_stop_is_killed_before_it_counts_as_stuck(rig):
    await rig.up()
    rig.hanging = {"stop db.service"}
    rig.order(Action.STOP)
    await until(lambda: rig.steps)
    rig.now_ms += 60_000
    await until(lambda: "kill 77 frozen" in rig.steps)
    assert rig.states() == [(1, "stopping")]


@pytest.mark.parametrize("step", ["stop db.service", "stop srv-data.mount"])
async def test_a_slow_unmount_after_a_brief_failure_is_not_stuck(rig, step):
    await rig.up()
    rig.failing = {step}
    rig.order(Action.STOP)
    await until(lambda: rig.steps.count(step) > 1)
    rig.failing, rig.hanging, rig.steps = set(), {"stop srv-data.mount"}, []
    await until(lambda: "stop srv-data.mount" in rig.steps)
    rig.now_ms += 30_000
    rig.has_link = False  # Its report shows that the agent has seen the time.
    await until(lambda: rig.mailbox.report().unfit)
    assert rig.states() == [(1, "stopping")], "with --reboot, a stuck stop resets the host"
    rig.now_ms += 40_000
    await rig.reaches("stuck")


async def test_a_unit_that_runs_without_its_mount_is_stopped_first(rig):
    rig.set_unit("db.service", "active")
    assert (await rig.up())[1:3] == ["stop db.service", "fsck /dev/md_data"]


async def test_a_unit_that_has_died_in_a_pause_is_started_again(rig):
    await rig.up()
    rig.expire()
    await until(lambda: rig.is_frozen)
    rig.set_unit("db.service", "failed")
    rig.renew()
    await until(lambda: "start db.service" in rig.steps)
    assert "add address" in await rig.reaches("up")


async def test_units_in_the_wrong_order_are_refused(tmp_path):
    fake, spec = FakeHost(tmp_path), SPEC._replace(units=("app.service", "db.service"))
    fake.units["app.service"]["After"] = "basic.target db.service"
    (found,) = await host_problems(fake.host, SYSTEMD, spec, [])
    assert "name db.service first" in found


async def test_an_upgraded_agent_takes_over_without_a_step(rig):
    await rig.up()
    await rig.kill_agent()
    await rig.start_agent()
    assert await rig.reaches("up") == []


async def test_a_reboot_does_not_wait_for_the_stop(rig):
    await rig.up()
    rig.hanging = {"stop db.service"}
    rig.order(Action.RUN, reboot_reason="fenced")
    await until(lambda: "start reboot.target" in rig.steps)
    assert rig.steps[:2] == ["remove address", "kill 77 frozen"]
    assert "deadline" in rig.steps


async def test_programs_stop_with_the_lease_and_start_with_its_renewal(rig):
    rig.setup = PROGRAMS
    assert await rig.up() == ["fsck /dev/md_data", "mount /srv/data", "add address", "/start"]
    rig.expire()
    assert await rig.reaches("starting") == ["remove address", "/stop"]
    rig.renew()
    assert await rig.reaches("up") == ["add address", "/start"]
    rig.order(Action.STOP)
    assert await rig.reaches("down") == ["/stop", "remove address", "umount /srv/data"]


async def test_an_embedded_daemons_agent_leaves_the_host_alone_and_ends_with_it(rig):
    rig.setup = PROGRAMS._replace(nbd_dir="/nbd")
    rig.order(Action.RUN, reboot_reason="fenced")
    assert await rig.reaches("up") == ["/start"]
    rig.daemon.close()
    await rig.agent
    assert await rig.reaches("down") == ["/stop"]


async def test_the_next_agent_kills_a_command_that_is_left_over(tmp_path):
    left = asyncio.create_task(Commands(tmp_path, "g").run("sleep", "999"))
    await until(lambda: any(tmp_path.iterdir()))
    assert not Commands(tmp_path, "other").kill_leftovers()
    assert Commands(tmp_path, "g").kill_leftovers()
    assert (await left).code == -9
    assert not Commands(tmp_path, "g").kill_leftovers()


async def test_a_bad_name_reaches_no_file_and_no_command(rig):
    rig.order(Action.RUN, spec=SPEC._replace(units=("../db.service",)))
    assert await rig.reaches("failed") == []
    assert not [*(rig.root / "run/systemd/system").iterdir()]


def test_bad_names_are_refused():
    points = "/", "/etc", "/proc/x", "srv", "//srv", "/a/../b", "/a\nb", "/a\\", "/a ", "/a" * 200
    units = "-x.service", "*.service", "a@.service", "a.target", "a b.service", "mdclusterd.service"
    for spec in (
        *(Spec((VolumeSpec("data", point),)) for point in points),
        *(Spec((VolumeSpec("data", "/a", options),)) for options in ("ro\nrw", "ro,bind", "a\\")),
        *(Spec(units=(unit,)) for unit in units),
        *(Spec(address=one) for one in ("192.0.2.1", "x/24", "::1/128", "224.0.0.1/4")),
        *(Spec(interface="a/b"), Spec((VolumeSpec("../sda"),))),
    ):
        assert len([*spec_problems(spec, SYSTEMD)]) == 1, spec
    assert len([*spec_problems(SPEC, HostSetup(nbd_dir="/nbd"))]) == 2
    assert mount_unit_name("/.a/my-dä ta") == r"\x2ea-my\x2dd\xc3\xa4\x20ta.mount"


@pytest.mark.parametrize(
    ("name", "value", "problem"),
    [
        ("db.service", {"LoadState": "not-found"}, "there is no unit db.service"),
        ("db.service", {"LoadState": "masked"}, "cannot be started (masked)"),
        ("db.service", {"Id": "real.service"}, "name real.service instead"),
        ("db.service", {"UnitFileState": "enabled"}, "systemctl disable db.service"),
        ("db.service", {"ActiveState": "active"}, "runs here without data"),
        ("db.service", {"ExecStart": "{ path=/bin/true ; }"}, "only groups other units"),
        ("db.service", {"Type": "oneshot", "RemainAfterExit": "no"}, "ends at once"),
        ("all.service", {"WantedBy": "multi-user.target"}, "at boot through all.service"),
        ("mdcluster-activate@data.service", {"UnitFileState": "enabled"}, "starts at boot"),
        ("etc/fstab", "UUID=1 /srv/data/ ext4 nofail", "/etc/fstab mounts"),
        ("etc/fstab", "/dev/md/data /mnt ext4 noauto,x-systemd.automount", "/etc/fstab mounts"),
        ("etc/systemd/system/srv-data.mount", "", "also defines"),
        ("srv", "", "not a directory"),
        ("proc/self/mountinfo", MOUNT_LINE.replace("/srv/data", "/mnt"), "is mounted on /mnt"),
        ("address", "192.0.2.1/24", "already has the address"),
        ("address", "2001:db8::1/64", "no interface is in the network"),
        ("interface", "eth9", "no interface eth9"),
    ],
)
async def test_the_check(tmp_path, name, value, problem):
    fake, spec = FakeHost(tmp_path), SPEC
    fake.units["db.service"]["WantedBy"] = "all.service"
    fake.write("etc/fstab", "#/dev/x /srv/data ext4\n\n/dev/md/data /srv/data ext4 noauto 0 0\n")
    assert await host_problems(fake.host, SYSTEMD, spec, []) == []
    if name in Spec._fields:
        spec = spec._replace(**{name: value})
    elif isinstance(value, dict):
        fake.units[name] |= value
    else:
        fake.write(name, value)
    (found,) = await host_problems(fake.host, SYSTEMD, spec, [])
    assert problem in found


def test_the_announcements_and_the_kernels_list_of_addresses():
    mac = bytes.fromhex("020000000001")
    arp = "0001 0800 06 04 0001 020000000001 c000020a 000000000000 c000020a"
    assert network.gratuitous_arp(mac, bytes([192, 0, 2, 10])) == bytes.fromhex(arp)
    advertisement = f"88 00 0000 20000000 {'ab' * 16} 02 01 020000000001"
    assert network.neighbour_advertisement(mac, b"\xab" * 16) == bytes.fromhex(advertisement)
    assert (1, ip_interface("127.0.0.1/8")) in network.Network().assignments()


def test_a_start_program_needs_a_stop_program():
    with pytest.raises(SettingsError, match="set both"):
        parse_settings('[failover]\nstart_program = "/start"')


@pytest.mark.parametrize(("aborts", "seconds"), [("true", 9), ("false", 39)])
def test_the_doctor_gives_each_storage_its_time(aborts, seconds):
    fence = f'[fence]\nreservations = ["/dev/x"]\npreempt_abort = {aborts}'
    settings = parse_settings(f'[driver]\nkind = "kernel"\n{fence}')
    assert f"about {seconds} s" in takeover_advice(settings, ["/dev/x"], 8)[0].text
    assert takeover_advice(settings, [], 8) == []


async def test_units_that_change_together_cause_one_check(rig, monkeypatch):
    callbacks, checks = [], []
    monkeypatch.setattr(agent.systemd, "watch_units", lambda _, call: callbacks.append(call))
    wake = agent.Agent._wake_runs
    monkeypatch.setattr(agent.Agent, "_wake_runs", lambda self: checks.append(wake(self)))
    await rig.up()
    await rig.kill_agent()
    await rig.start_agent()
    checks.clear()  # The first agent has watched the real directory.
    for burst in (1, 2):
        for _ in range(32):
            callbacks[0]()
        await until(lambda burst=burst: len(checks) >= burst)
        assert len(checks) == burst
