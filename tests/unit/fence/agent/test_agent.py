"""Fence agents, tested with scripts that work, fail, hang, flood the output or ignore signals."""

import asyncio
import gc
import os
import select
import stat
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from tenacity import stop_after_delay

from mdcluster.config.fencing import AgentSettings
from mdcluster.core.events import Fenced, FencePending
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.core.timing import Timing
from mdcluster.fence import program
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.passive import WatchdogFence
from mdcluster.fence.provider import RESTART_GRACE_MS, Confirmed, NotConfirmed
from mdcluster.host import linux_calls
from tests.support.fence_builders import build_agent_fence
from tests.support.fence_requests import Clock, fence_request, wait_reason
from tests.unit.limits import LIMIT_MS, LIMIT_S, skip_time
from tests.unit.md.driver_suite import wait_until

SETTLE_MS = 5000
Script = Callable[[str], Path]


@pytest.fixture
def script(tmp_path: Path) -> Script:
    """Return a factory for agent scripts, which can read `$options` and `$action`."""

    def make(text: str) -> Path:
        path = tmp_path / "fence_test"
        path.write_text(
            f"#!/bin/sh\ncd {tmp_path}\noptions=$(cat)\n"
            'action=$(echo "$options" | sed -n s/^action=//p)\n'
            'echo "$action" >>ran\n'
            f"{text}\n"
        )
        path.chmod(path.stat().st_mode | stat.S_IXUSR)
        return path

    return make


WORKING_AGENT = 'if [ "$action" = off ]; then touch off; exit 0; fi\n[ -e off ] && exit 2; exit 0'


def agent(command: Path, deadline_ms: int = LIMIT_MS) -> AgentSettings:
    nodes = {"c": {"plug": "7", "ip": "10.0.0.3"}, "b": {"plug": "6"}}
    return AgentSettings(command, {"ip": "10.0.0.1", "password": "secret"}, nodes, deadline_ms)


def agent_fence(
    command: Path, clock: Clock | None = None, deadline_ms: int = LIMIT_MS
) -> AgentFence:
    return build_agent_fence(agent(command, deadline_ms), 0, clock or Clock())


def actions_run(tmp_path: Path) -> list[str]:
    path = tmp_path / "ran"
    return path.read_text().split() if path.exists() else []


async def test_off_and_verified(script: Script, tmp_path: Path) -> None:
    provider = agent_fence(script('echo "$options" >given\necho "$@" >arguments\n' + WORKING_AGENT))
    said = await provider.fence(fence_request())
    assert said == Confirmed("fence_test has switched c off")
    assert actions_run(tmp_path) == ["off", "status"]
    given = (tmp_path / "given").read_text().split()
    assert given == ["action=status", "nodename=c", "ip=10.0.0.3", "password=secret", "plug=7"]
    assert (tmp_path / "arguments").read_text() == "\n"


HYPERVISOR_AGENT = """case $action in
on) [ ! -e cannot-start ] && echo running >state;;
off) if grep -q running state; then echo off >state; fi;;
status) grep -q running state || exit 2;;
esac"""
"""Like fence_virsh, it takes any machine that does not run for off."""


@pytest.mark.parametrize("state", ["suspended", "running", "off"])
async def test_power_on_first_leaves_no_guest_to_resume(script, tmp_path, state) -> None:
    (tmp_path / "state").write_text(state)
    provider = build_agent_fence(
        replace(agent(script(HYPERVISOR_AGENT)), power_on_first=True), 0, Clock()
    )
    assert isinstance(await provider.fence(fence_request()), Confirmed)
    assert (tmp_path / "state").read_text() == "off\n"
    assert actions_run(tmp_path) == ["on", "off", "status"]


@pytest.mark.parametrize(
    ("hazards", "metadata", "first"),
    [
        ((FenceHazard.VIRTUAL,), AgentMetadata(), "on"),
        ((FenceHazard.SLEEPS,), AgentMetadata(), "off"),
        ((FenceHazard.VIRTUAL,), AgentMetadata(fabric=True), "off"),
        ((FenceHazard.VIRTUAL,), AgentMetadata(has_on=False), "off"),
    ],
)
async def test_by_default_a_virtual_machine_is_switched_on_first(
    script, tmp_path, hazards, metadata, first
) -> None:
    (tmp_path / "state").write_text("running")
    provider = build_agent_fence(agent(script(HYPERVISOR_AGENT)), 0, Clock())
    provider._metadata = metadata
    assert isinstance(await provider.fence(replace(fence_request(), hazards=hazards)), Confirmed)
    assert actions_run(tmp_path)[0] == first


