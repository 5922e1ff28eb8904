"""The agent changes a running group, on a fake host."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from mdcluster.core.model.failover import Action
from mdcluster.failover.agent import change
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.mount_order import in_order
from mdcluster.failover.model.records import Job, Progress, Spec, VolumeSpec
from mdcluster.failover.parts.mounts import BindMount
from tests.support.failover_host import MOUNT_LINE
from tests.support.failover_rig import PROGRAMS, SPEC, running_rig, until

BIND_LINE = "31 1 9:512 /a /opt/a rw,{} - ext4 /dev/md_data rw\n"
MORE = SPEC._replace(units=("db.service", "web.service"), more_addresses=("192.0.2.11/24",))


@pytest.fixture
async def rig(tmp_path_factory, monkeypatch):
    monkeypatch.setattr(change, "POLL_S", 0)
    async with running_rig(tmp_path_factory, monkeypatch) as rig:
        yield rig


def order(rig, spec, revision=1, action=Action.RUN):
    rig.plan(candidacies=(spec,), jobs=(Job("g", 1, action, spec, revision=revision),))


def progress(rig):
    return rig.mailbox.report().runs[0]


async def settled(rig, revision=1):
    """Return the steps that the change has made."""
    await until(lambda: progress(rig).job.revision == revision)
    steps = await rig.reaches("up")
    return [step for step in steps if not step.startswith(("daemon-reload", "reset-failed"))]


async def test_only_the_new_parts_start_and_only_the_dropped_ones_stop(rig):
    await rig.up()
    order(rig, MORE)
    assert await settled(rig) == ["add address", "start web.service"]
    order(rig, SPEC, 2)
    assert await settled(rig, 2) == ["stop web.service", "remove address"]
    assert not progress(rig).change_error
    await until(lambda: not any(rig.root.glob("run/systemd/system/web.*/*")))


async def test_a_part_that_fails_undoes_the_change(rig):
    await rig.up()
    rig.failing = {"start web.service"}
    order(rig, MORE._replace(units=("web.service",)))
    assert await settled(rig) == [
        *("stop db.service", "add address", "start web.service"),
        *("stop web.service", "remove address", "start db.service"),
    ]
    assert "web.service" in progress(rig).change_error
    assert progress(rig).job.spec == SPEC
    order(rig, SPEC, 2)
    assert (await settled(rig, 2), progress(rig).change_error) == ([], "")


async def test_services_that_this_host_cannot_run_stop_nothing(rig):
    await rig.up()
    order(rig, SPEC._replace(units=("a b.service",)))
    assert await settled(rig) == []
    assert "'a b.service'" in progress(rig).change_error


async def test_a_busy_mount_is_not_dropped(rig):
    await rig.up()
    rig.failing = {"umount /srv/data"}
    order(rig, SPEC._replace(volumes=(VolumeSpec("data"),)))
    assert await settled(rig) == ["umount /srv/data"]
    assert "cannot unmount /srv/data" in progress(rig).change_error


@pytest.mark.parametrize("is_applied", [False, True])
async def test_other_options_restart_the_units_unless_the_mount_has_them(rig, is_applied):
    await rig.up()
    if is_applied:
        rig.write("proc/self/mountinfo", "30 1 9:512 / /srv/data rw,nodev - ext4 /dev/md_data rw")
    order(rig, SPEC._replace(volumes=(VolumeSpec("data", "/srv/data", "x-a=5%,nodev"),)))
    restart = ["stop db.service", "umount /srv/data", "fsck /dev/md_data"]
    restart += ["start srv-data.mount", "start db.service"]
    assert await settled(rig) == ([] if is_applied else restart)


@pytest.mark.parametrize(
    ("before", "after", "flags"), [("", "strictatime", "rw"), ("rw", "", "rw,relatime")]
)
async def test_options_that_the_kernel_words_differently_restart_nothing(rig, before, after, flags):
    old, new = (
        SPEC._replace(volumes=(VolumeSpec("data", "/srv/data", x),)) for x in (before, after)
    )
    rig.order(Action.RUN, spec=old)
    await rig.reaches("up")
    rig.write("proc/self/mountinfo", f"30 1 9:512 / /srv/data {flags} - ext4 /dev/md_data rw")
    order(rig, new)
    assert await settled(rig) == []


async def test_a_unit_that_a_remaining_one_requires_is_not_dropped(rig):
    rig.units["db.service"]["RequiredBy"] = "web.service"
    rig.order(Action.RUN, spec=MORE)
    await rig.reaches("up")
    order(rig, MORE._replace(units=("web.service",)))
    assert await settled(rig) == []
    assert "web.service would stop" in progress(rig).change_error


async def test_the_kernels_copy_of_a_remaining_mount_is_not_dropped(rig):
    """Its unmount would propagate, and take the original away from under the services."""
    kept = *SPEC.volumes, VolumeSpec("logs", "/srv/data/a/l")
    binds = VolumeSpec("/srv/data/a", "/opt/a"), VolumeSpec("/srv/data/a/l", "/opt/a/l")
    inner = (
        f"{n} 1 9:513 / {point} rw,relatime - ext4 /dev/md_logs rw\n"
        for n, point in enumerate(("/srv/data/a/l", "/opt/a/l"))
    )
    rig.write("proc/self/mountinfo", "".join((MOUNT_LINE, BIND_LINE.format("relatime"), *inner)))
    rig.order(Action.RUN, spec=SPEC._replace(volumes=(*kept, *binds)))
    await rig.reaches("up")
    order(rig, SPEC._replace(volumes=kept))
    assert await settled(rig) == []
    assert "would also unmount /srv/data/a/l" in progress(rig).change_error


async def test_programs_stop_while_a_bind_mount_is_mounted_again(rig):
    def bound(options):
        return SPEC._replace(volumes=(*SPEC.volumes, VolumeSpec("/srv/data/a", "/opt/a", options)))

    rig.setup = PROGRAMS
    rig.write("proc/self/mountinfo", MOUNT_LINE + BIND_LINE.format("relatime"))
    rig.order(Action.RUN, spec=bound(""))
    await rig.reaches("up")
    rig.failing = {"umount /opt/a"}
    order(rig, bound("nodev"))
    assert await settled(rig) == ["/stop", "umount /opt/a", "/start"]


@pytest.mark.parametrize(
    ("inherited", "wanted", "remount"),
    [
        ("noatime", "", "atime,relatime"),
        ("nosuid,noatime", "noatime", "suid,noatime"),
        ("relatime", "strictatime", "strictatime"),
    ],
)
async def test_a_bind_mount_gets_its_own_access_times(rig, inherited, wanted, remount):
    """The kernel keeps the old rule unless a remount names a new one."""

    async def run(program, *words):
        if program == "mount":
            options.append(words[0])
            rig.write("proc/self/mountinfo", MOUNT_LINE + BIND_LINE.format(inherited))
        return CommandOutcome(0, "")

    options, bind = [], VolumeSpec("/srv/data/a", "/opt/a", wanted)
    job = Job("g", 1, Action.RUN, Spec((*SPEC.volumes, bind)))
    rig.write("proc/self/mountinfo", MOUNT_LINE)
    rig.run = run
    started = Progress(job, PROGRAMS, devices=("/dev/md_data", bind.array))
    await BindMount(rig.host, rig, started, bind).start()
    assert options[1:] == [f"--options=remount,bind,{remount}"]


@pytest.mark.parametrize("step", ["stop db.service", "start web.service"])
@pytest.mark.parametrize("event", ["crash", "pause", "stop"])
async def test_an_interrupted_change_is_finished_or_stopped_whole(rig, step, event):
    await rig.up()
    rig.hanging, wanted = {step}, MORE._replace(units=("web.service",))
    order(rig, wanted)
    await until(lambda: step in rig.steps)
    if event == "crash":
        await rig.kill_agent()
        rig.hanging = set()
        await rig.start_agent()
    elif event == "pause":
        rig.expire()
        await until(lambda: len(rig.addresses) == 1)
        rig.hanging = set()
        rig.renew()
    else:
        order(rig, wanted, action=Action.STOP)
        await until(lambda: not rig.host.permit(SPEC).exists())
        rig.hanging = set()
    await (rig.reaches("down") if event == "stop" else settled(rig))
    active = {name for name, unit in rig.units.items() if unit["ActiveState"] == "active"}
    expected = (set(), 1) if event == "stop" else ({"web.service", "srv-data.mount"}, 3)
    assert (active, len(rig.addresses)) == expected


async def test_a_long_change_hides_no_fault_of_the_other_parts(rig, monkeypatch):
    monkeypatch.setattr(change, "WATCH_S", 0.002)
    await rig.up()
    rig.hanging = {"start web.service"}
    order(rig, MORE)
    await until(lambda: "start web.service" in rig.steps)
    rig.set_unit("db.service", "failed")
    await rig.reaches("failed")
    assert progress(rig).detail.startswith("db.service")


async def test_programs_run_again_with_the_new_services(rig):
    rig.setup = PROGRAMS
    await rig.up()
    order(rig, MORE)
    assert await settled(rig) == ["/stop", "add address", "/start"]


@pytest.mark.parametrize("is_change", [False, True])
async def test_a_start_that_systemd_rejects_gives_its_cause(rig, monkeypatch, is_change):
    async def run(*words, usual=rig.run):
        if words[1] == "start" and words[-1] == "web.service":
            return CommandOutcome(5, "Failed to start web.service: Unit a.target not found.")
        return await usual(*words)

    monkeypatch.setattr(rig, "run", run)
    if is_change:
        await rig.up()
        order(rig, MORE)
        await settled(rig)
    else:
        rig.order(Action.RUN, spec=MORE)
        await rig.reaches("failed")
    said = progress(rig).change_error if is_change else progress(rig).detail
    assert "Unit a.target not found; see journalctl" in said


async def test_a_timers_service_belongs_to_the_group(rig):
    rig.units["job.timer"]["Triggers"] = "db.service"
    rig.units["a.socket"]["Accept"] = "yes"
    spec = SPEC._replace(units=("job.timer", "a.socket"))
    rig.order(Action.RUN, spec=spec)
    await rig.reaches("up")
    files = {x.parent.stem: x.read_text() for x in rig.root.glob("run/systemd/system/*.d/*")}
    assert sorted(files) == ["a.socket", "a@.service", "db.service", "job.timer"]
    assert all("AssertPathExists" in text for text in files.values())
    assert "DefaultDependencies=no" in files["a.socket"]
    rig.expire()
    await until(lambda: rig.is_frozen)
    rig.renew()
    await until(lambda: not rig.is_frozen)
    await rig.reaches("up")
    rig.order(Action.STOP, spec=spec)
    steps = await rig.reaches("down")
    assert steps.index("stop a.socket") < steps.index("stop db.service")


async def test_a_hung_network_driver_does_not_delay_the_freeze(rig, monkeypatch):
    await rig.kill_agent()
    answers, listed = threading.Event(), rig.assignments
    with ThreadPoolExecutor(1) as thread:
        rig.host = replace(rig.host, network_thread=thread)
        await rig.start_agent()
        await rig.up()
        monkeypatch.setattr(rig, "assignments", lambda: answers.wait() and listed())
        try:
            rig.expire()
            await until(lambda: rig.is_frozen)
            assert len(rig.addresses) == 2
        finally:
            answers.set()
        await until(lambda: len(rig.addresses) == 1)
        await rig.kill_agent()


def test_a_mount_comes_after_those_that_it_needs():
    def ordered(*mounts):
        spec = Spec(tuple(VolumeSpec(*one.split()) for one in mounts))
        return [one.mount_point for one in in_order(spec)]

    assert ordered("/b/c/d /a", "y /a/y", "x /b/c") == ["/b/c", "/a", "/a/y"]
    assert ordered("/a/s /b", "x /a", "y /a/s/y") == ["/a", "/a/s/y", "/b"]
    # Here the kernel has repeated the inner mount, which it does only after the bind mount.
    assert ordered("/a/s /b", "x /a", "y /a/s/y", "/a/s/y /b/y") == ["/a", "/b", "/a/s/y", "/b/y"]
