"""The agent on a fake host: services that serve nobody, slow starts, and other users."""

import asyncio
import errno
import json
import shutil
from ipaddress import ip_address, ip_interface

import pytest

from mdcluster.core.model.failover import Action, Failover, ServiceStatus
from mdcluster.core.rules.failover.retries import with_status
from mdcluster.failover.agent import link_watch, run
from mdcluster.failover.host import address_probe
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.network import InterfaceAddress
from mdcluster.failover.model.records import Job, Spec, VolumeSpec, json_line
from mdcluster.failover.parts import address, users
from tests.support.failover_host import DB_GROUP, MOUNT_LINE
from tests.support.failover_rig import PROGRAMS, SPEC, STOP_STEPS, SYSTEMD, running_rig, until
from tests.unit.limits import LIMIT_S

NESTED_LINE = "31 1 9:513 / /srv/data/logs rw - ext4 /dev/md_logs rw\n"


@pytest.fixture
async def rig(tmp_path_factory, monkeypatch):
    monkeypatch.setattr(users, "SIGNAL_WAIT_S", 0.002)
    async with running_rig(tmp_path_factory, monkeypatch) as rig:
        for name in ("POLL_S", "CHANGING_POLL_S"):
            monkeypatch.setattr(run, name, 0.002)
        yield rig


def progress(rig):
    return rig.mailbox.report().runs[0]


async def after(rig, span_ms):
    """Let the agent see the host before and after this time, and return the group's state."""
    for step_ms in (0, span_ms):
        rig.now_ms += step_ms
        await rig.observed()
        await rig.observed()
    return progress(rig).state


async def pass_time_until(rig, reached):
    def tick():
        rig.now_ms += 100
        rig.renew()
        return reached()

    async with asyncio.timeout(LIMIT_S):
        while not tick():  # noqa: ASYNC110 - the growing pauses of `until` would slow the clock
            await asyncio.sleep(0.001)


async def ask(rig, question):
    reader, writer = await asyncio.open_unix_connection(rig.mailbox.socket)
    writer.write(json_line(question))
    answer = json.loads(await reader.read())
    writer.close()
    return answer


async def other_users(rig):
    return (await ask(rig, {"users": "g"}))["users"]


async def test_an_address_in_use_is_a_warning_and_no_problem(rig):
    await rig.up()
    spec = Spec((VolumeSpec("logs"),), "192.0.2.11/24")
    assert await ask(rig, {"claims": spec}) == {"claims": []}
    rig.neighbour = "02:00:00:00:00:07"
    (warning,) = (await ask(rig, {"claims": spec}))["claims"]
    assert f"{rig.neighbour} already answers for 192.0.2.11/24" in warning
    assert await ask(rig, spec) == []


async def test_an_ext4_error_is_a_failure_only_if_it_has_ended_the_writes(rig):
    await rig.up()
    rig.write("sys/fs/ext4/md_data/errors_count", "1")
    rig.errnos["removexattr"] = errno.ENODATA
    assert await after(rig, 5000) == "up"
    rig.errnos["removexattr"] = errno.EROFS
    rig.now_ms += 5000
    await rig.reaches("failed")
    assert "/srv/data has turned read-only" in progress(rig).detail


async def test_a_file_system_that_has_shut_down_is_a_failure(rig):
    await rig.up()
    rig.errnos["getxattr"] = errno.EIO
    rig.now_ms += 5000
    await rig.reaches("failed")
    assert "has shut down" in progress(rig).detail


@pytest.mark.parametrize(("table", "state"), [("", "up"), (MOUNT_LINE, "failed")])
async def test_only_an_adopted_mount_is_probed_during_the_start(rig, table, state):
    rig.write("proc/self/mountinfo", table)
    rig.errnos["getxattr"] = errno.EIO
    rig.order(Action.RUN)
    await rig.reaches(state)
    rig.now_ms += 5000
    await rig.reaches("failed")