HYPERVISOR, BMC = {"ip": "", "plug": ""}, {"ip": "", "plug": "", "port_as_ip": ""}


@pytest.mark.parametrize(
    ("parameters", "shared", "b", "c", "is_ambiguous"),
    [
        (BMC, {}, {"ip": "x", "password_script": "/b"}, {"ipaddr": "x"}, True),
        (BMC, {"ip": "x"}, {}, {}, True),
        (BMC, {}, {"ip": "x", "ipport": "1"}, {"ip": "x", "ipport": "2"}, False),
        (HYPERVISOR, {}, {"plug": "3"}, {"port": "3", "delay": "5"}, True),
        (HYPERVISOR, {}, {"ip": "x"}, {"ip": "x"}, False),  # The node's name is the plug.
        ({}, {}, {"ip": "x"}, {"ip": "x"}, True),
        ({}, {"ip": "x"}, {"password": "b"}, {"password": "c"}, False),
    ],
)
def test_options_that_select_one_machine(parameters, shared, b, c, is_ambiguous) -> None:
    settings = replace(agent(Path("fence_x")), options=shared, nodes={"b": b, "c": c})
    assert bool(AgentMetadata(defaults=parameters).why_ambiguous(settings, "c")) == is_ambiguous


async def test_a_guest_that_cannot_be_resumed_is_not_fenced(script, tmp_path) -> None:
    (tmp_path / "state").write_text("suspended")
    (tmp_path / "cannot-start").touch()
    provider = build_agent_fence(
        replace(agent(script(HYPERVISOR_AGENT)), power_on_first=True), 0, Clock()
    )
    assert "could not switch c on" in await wait_reason(provider)


def test_power_on_first_reconnects_no_storage_port() -> None:
    settings = replace(agent(Path("fence_brocade")), power_on_first=True)
    assert "would reconnect" in AgentMetadata(fabric=True).why_unusable(settings)


async def test_writes_in_flight_are_waited_for_without_a_second_power_off(
    script: Script, tmp_path: Path
) -> None:
    clock = Clock()
    provider = build_agent_fence(agent(script(WORKING_AGENT)), SETTLE_MS, clock)
    assert "c is off; 5000 ms more" in await wait_reason(provider)
    clock.now_ms += SETTLE_MS - 1
    assert "c is off; 1 ms more" in await wait_reason(provider)
    clock.now_ms += 1
    # The fence is confirmed even if the host has booted again in the meantime.
    assert isinstance(await provider.fence(fence_request(succeeded_ms=1)), Confirmed)
    assert actions_run(tmp_path) == ["off", "status"]


async def test_an_agent_that_was_wrong_is_asked_again(script: Script, tmp_path: Path) -> None:
    """The host answered after the agent reported it off, so that report proves nothing now."""
    clock = Clock()
    provider = agent_fence(script(WORKING_AGENT), clock)
    assert isinstance(await provider.fence(fence_request()), Confirmed)
    later = replace(fence_request(), last_request_ms=clock.now_ms + 1)
    for next_incarnation in (
        replace(later, daemon_exited=True),
        replace(later, successor_seen_ms=later.last_request_ms),
    ):
        assert isinstance(await provider.fence(next_incarnation), Confirmed)
    assert actions_run(tmp_path) == ["off", "status"]
    assert isinstance(await provider.fence(later), Confirmed)
    assert actions_run(tmp_path) == ["off", "status"] * 2


async def test_status_is_asked_until_it_is_off(script: Script, tmp_path: Path) -> None:
    provider = agent_fence(
        script('[ "$action" = off ] && exit 0\n[ $(wc -l <ran) -ge 4 ] && exit 2')
    )
    assert isinstance(await provider.fence(fence_request()), Confirmed)
    assert actions_run(tmp_path) == ["off", "status", "status", "status"]


