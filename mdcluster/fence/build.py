"""Construction, validation and description of the configured fencing methods (`FenceProvider`)."""

import os
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from mdcluster.config.clusterips import did_you_mean
from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import Settings
from mdcluster.core.model.feature_table import Feature
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.fence.passive import RebootFence, WatchdogFence
from mdcluster.fence.process import ProcessFence
from mdcluster.fence.provider import FenceObserver, FenceProvider
from mdcluster.fence.watchdog.spared_wait import configured_spared_ms
from mdcluster.host.programs import run_program


def build_providers(
    settings: Settings,
    observer: FenceObserver,
    reservation: FenceProvider | None,
) -> list[FenceProvider]:
    """Return the fencing methods in the order to try. `reservation` is None outside the daemon."""
    makers: dict[str, Callable[[], FenceProvider | None]] = {
        "reservation": lambda: reservation,
        "reboot": lambda: RebootFence(settings.timing),
        "agent": lambda: _build_agent_fence(settings, observer),
        "watchdog": lambda: WatchdogFence(settings.timing),
        "process": lambda: ProcessFence(settings.paths.lock_dir),
    }
    made = (makers[name]() for name in settings.fence.providers(settings.driver.kind))
    return [provider for provider in made if provider is not None]


def _build_agent_fence(settings: Settings, observer: FenceObserver) -> AgentFence:
    assert settings.fence.agent is not None, "the settings were checked"
    settle = partial(settle_ms, settings)
    return AgentFence(settings.fence.agent, settle, observer)


def settle_ms(settings: Settings) -> int:
    """Return how long a host's writes can still land after a fence agent has powered it off.

    A power-off does not empty a disk's command queue, so the default is `Timing.write_settle_ms`.
    """
    agent = settings.fence.agent
    if agent is None or agent.settle_ms is None:
        return settings.timing.write_settle_ms
    return settings.timing.on_any_clock(agent.settle_ms) if agent.settle_ms else 0


def check_agent_node_names(settings: Settings, names: Iterable[str]) -> None:
    known = sorted(names)
    for name in settings.fence.agent.nodes if settings.fence.agent is not None else ():
        if name not in known:
            raise ConfigError(
                f"[fence.agent.nodes.{name[:60]}]: clusterips has no such node"
                + (did_you_mean(name, known) or f"; its nodes are {', '.join(known)}")
            )


def host_fencing_problems(settings: Settings) -> Iterator[str]:
    """Yield the problems of this host that would make its fence agent ineffective."""
    agent = settings.fence.agent
    if agent is not None and not os.access(agent.command, os.X_OK):
        yield f"[fence.agent] command: {agent.command} is not an executable program"


def systemd_property(name: str, *unit: str) -> str:
    """Return a property of a unit or of systemd itself, or '' if systemd is not available."""
    done = run_program(["systemctl", "show", "--value", f"--property={name}", *unit], timeout_s=5)
    return "" if done.returncode else done.stdout.strip()


def describe_fencing(settings: Settings) -> Iterator[str]:
    timing, agent = settings.timing, settings.fence.agent
    silent_ms = timing.watchdog_fence_ms or 0
    spared = configured_spared_ms(settings)
    level = Feature.TIMED_WATCHDOG_FEEDS.level
    before = f" ({silent_ms} ms below feature level {level})" if spared else ""
    texts = {
        "reservation": "its key has been preempted on every member that it may use",
        "reboot": f"its host rebooted at least {timing.write_settle_ms} ms ago",
        "watchdog": f"its watchdog has reset it: {silent_ms - spared} ms of silence{before}",
        "process": "its process, on this machine, has released its lock",
    }
    if agent is not None:
        whom = ", ".join(sorted(agent.nodes)) or "no node"
        seen = "and reports it as off" if agent.verify else "(not verified)"
        texts["agent"] = (
            f"{agent.command} has switched it off {seen}, {settle_ms(settings)} ms ago; for {whom}"
        )
    yield "A silent node counts as fenced once one of these holds, checked in this order:"
    for name in settings.fence.providers(settings.driver.kind):
        yield f"  {name}: {texts[name]}."
    if settings.fence.watchdog:
        yield "  (A watchdog does not count for a virtual machine, or a host that can sleep.)"
    yield "  manual: an administrator runs mdcadm --fence-ack NODE."