@pytest.mark.parametrize(
    ("kind", "options", "state"),
    [("btrfs", "", "failed"), ("xfs", "ro", "up"), ("erofs", "", "up")],
)
async def test_a_read_only_mount_is_a_failure_unless_it_is_intended(rig, kind, options, state):
    rig.write("proc/self/mountinfo", f"30 1 9:512 / /srv/data rw - {kind} /dev/md_data ro,x\n")
    rig.order(
        Action.RUN, spec=SPEC._replace(volumes=(SPEC.volumes[0]._replace(mount_options=options),))
    )
    await rig.reaches(state)
    assert ("read-only" in progress(rig).detail) == (state == "failed")


async def test_a_read_only_array_is_not_checked_and_its_mount_becomes_writable_with_it(rig):
    rig.write("sys/block/md_data/ro", "1")
    assert "fsck /dev/md_data" not in await rig.up()
    rig.write("proc/self/mountinfo", MOUNT_LINE.replace("rw", "ro"))
    assert await after(rig, 5000) == "up"
    rig.write("sys/block/md_data/ro", "0")
    assert await after(rig, 5000) == "up"
    assert rig.steps == ["mount /srv/data"]


@pytest.mark.parametrize(("life_ms", "state"), [(5000, "failed"), (60_000, "up")])
async def test_a_unit_fails_by_three_crashes_in_a_row(rig, life_ms, state):
    await rig.up()
    for restarts in (1, 2, 3):
        assert await after(rig, life_ms) == "up"
        rig.units["db.service"]["NRestarts"] = restarts
    assert await after(rig, 0) == state
    assert await after(rig, 60_000) == "up"


async def test_a_slow_recovery_from_a_crash_is_an_outage_but_no_failure(rig):
    await rig.up()
    rig.units["db.service"] |= {"ActiveState": "activating", "NRestarts": 1}
    await pass_time_until(rig, lambda: "after a crash" in progress(rig).detail)
    assert await after(rig, 100_000) == "starting"
    assert not progress(rig).fault
    status = ServiceStatus("g", 1, progress(rig).state, progress(rig).detail, progress(rig).step)
    assert with_status(Failover(config=None), status).has_fault
    rig.set_unit("db.service", "active")
    await rig.reaches("up")
    assert not progress(rig).detail


@pytest.mark.parametrize(
    ("unit", "result"),
    [
        ("job.path", "unit-start-limit-hit"),
        ("job.path", "trigger-limit-hit"),
        ("job.socket", "service-start-limit-hit"),
        ("job.socket", "trigger-limit-hit"),
    ],
)
async def test_a_trigger_that_hits_a_rate_limit_is_restarted_in_place(rig, unit, result, caplog):
    rig.order(Action.RUN, spec=SPEC._replace(units=(unit, "db.service")))
    await rig.reaches("up")
    for span_ms, restarts in ((0, 1), (3000, 1), (1000, 2)):
        rig.units[unit] |= {"ActiveState": "failed", "Result": result}
        assert await after(rig, span_ms) == "up"
        assert rig.steps == [f"start {unit}"] * restarts
    assert caplog.text.count(f"{unit} has started its service too often") == 1
    rig.units[unit] |= {"ActiveState": "failed", "Result": result}
    rig.set_unit("db.service", "failed")
    await rig.reaches("failed")
    assert "db.service" in progress(rig).detail


@pytest.mark.parametrize(("state", "result"), [("failed", "resources"), ("inactive", "success")])
async def test_a_trigger_that_ends_for_another_reason_is_a_failure(rig, state, result):
    rig.order(Action.RUN, spec=SPEC._replace(units=("job.socket",)))
    await rig.reaches("up")
    rig.units["job.socket"] |= {"ActiveState": state, "Result": result}
    assert await rig.reaches("failed") == []


async def test_a_long_wait_for_a_restart_is_a_failure(rig):
    await rig.up()
    rig.units["db.service"] |= {"ActiveState": "activating", "SubState": "auto-restart"}
    assert await after(rig, 10_000) != "failed"
    assert await after(rig, 2000) == "failed"