@pytest.mark.parametrize("code", [0, 1])
async def test_only_off_is_believed(script: Script, code: int, monkeypatch) -> None:
    """Only the polling gets a short deadline, so a slow run of the agent is not killed."""
    monkeypatch.setattr(
        "mdcluster.fence.agent.provider.stop_after_delay",
        lambda delay_s: stop_after_delay(delay_s / 500),
    )
    text = await wait_reason(agent_fence(script(f'[ "$action" = off ] || exit {code}')))
    assert f"does not report c as off: status: exit code {code}" in text


async def test_without_verification_the_exit_code_is_enough(script: Script, tmp_path: Path) -> None:
    settings = replace(agent(script('[ "$action" = off ]')), verify=False)
    assert isinstance(
        await build_agent_fence(settings, 0, Clock()).fence(fence_request()), Confirmed
    )
    assert actions_run(tmp_path) == ["off"]


async def test_a_failure_is_reported_and_retried_with_backoff(
    script: Script, tmp_path: Path
) -> None:
    clock = Clock()
    provider = agent_fence(script("echo 'first line'; echo 'no \x1broute' >&2; exit 1"), clock)
    told = await wait_reason(provider)
    assert told == "fence_test could not switch c off: exit code 1 (no ?route)"
    assert await wait_reason(provider) == f"{told}; retrying in 2 s"
    assert len(actions_run(tmp_path)) == 1
    for pause_ms in (2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000):
        clock.now_ms += pause_ms - 1
        assert await wait_reason(provider) == f"{told}; retrying in 1 s"
        clock.now_ms += 1
        assert await wait_reason(provider) == told
    assert len(actions_run(tmp_path)) == 8


async def test_a_success_after_failures_counts(script: Script, tmp_path: Path) -> None:
    clock = Clock()
    provider = agent_fence(script("[ -e works ] || exit 1\n" + WORKING_AGENT), clock)
    await wait_reason(provider)
    (tmp_path / "works").touch()
    clock.now_ms += 2000
    assert isinstance(await provider.fence(fence_request()), Confirmed)


async def test_a_host_without_options_of_its_own_is_not_touched(
    script: Script, tmp_path: Path
) -> None:
    assert "no [fence.agent.nodes.d]" in await wait_reason(
        agent_fence(script(WORKING_AGENT)), fence_request("d")
    )
    assert actions_run(tmp_path) == []


async def test_a_host_that_booted_again_is_not_touched(script: Script, tmp_path: Path) -> None:
    assert "has restarted" in await wait_reason(
        agent_fence(script(WORKING_AGENT)), fence_request(succeeded_ms=3)
    )
    assert actions_run(tmp_path) == []


async def reason_after_deadline(command: Path) -> str:
    """Let the deadline pass once the agent has written its process ID to `self`."""
    reason, pid = asyncio.create_task(wait_reason(agent_fence(command))), command.with_name("self")
    await wait_until(lambda: pid.exists() and pid.read_text())
    for _ in range(10):  # The deadline is set a few turns of the loop after the agent's start.
        await asyncio.sleep(0)
    skip_time(LIMIT_S)
    return await reason


async def test_a_hanging_agent_is_killed_with_its_children(script: Script, tmp_path: Path) -> None:
    hanging = script("sleep 1000 & echo $! >child; echo $$ >self; wait")
    assert f"timed out after {LIMIT_S} s, killed" in await reason_after_deadline(hanging)
    for name in ("self", "child"):
        _assert_gone(int((tmp_path / name).read_text()))


