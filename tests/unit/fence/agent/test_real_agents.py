"""Debian's fence agents: their metadata, and `fence_dummy` with a temporary status file."""

import asyncio
import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.config.fencing import AgentSettings
from mdcluster.core.events import Fenced
from mdcluster.core.model.cluster import Voter
from mdcluster.core.timing import Timing
from mdcluster.daemon import fencing
from mdcluster.fence import checks, program
from mdcluster.fence.agent import monitor
from mdcluster.fence.agent.metadata import read_metadata
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.passive import WatchdogFence
from mdcluster.fence.provider import Confirmed, FenceObserver
from tests.support.fence_builders import build_agent_fence, build_agent_monitor
from tests.support.fence_requests import Clock, fence_request, wait_reason
from tests.unit.limits import LIMIT_S
from tests.unit.md.driver_suite import wait_until

pytestmark = pytest.mark.extended

DUMMY = Path("/usr/sbin/fence_dummy")


class Recorder(FenceObserver):
    def __init__(self):
        self.seen = []

    def action_started(self, ask, what):
        self.seen.append("started")

    def command_finished(self, name, provider, action, result):
        self.seen.append(action)


@pytest.fixture
def power_state_file(tmp_path):
    (tmp_path / "power").write_text("on")
    return tmp_path / "power"


def dummy(power, **options):
    return AgentSettings(DUMMY, options, {"c": {"status_file": str(power)}})


@pytest.mark.parametrize(
    ("name", "action", "refusal"),
    [
        ("fence_scsi", "off", "needs unfencing"),
        ("fence_mpath", "off", "needs unfencing"),
        ("fence_brocade", "reboot", "still running"),
    ],
)
async def test_agents_that_would_confirm_falsely_are_refused(tmp_path, name, action, refusal):
    only_metadata = tmp_path / name
    only_metadata.write_text(f"#!/bin/sh\nexec /usr/sbin/{name} -o metadata\n")
    only_metadata.chmod(0o755)
    fence = build_agent_fence(
        AgentSettings(only_metadata, {}, {"c": {}}, action=action), 0, reads_metadata=True
    )
    await fence.metadata()
    assert refusal in await wait_reason(fence)


@pytest.mark.parametrize(
    ("name", "options", "sent"),
    [
        ("fence_vmware_rest", {"ssl_insecure": "0", "ssl-secure": "No", "ssl": "1"}, ["ssl=1"]),
        ("fence_ilo4", {"lanplus": "0", "power_wait": "0"}, ["lanplus=0", "power_wait=0"]),
    ],
)
async def test_a_false_flag_is_sent_only_to_override_a_default(tmp_path, name, options, sent):
    spy = tmp_path / name
    spy.write_text(f"#!/bin/sh\ncat >{tmp_path}/input\nexec /usr/sbin/{name} -o metadata\n")
    spy.chmod(0o755)
    fence = build_agent_fence(AgentSettings(spy, options, {"c": {}}), 0, reads_metadata=True)
    await fence.metadata()
    await fence.status("c")
    assert (tmp_path / "input").read_text().split() == ["action=status", "nodename=c", *sent]


@pytest.mark.parametrize(("name", "warned"), [("fence_kdump", True), ("fence_dummy", False)])
def test_an_agent_without_a_status_action_draws_a_warning(tmp_path, name, warned):
    only_metadata = tmp_path / name
    only_metadata.write_text(f"#!/bin/sh\nexec /usr/sbin/{name} -o metadata\n")
    only_metadata.chmod(0o755)
    agent = AgentSettings(only_metadata, {}, {"c": {}})
    warnings = "".join(checks.agent_warnings(agent, checks.metadata_of(agent)))
    assert ("no status action" in warnings) is warned


async def test_the_deadline_outlasts_the_agents_own_timeouts(power_state_file):
    metadata = await read_metadata(DUMMY)
    assert metadata.defaults["power_timeout"] == "20"
    assert metadata.deadline_ms(dummy(power_state_file), "c") == 38_000
    assert metadata.deadline_ms(dummy(power_state_file, power_timeout="150"), "c") == 168_000


async def test_a_node_that_returns_within_the_delay_is_spared(power_state_file):
    clock, recorder = Clock(), Recorder()
    fence = build_agent_fence(dummy(power_state_file, delay="400"), 0, clock, observer=recorder)
    assert "400000 ms left" in await wait_reason(fence)
    clock.now_ms += 400_000
    silent_again = replace(fence_request(), last_request_ms=clock.now_ms)
    assert "400000 ms left" in await wait_reason(fence, silent_again)
    assert (power_state_file.read_text(), recorder.seen) == ("on", [])
    clock.now_ms += 400_000
    assert isinstance(await fence.fence(silent_again), Confirmed)
    assert (power_state_file.read_text(), recorder.seen) == ("off", ["started", "off", "status"])


async def test_reboot_is_off_then_on(power_state_file):
    recorder = Recorder()
    fence = build_agent_fence(
        replace(dummy(power_state_file), action="reboot"), 0, observer=recorder
    )
    assert isinstance(await fence.fence(fence_request()), Confirmed)
    await wait_until(lambda: "on" in recorder.seen)
    assert (power_state_file.read_text(), recorder.seen) == (
        "on",
        ["started", "off", "status", "on"],
    )