@pytest.mark.parametrize("counter", ["sys/block/md_data/stat", f"{DB_GROUP}/cpu.stat"])
async def test_a_start_is_shown_while_it_works_and_fails_once_it_is_idle(rig, counter):
    await rig.up()
    rig.units["db.service"] |= {"ActiveState": "activating", "TimeoutStartUSec": "1h"}
    await pass_time_until(rig, lambda: progress(rig).step == "waiting for db.service")
    assert await after(rig, 100_000) == "starting"
    rig.units["db.service"]["TimeoutStartUSec"] = "infinity"
    for minute in range(3):
        rig.write(counter, f"usage_usec {minute * 30_000_000}")
        assert await after(rig, 59_000) == "starting"
    assert await after(rig, 1000) == "failed"
    assert not progress(rig).step


@pytest.mark.parametrize(
    ("step", "text"), [("fsck /dev/md_data", "fsck"), ("start srv-data.mount", "log")]
)
async def test_a_long_check_or_mount_is_shown_and_has_no_deadline(rig, step, text):
    rig.hanging = {step}
    rig.order(Action.RUN)
    await rig.reaches("starting")
    await pass_time_until(rig, lambda: text in progress(rig).step)
    rig.now_ms += 900_000
    rig.hanging = set()
    await rig.reaches("up")
    assert not progress(rig).step
    assert "TimeoutSec=infinity" in (rig.root / "run/systemd/system/srv-data.mount").read_text()


async def test_a_check_outlives_a_pause_and_its_agent_and_ends_in_order(tmp_path):
    script = (
        f"cd {tmp_path}; trap 'echo ended >log; exit' TERM; : >log; while sleep 0.01; do :; done"
    )
    first = asyncio.create_task(Commands(tmp_path, "g").run_to_end("sh", "-c", script))
    await until((tmp_path / "log").exists)
    first.cancel()
    successor = Commands(tmp_path, "g")
    assert not successor.kill_leftovers()
    second = asyncio.create_task(successor.run_to_end("cat", f"{tmp_path}/log"))
    await asyncio.wait([first])
    await successor.interrupt()
    assert (await second).output == "ended\n"


async def test_a_lost_carrier_makes_the_host_unfit_and_later_is_a_fault(rig):
    await rig.up()
    rig.has_link = False
    rig.now_ms += link_watch.POLL_MS
    await until(lambda: rig.mailbox.report().unfit)
    assert not progress(rig).fault
    rig.now_ms += link_watch.SETTLE_MS
    await until(lambda: "eth0 has no carrier" in progress(rig).fault)
    rig.has_link = True
    rig.now_ms += link_watch.POLL_MS
    await until(lambda: not progress(rig).fault)
    assert rig.mailbox.report().unfit
    rig.now_ms += link_watch.SETTLE_MS
    await until(lambda: not rig.mailbox.report().unfit)
    assert await rig.reaches("up") == []


async def test_a_standby_watches_its_carrier_too(rig, monkeypatch):
    monkeypatch.setattr(link_watch, "POLL_MS", 2)
    rig.plan(candidacies=(SPEC,))
    await until(lambda: rig.steps)
    rig.has_link = False
    await pass_time_until(rig, lambda: rig.mailbox.report().unfit)
    assert rig.mailbox.report().unfit[0].name == "data"


async def test_the_address_yields_to_the_hosts_own_but_not_to_another_floating_one(rig):
    own, other = rig.addresses.pop(), SPEC._replace(address="192.0.2.11/24")
    rig.order(Action.RUN, spec=SPEC._replace(interface="eth0"))
    await rig.reaches("up")
    rig.plan(candidacies=(other,), jobs=rig.mailbox.plan().jobs)
    rig.addresses.append(InterfaceAddress(2, ip_interface(other.address)))
    await after(rig, 0)
    assert "remove address" not in rig.steps
    rig.addresses[1] = own
    assert await after(rig, 0) == "up"
    assert rig.addresses == [own, (2, ip_interface(SPEC.address))]


async def test_a_gap_in_the_hosts_address_is_a_failure_only_if_it_lasts(rig):
    part, own = address.HeldAddress(rig.host, SPEC.address, ""), rig.addresses.pop()
    assert not await part.is_up()
    rig.now_ms += address.GAP_MAX_MS
    with pytest.raises(address.PartError, match="no interface"):
        await part.is_up()
    rig.addresses.append(own)
    assert await part.is_up()