async def test_an_agent_that_ignores_sigterm_is_killed(
    script: Script, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(program, "KILL_WAIT_S", 0.2)
    text = "trap '' TERM INT; echo $$ >self; while :; do sleep 0.05; done"
    assert f"timed out after {LIMIT_S} s" in await reason_after_deadline(script(text))
    _assert_gone(int((tmp_path / "self").read_text()))


async def test_an_agent_that_floods_its_output_is_killed(script: Script, tmp_path: Path) -> None:
    text = await wait_reason(agent_fence(script("echo $$ >self; exec yes")))
    assert f"more than {program.OUTPUT_MAX_BYTES} bytes of output, killed" in text
    _assert_gone(int((tmp_path / "self").read_text()))


async def test_an_agent_has_ended_although_a_child_holds_its_output(script: Script) -> None:
    provider = agent_fence(script('setsid sleep 3 &\n[ "$action" = off ] && exit 0; exit 2'))
    assert isinstance(await provider.fence(fence_request()), Confirmed)


async def test_an_agent_killed_by_a_signal_has_failed(script: Script) -> None:
    assert "killed by signal 15" in await wait_reason(agent_fence(script("kill -TERM $$; sleep 9")))


async def test_an_agent_may_ignore_its_input(tmp_path: Path) -> None:
    assert "exit code 1" in await wait_reason(agent_fence(Path("/bin/false")))


async def test_an_agent_that_cannot_be_run_is_reported(tmp_path: Path) -> None:
    assert "cannot be run: No such file" in await wait_reason(agent_fence(tmp_path / "none"))
    (tmp_path / "text").touch()
    assert "cannot be run: Permission denied" in await wait_reason(agent_fence(tmp_path / "text"))


async def test_no_descriptor_is_lost(script: Script) -> None:
    provider = agent_fence(script("exit 1"))
    await wait_reason(provider)
    gc.collect()  # Garbage of earlier tests may hold descriptors.
    before = len(os.listdir("/proc/self/fd"))
    for boot in range(5):
        await wait_reason(provider, fence_request(boot=f"b{boot}"))
    assert len(os.listdir("/proc/self/fd")) == before


async def test_where_the_agent_fails_the_watchdog_follows(script: Script) -> None:
    """The chain tries the providers in order, and reports the reason why each is waiting."""
    clock, timing = Clock(), Timing(watchdog_ms=10_000)
    fence_ms = timing.watchdog_fence_ms
    assert fence_ms is not None
    chain = FenceChain([agent_fence(script("exit 1"), clock), WatchdogFence(timing, clock)])
    asked = replace(fence_request(), last_request_ms=clock.now_ms)
    said = await chain.fence(asked)
    assert isinstance(said, FencePending)
    assert "agent: fence_test could not switch c off: exit code 1; watchdog: " in said.why
    assert f"watchdog: {fence_ms} ms more" in said.why
    clock.now_ms += fence_ms
    said = await chain.fence(asked)
    assert isinstance(said, Fenced)
    assert said.how.startswith("watchdog: its watchdog has reset it")


def _assert_gone(pid: int) -> None:
    """Assert that the process has ended, or ends soon."""
    try:
        fd = linux_calls.pidfd_open(pid)
    except ProcessLookupError:
        return
    assert select.select([fd], [], [], LIMIT_S)[0]
    os.close(fd)


async def test_a_host_whose_daemon_may_be_restarted_is_left_on(script: Script) -> None:
    """Otherwise a rolling upgrade would power off one host after the other."""
    clock = Clock()
    fence = build_agent_fence(agent(script(WORKING_AGENT)), 0, clock)
    ended = replace(fence_request(), last_request_ms=clock.now_ms, daemon_exited=True)
    clock.now_ms += RESTART_GRACE_MS - 1
    said = await fence.fence(ended)
    assert isinstance(said, NotConfirmed) and "may start for 1 ms" in said.why
    assert isinstance(await fence.fence(replace(ended, daemon_exited=False)), Confirmed)


async def test_a_host_whose_daemon_does_not_restart_is_switched_off(script: Script) -> None:
    clock = Clock()
    fence = build_agent_fence(agent(script(WORKING_AGENT)), 0, clock)
    ended = replace(fence_request(), last_request_ms=clock.now_ms, daemon_exited=True)
    clock.now_ms += RESTART_GRACE_MS
    assert isinstance(await fence.fence(ended), Confirmed)


async def test_a_plug_that_two_nodes_share_is_never_switched(script, tmp_path):
    copied = replace(agent(script(WORKING_AGENT)), nodes={"b": {"plug": "6"}, "c": {"plug": "6"}})
    assert "the same machine" in await wait_reason(build_agent_fence(copied, 0, Clock()))
    assert actions_run(tmp_path) == []