async def test_an_agent_that_calls_a_running_node_off_confirms_nothing(
    power_state_file, caplog, monkeypatch
):
    monkeypatch.setattr(monitor, "POLL_S", 0.01)
    power_state_file.unlink()
    clock = Clock()
    fence = build_agent_fence(dummy(power_state_file), 0, clock)
    monitoring = asyncio.create_task(fence.monitor(lambda: {"c"}, lambda: 1, tuple))
    await wait_until(lambda: "running node c" in caplog.text)
    monitoring.cancel()
    clock.now_ms += 1000
    silent = replace(fence_request(), last_request_ms=clock.now_ms)
    assert "not trusted" in await wait_reason(fence, silent)
    reloaded = build_agent_fence(replace(dummy(power_state_file), settle_ms=1), 0, clock)
    reloaded.copy_state_from(fence)
    monitoring = asyncio.create_task(reloaded.monitor(set, lambda: 1, tuple))
    await asyncio.sleep(0)
    assert "not trusted" in await wait_reason(reloaded, silent)
    monitoring.cancel()
    power_state_file.write_text("on")
    clock.now_ms += 2000
    assert "about to run" in await wait_reason(fence, silent)
    assert isinstance(await fence.fence(silent), Confirmed)


async def test_a_hanging_agent_does_not_delay_the_watchdog(tmp_path):
    hangs = tmp_path / "fence_hangs"
    hangs.write_text("#!/bin/sh\nexec sleep 600\n")
    hangs.chmod(0o755)
    agent = build_agent_fence(AgentSettings(hangs, {}, {"c": {}}, deadline_ms=600_000), 0)
    chain = FenceChain([agent, WatchdogFence(Timing(watchdog_ms=10_000), Clock())])
    assert isinstance(await asyncio.wait_for(chain.fence(fence_request()), LIMIT_S), Fenced)


async def test_agents_do_not_inherit_the_scheduling_policy(monkeypatch):
    """`SCHED_BATCH` stands in for `SCHED_RR`, which needs privileges."""
    monkeypatch.setattr(os, "SCHED_RR", os.SCHED_BATCH)
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    try:
        outcome = await program.run_bounded(Path("/bin/sh"), b"chrt -p $$", 30)
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    assert b"SCHED_OTHER" in outcome.output


async def test_a_fence_device_that_is_down_is_asked_rarely_and_logged_once(caplog):
    clock, runs = Clock(), []

    async def status(name):
        runs.append(name)
        return program.RunResult(1, "no route")

    watching = build_agent_monitor(status, lambda: {"c"}, term=clock, clock_ms=clock)
    for _ in range(3600):
        clock.now_ms += 1000
        await watching.check()
    assert (len(runs), caplog.text.count("no route")) == (39, 1)


async def test_a_restart_of_a_fence_device_is_not_held_against_it_for_long():
    clock = Clock()
    back_ms = clock.now_ms + 60_000

    async def status(_name):
        return program.RunResult(int(clock.now_ms < back_ms), "")

    watching = build_agent_monitor(status, lambda: {"c"}, term=lambda: 1, clock_ms=clock)
    for _ in range(150):
        clock.now_ms += 1000
        await watching.check()
    assert watching.results["c"].code == monitor.STATUS_ON


async def test_working_devices_are_asked_in_turn_and_all_at_once_after_a_failure():
    clock, runs, codes = Clock(), [], [0]

    async def status(name):
        runs.append(name)
        return program.RunResult(codes[0], "")

    async def runs_within(seconds):
        runs.clear()
        for _ in range(seconds):
            clock.now_ms += 1000
            await watching.check()
        return "".join(runs)

    watching = build_agent_monitor(status, lambda: {*"bcd"}, term=lambda: 1, clock_ms=clock)
    assert await runs_within(1) == "bcd"
    assert await runs_within(4 * monitor.TURN_MS // 1000) == "bcdb"
    codes[0] = 1
    assert await runs_within(monitor.TURN_MS // 1000 + 1) == "cdb"


def node_of(names, me, writer):
    """Return as much of a core as the choice of its power switches reads."""
    return SimpleNamespace(
        me=SimpleNamespace(node=me),
        env=SimpleNamespace(name=me, name_of=str),
        known_writer=lambda: writer,
        connections=SimpleNamespace(up=set(names) - {me}, suspects=set()),
        stable_state=SimpleNamespace(cluster=SimpleNamespace(voters=[Voter(x, x) for x in names])),
    )


@pytest.mark.parametrize("writer", "ad")
@pytest.mark.parametrize("broken", "abcdefgh")
async def test_the_forecast_learns_of_a_broken_switch_within_a_turn(broken, writer):
    clock, names, runs, down, turn_s = Clock(), "abcdefgh", [], [], monitor.TURN_MS // 1000

    async def status(name):
        runs.append(name)
        return program.RunResult(int(name in down), "")

    async def run(seconds):
        for _ in range(seconds):
            clock.now_ms += 1000
            for one in monitors.values():
                await one.check()

    def monitor_of(node):
        watched = partial(fencing._watched_names, node)
        return build_agent_monitor(status, lambda: node.connections.up, int, clock, watched)

    monitors = {name: monitor_of(node_of(names, name, writer)) for name in names}
    await run(1)
    runs.clear()
    await run(7 * turn_s)
    assert max(map(runs.count, names)) <= 2 * 7
    down.append(broken)
    await run(turn_s)
    fencers = set(names) - {writer} if broken == writer else {writer}
    assert any(monitors[name].results[broken].code for name in fencers)


async def test_a_new_writer_leaves_the_switches_to_its_first_fence():
    clock, runs, term, watched = Clock(), [], [1], []

    async def status(name):
        runs.append(name)
        return program.RunResult(monitor.STATUS_ON, "")

    watching = build_agent_monitor(status, lambda: {*"bcd"}, lambda: term[0], clock, watched.copy)
    for wait_ms in (0, monitor.TURN_MS):
        clock.now_ms += wait_ms
        await watching.check()
    term[0], watched[:] = 2, "bcd"
    await watching.check()
    assert "".join(runs) == "bcdb"
    clock.now_ms += monitor.TURN_MS // 2
    await watching.check()
    assert "".join(runs) == "bcdbcd"