def test_the_probes_for_an_address_and_their_answers():
    mac, ip, ip6 = (
        bytes.fromhex("020000000001"),
        bytes([192, 0, 2, 10]),
        ip_address("fd00::200").packed,
    )
    probe = address_probe.arp_probe(mac, ip)
    assert probe == bytes.fromhex(
        "0001 0800 06 04 0001 020000000001 00000000 000000000000 c000020a"
    )
    solicitation = address_probe.neighbour_solicitation(ip6)
    assert solicitation[24:44] == ip_address("ff02::1:ff00:200").packed + bytes.fromhex("870079a7")
    assert not address_probe.is_claim(probe, ip), "all candidates probe at once"
    assert not address_probe.is_claim(solicitation, ip6)
    assert not address_probe.is_claim(b"", ip6)
    assert address_probe.is_claim(probe[:14] + ip + probe[18:], ip)
    assert address_probe.is_claim(solicitation[:40] + b"\x88" + solicitation[41:], ip6)


async def test_other_users_are_named_but_not_the_services(rig):
    await rig.up()
    rig.units["db.service"] |= {"ConsistsOf": "helper.service", "ExecStart": "/bin/podman run"}
    units = (
        "db.service",
        "helper.service",
        "systemd-udevd.service",
        "machine.slice/a.scope",
        "wanted.service",
    )
    rig.units["srv-data.mount"] |= {
        "RequiredBy": "backup.service wanted.service",
        "Wants": "wanted.service",
    }
    for pid, unit in enumerate(units, 10):
        rig.add_process(pid, "server", "/srv/data", unit)
    rig.add_process(20, "bash", "/srv/database")
    assert await other_users(rig) == []
    rig.add_process(21, "bash", "/srv/data/x", "backup.service")
    rig.write("proc/self/mountinfo", MOUNT_LINE + "31 1 9:512 /x /mnt rw - ext4 /dev/md_data rw\n")
    assert await other_users(rig) == ["bash (pid 21) uses data", "the mount on /mnt uses data"]
    assert rig.steps == []


async def test_systemd_is_not_asked_if_only_the_units_use_the_mount(rig, monkeypatch):
    await rig.up()
    rig.add_process(10, "server", "/srv/data", "db.service")
    monkeypatch.delattr(users, "systemd")
    assert await other_users(rig) == []


@pytest.mark.parametrize("is_covered", [False, True])
async def test_a_shell_in_the_directory_below_the_mount_is_no_user(rig, is_covered):
    await rig.up()
    rig.add_process(10, "bash", rig.root)
    (rig.root / "proc/self/fdinfo").symlink_to("/proc/self/fdinfo")
    with (rig.root / "proc/10/comm").open() as file:
        info = (rig.root / f"proc/self/fdinfo/{file.fileno()}").read_text().split()
    real = info[info.index("mnt_id:") + 1]
    lower, upper = (real, "0") if is_covered else ("0", real)
    table = f"{lower} 1 8:0 / / rw - ext4 x rw\n{upper} 1 9:512 / {rig.root} rw - ext4 x rw"
    rig.write("proc/10/mountinfo", table)
    assert await other_users(rig) == ([] if is_covered else ["bash (pid 10) uses data"])


async def test_the_users_of_a_mount_inside_the_file_system_are_named_and_ended(rig):
    await rig.up()
    others = (
        "31 30 0:5 / /srv/data/dev rw - devtmpfs udev rw\n"
        "32 31 0:6 / /srv/data/dev/shm rw - tmpfs tmpfs rw\n"
        "33 1 0:6 / /dev/shm rw - tmpfs tmpfs rw\n"
        "34 1 0:7 / /srv/data/hidden rw - tmpfs tmpfs rw\n"
    )
    rig.write("proc/self/mountinfo", MOUNT_LINE + others)
    rig.units["srv-data.mount"]["RequiredBy"] = "srv-data-dev.mount srv-data-dev-shm.mount"
    for pid, path in ((32, "/srv/data/dev/shm"), (33, "/dev/shm"), (34, "/srv/data/hidden")):
        rig.add_process(pid, "tail", "/")
        rig.write(f"proc/{pid}/fdinfo/3", f"mnt_id: {pid}")
        (rig.root / f"proc/{pid}/fd").mkdir()
        (rig.root / f"proc/{pid}/fd/3").symlink_to(f"{path}/file")
    assert await other_users(rig) == ["tail (pid 32) uses data"]
    rig.order(Action.STOP)
    steps = ["terminate 32", "umount /srv/data/dev/shm", "umount /srv/data/dev"]
    assert await rig.reaches("down") == [*STOP_STEPS[:2], *steps, STOP_STEPS[2]]


async def test_a_nested_failover_is_no_other_user(rig):
    await rig.up()
    nested = Job("h", 1, Action.STOP, Spec((VolumeSpec("logs", "/srv/data/logs"),)))
    rig.plan(jobs=(*rig.mailbox.plan().jobs, nested))
    mount = "31 30 9:513 / /srv/data/logs rw - ext4 /dev/md_logs rw\n"
    rig.write("proc/self/mountinfo", MOUNT_LINE + mount)
    rig.add_process(10, "logger", "/")
    rig.write("proc/10/fdinfo/3", "mnt_id: 31")
    (rig.root / "proc/10/fd").mkdir()
    (rig.root / "proc/10/fd/3").symlink_to("/srv/data/logs/file")
    assert await other_users(rig) == []


@pytest.mark.parametrize("setup", [SYSTEMD, PROGRAMS], ids=["systemd", "programs"])
async def test_a_mount_does_not_hide_that_of_another_failover(rig, setup):
    rig.setup = setup
    nested = Job("h", 1, Action.RUN, Spec((VolumeSpec("logs", "/srv/data/logs"),)))
    rig.write("proc/self/mountinfo", NESTED_LINE)

    def outer():
        return next((x for x in rig.mailbox.report().runs if x.job.group == "g"), None)

    rig.plan(jobs=(Job("g", 1, Action.RUN, SPEC), nested))
    await until(lambda: outer() and outer().state in ("failed", "up"))
    assert outer().detail.startswith("mounting /srv/data would hide /srv/data/logs")
    rig.plan(jobs=(Job("g", 1, Action.STOP, SPEC), nested))
    await until(lambda: outer().state == "down")
    assert not [step for step in rig.steps if "mount" in step]


async def test_a_mount_may_hide_one_that_no_failover_has_made(rig):
    rig.write("proc/self/mountinfo", NESTED_LINE)
    assert "start srv-data.mount" in await rig.up()


async def test_a_mount_that_covers_the_file_system_is_named(rig):
    await rig.up()
    rig.write("proc/self/mountinfo", MOUNT_LINE + "31 30 0:5 / /srv/data rw - tmpfs tmpfs rw\n")
    assert await other_users(rig) == ["another mount covers /srv/data"]


async def test_a_mount_in_progress_is_no_other_user(rig):
    rig.hanging = {"start srv-data.mount"}
    rig.order(Action.RUN)
    await until(lambda: "start srv-data.mount" in rig.steps)
    rig.write("proc/self/mountinfo", MOUNT_LINE)
    rig.add_process(10, "mount", "/srv/data", "srv-data.mount")
    assert await other_users(rig) == []


async def test_beside_a_start_program_only_users_with_a_terminal_are_named(rig):
    rig.setup = PROGRAMS
    await rig.up()
    rig.add_process(10, "server", "/srv/data")
    rig.add_process(11, "bash", "/srv/data", terminal=34816)
    assert await other_users(rig) == ["bash (pid 11) uses data"]


@pytest.mark.parametrize(
    ("action", "endings"),
    [
        (Action.STOP, ["stop backup.service", "terminate 10", "terminate 11", "kill 11"]),
        (Action.ABORT, ["kill 10", "kill 11"]),
    ],
)
async def test_a_stop_ends_the_other_users_and_nothing_else(rig, action, endings):
    await rig.up()
    others = (
        "31 1 9:512 /x /mnt rw - ext4 /dev/md_data rw\n"
        "32 1 9:512 /x /covered rw - ext4 /dev/md_data rw\n"
        "33 32 8:0 / /covered rw - ext4 /dev/sda rw\n"
    )
    rig.write("proc/self/mountinfo", MOUNT_LINE + others)
    rig.units["srv-data.mount"]["RequiredBy"] = "backup.service"
    rig.add_process(10, "tar", "/srv/data", "backup.service")
    rig.add_process(11, "bash", "/mnt")
    rig.add_process(12, "bash", "/covered")
    rig.add_process(13, "mdclusterd", "/srv/data")
    rig.stubborn = {11}
    rig.order(action)
    steps = [
        one for one in await rig.reaches("down") if one not in STOP_STEPS[:2] and "77" not in one
    ]
    assert steps == [*endings, "umount /mnt", "stop srv-data.mount"]


@pytest.mark.parametrize("ends_in_time", [True, False])
@pytest.mark.parametrize("is_guest", [True, False])
async def test_a_service_outside_the_units_gets_time_to_save_its_data(rig, is_guest, ends_in_time):
    rig.setup = rig.setup if is_guest else PROGRAMS
    rig.units["db.service"]["ExecStart"] = "/bin/virsh start db"
    await rig.up()
    rig.add_process(10, "server", "/srv/data", "machine.slice/db.scope" if is_guest else "a.scope")
    rig.add_process(11, "bash", "/srv/data", terminal=34816)
    rig.stubborn, end_ms = {10}, rig.now_ms + 10_000
    rig.order(Action.STOP)
    await until(lambda: "terminate 11" in rig.steps)
    await pass_time_until(rig, lambda: rig.now_ms >= end_ms)
    assert progress(rig).state == "stopping"
    if ends_in_time:
        shutil.rmtree(rig.root / "proc/10")
    else:
        rig.now_ms += rig.setup.timeout_ms - 5000
    steps = await rig.reaches("down")
    assert ("terminate 10" in steps, "kill 10" in steps) == (not is_guest, not ends_in_time)


@pytest.mark.parametrize(("root", "point"), [("/", "/home"), ("/jail", "/jail/home")])
async def test_a_mount_in_another_namespace_is_unmounted_by_its_whole_path(rig, root, point):
    rig.write("sys/class/block/md_data/dev", "9:512")
    inner = "31 30 0:5 / /home/tmp rw - tmpfs tmpfs rw\n"
    rig.write("proc/10/mountinfo", MOUNT_LINE.replace("/srv/data", "/home") + inner)
    (rig.root / "proc/10/ns").mkdir()
    (rig.root / "proc/10/ns/mnt").symlink_to("mnt:[7]")
    (rig.root / "proc/10/root").symlink_to(root)
    await users.unmount_in_other_namespaces(rig.host, rig, "/dev/md_data")
    assert rig.steps == [f"umount {point}/tmp", f"umount {point}"]


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_failed_stop_is_repeated_after_an_embedded_daemon_has_gone(rig, is_deleted):
    rig.setup, rig.failing = PROGRAMS._replace(nbd_dir="/nbd"), {"/stop"}
    await rig.up()
    rig.daemon.close()
    await until(lambda: rig.steps.count("/stop") > 20)
    assert not rig.agent.done()
    if is_deleted:
        shutil.rmtree(rig.mailbox.directory)
    else:
        rig.failing = set()
    await rig.agent
    assert rig.states() == ([] if is_deleted else [(1, "down")])


async def test_quotas_are_switched_on_before_the_units_start(rig):
    rig.failing.add("quotaon /srv/data")  # They may be on already.
    volume = VolumeSpec("data", "/srv/data", "usrjquota=aquota.user,jqfmt=vfsv1")
    rig.order(Action.RUN, spec=SPEC._replace(volumes=(volume,)))
    steps = await rig.reaches("up")
    assert steps[steps.index("start srv-data.mount") + 1] == "quotaon /srv/data"
