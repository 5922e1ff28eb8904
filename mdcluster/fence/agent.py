"""Fencing by a fence agent, an external program that powers a host off and reports its state.

The interface is ClusterLabs' (https://github.com/ClusterLabs/fence-agents, doc/FenceAgentAPI.md).
Options go to standard input as `name=value` lines, because any user can read a command line. The
exit code is 0 for success (or status "on"), 1 for failure, and 2 for status "off".

A fence is confirmed only when the right host is off and its last writes have landed:

* Only a host with its own section in the settings is powered off. With missing or borrowed options,
  the agent could power off another host and confirm the fence of a host that still runs.
* `action=off` must succeed and, with `verify`, `action=status` must then report "off".
* The provider then waits `settle_ms` for writes in flight. If the incarnation may have been heard
  after the power-off, the agent was wrong, and its result is discarded.
* The provider waits out the agent's `delay` option itself, so that a returning node is spared. A
  started run cannot be taken back, so the core keeps the node out until the run ends.

A failed agent is retried with exponential backoff.
"""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any

from tenacity import AsyncRetrying, retry_if_result, stop_after_delay, wait_exponential

from mdcluster.config.fencing import Agent
from mdcluster.config.listing import secret_options, without_secrets
from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model import Life
from mdcluster.fence.metadata import READ_DEADLINE_S, Metadata, read_metadata, seconds_as_ms
from mdcluster.fence.monitor import STATUS_OFF, STATUS_ON, AgentMonitor
from mdcluster.fence.program import Outcome, run_bounded
from mdcluster.fence.provider import RESTART_MS, Confirmed, Observer, Waits, reprieve
from mdcluster.gate import boottime_ms

__all__ = ["RESTART_MS", "STATUS_OFF", "AgentFence"]

PAUSE_MIN_MS = 2_000
PAUSE_MAX_MS = 60_000
LIVES_MAX = 256
RUNS = 3
"""An attempt lasts at most this many run deadlines: power-off, status polling and a last poll."""
END_S = 5.0
"""The time allowed after an attempt's deadlines for killing the agent and its child processes."""
QUIET_MS = 2_000
"""The minimum settle time for a node that answered during the agent's run, to see it go silent."""


@dataclass(slots=True)
class _Failed:
    why: str
    again_ms: int
    pause_ms: int


@dataclass(frozen=True, slots=True)
class _Off:
    at_ms: int
    heard_ms: int  # `Fence.heard_ms` of the request that caused the power-off


class AgentFence:
    """The fence provider that powers hosts off with a fence agent.

    `settle_ms` is how long a host's writes can still land after its power-off, or a function that
    returns this time. With `inspect`, the agent's metadata is checked before its first use.
    """

    name = "agent"

    def __init__(
        self,
        agent: Agent,
        settle_ms: int | Callable[[], int],
        clock_ms: Callable[[], int] = boottime_ms,
        *,
        observer: Observer | None = None,
        inspect: bool = False,
    ) -> None:
        self._agent = agent
        self._settle_ms = settle_ms if callable(settle_ms) else lambda: settle_ms
        self._clock_ms = clock_ms
        self._observer = observer or Observer()
        self._metadata = None if inspect else Metadata()
        self._monitor: AgentMonitor | None = None
        self._due_ms: dict[tuple[Life, int], int] = {}
        self._off: dict[Life, _Off] = {}
        self._failed: dict[Life, _Failed] = {}
        self._powering_on: dict[str, asyncio.Task[Outcome]] = {}

    @property
    def deadline_s(self) -> float:
        run_s = max(map(self._run_deadline_s, self._agent.nodes), default=0)
        return max(RUNS * run_s, READ_DEADLINE_S) + END_S

    def _run_deadline_s(self, name: str) -> float:
        return (self._metadata or Metadata()).deadline_ms(self._agent, name) / 1000

    async def metadata(self) -> Metadata | None:
        """Return the agent's cached metadata, or None while the agent cannot be run."""
        if self._metadata is None:
            self._metadata = await read_metadata(self._agent.command) or self._metadata
        return self._metadata

    def inherit(self, old: "AgentFence") -> None:
        """After a reload, take over the metadata and status results that are still valid."""
        before, now = old._agent, self._agent
        same = {
            x for x in now.nodes.keys() & before.nodes if now.options_of(x) == before.options_of(x)
        }
        if before.command == now.command:
            self._metadata = old._metadata
            if old._monitor is not None:
                self._monitor = AgentMonitor(self.status, tuple, int, self._clock_ms)
                self._monitor.inherit(old._monitor, same)

    async def monitor(
        self, connected: Callable[[], Collection[str]], term: Callable[[], int]
    ) -> None:
        """Run an `AgentMonitor`, which checks the agent against running nodes, until cancelled."""
        metadata = await self.metadata() or Metadata()
        if self._agent.verify and not metadata.refusal(self._agent):
            inherited = self._monitor
            self._monitor = AgentMonitor(
                self.status, lambda: self._agent.nodes.keys() & connected(), term, self._clock_ms
            )
            if inherited is not None:
                self._monitor.inherit(inherited, self._agent.nodes)
            await self._monitor.run()

    async def status(self, name: str) -> Outcome:
        """Ask the agent for a host's power state, without changing that state."""
        return await self._run(name, "status")

    async def fence(self, ask: Fence) -> Confirmed | Waits:
        if self._may_have_spoken(ask):
            del self._off[ask.life]
        if ask.life in self._off:
            return self._settle(ask)
        if waits := self._why_not(ask) or await self._untrusted(ask):
            return waits
        self._observer.started(ask, f"{self._agent.command.name} is switching it off")
        if why := await self._switch_off(ask.name):
            return self._note_failure(ask, why)
        self._failed.pop(ask.life, None)
        _make_room(self._off)
        self._off[ask.life] = _Off(self._clock_ms(), ask.heard_ms)
        if self._agent.action == "reboot":  # The fence is valid even if the power-on fails.
            self._powering_on[ask.name] = asyncio.create_task(self._run_logged(ask.name, "on"))
        return self._settle(ask)

    def _may_have_spoken(self, ask: Fence) -> bool:
        """Return whether the incarnation may have been heard after its reported power-off.

        A restart or a closed daemon does not count, since the sender may be the next incarnation.
        """
        off = self._off.get(ask.life)
        heard = off is not None and ask.heard_ms > off.at_ms
        return heard and ask.succeeded_ms == NEVER and not ask.closed

    def _why_not(self, ask: Fence) -> Waits | None:
        if ask.name not in self._agent.nodes:
            return Waits(f"there is no [fence.agent.nodes.{ask.name}] in the settings")
        if self._agent.names_plug(ask.name) and (twins := self._agent.twins_of(ask.name)):
            return Waits(f"{twins[0]} has the same plug; correct the settings, and reload them")
        now_ms = self._clock_ms()
        if waits := reprieve(ask, now_ms):
            return waits
        _make_room(self._due_ms)
        delay_ms = seconds_as_ms(self._agent.options_of(ask.name), "delay")
        left_ms = self._due_ms.setdefault((ask.life, ask.heard_ms), now_ms + delay_ms) - now_ms
        if left_ms > 0:
            return Waits(f"{ask.name} has {left_ms} ms left to answer (option delay)", left_ms)
        failed = self._failed.get(ask.life)
        if failed is not None and (left_ms := failed.again_ms - now_ms) > 0:
            return Waits(f"{failed.why}; retrying in {-(-left_ms // 1000)} s", left_ms)
        return None

    async def _untrusted(self, ask: Fence) -> Waits | None:
        """Return `Waits` unless the agent can be trusted to fence this node right now.

        Even a successful check returns `Waits` if it ran the agent, since the node may have
        returned in the meantime and the core must decide again.
        """
        command = self._agent.command
        if self._metadata is None:
            if await self.metadata() is None:
                return self._note_failure(ask, f"{command} cannot be run, or hangs on metadata")
            return Waits(f"{command.name} is about to run", 1)
        if refusal := self._metadata.refusal(self._agent):
            return Waits(refusal)
        if self._monitor is None or not self._monitor.distrusts(ask):
            return None
        if (await self._run_logged(ask.name, "status")).code == STATUS_ON:
            self._monitor.forget(ask.name)
            return Waits(f"{command.name} is about to run", 1)
        why = f"{command.name} is not trusted: it reported {ask.name} as off while it was running"
        return self._note_failure(ask, why)

    def _settle(self, ask: Fence) -> Confirmed | Waits:
        off = self._off[ask.life]
        answered = off.heard_ms < ask.heard_ms <= off.at_ms
        left_ms = off.at_ms + max(self._settle_ms(), QUIET_MS * answered) - self._clock_ms()
        if left_ms > 0:
            return Waits(
                f"{ask.name} is off; {left_ms} ms more for its writes in flight "
                "(fence.agent.settle_ms)",
                left_ms,
                stopped=not answered,
            )
        return Confirmed(f"{self._agent.command.name} has switched {ask.name} off")

    def _note_failure(self, ask: Fence, why: str) -> Waits:
        before = self._failed.get(ask.life)
        pause_ms = min(2 * before.pause_ms, PAUSE_MAX_MS) if before else PAUSE_MIN_MS
        _make_room(self._failed)
        self._failed[ask.life] = _Failed(why, self._clock_ms() + pause_ms, pause_ms)
        return Waits(why)

    async def _switch_off(self, name: str) -> str:
        """Power the host off. Return '' if that is confirmed, or else an error message."""
        command = self._agent.command
        off = await self._run_logged(name, "off")
        if off.code != 0:
            return f"{command.name} could not switch {name} off: {off.told}"
        status = await self._until_off(name) if self._agent.verify else None
        if status is None or status.code == STATUS_OFF:
            return ""
        return f"{command.name} does not report {name} as off: status: {status.told}"

    async def _until_off(self, name: str) -> Outcome:
        """Poll the status until it is "off" or the deadline passes. A power-off takes time."""
        asking = AsyncRetrying(
            retry=retry_if_result(lambda status: status.code != STATUS_OFF),
            wait=wait_exponential(multiplier=0.1, max=2),
            stop=stop_after_delay(self._run_deadline_s(name)),
            retry_error_callback=lambda state: state.outcome.result() if state.outcome else None,
        )
        outcome: Outcome = await asking(self._run_logged, name, "status")
        return outcome

    async def _run_logged(self, name: str, action: str) -> Outcome:
        outcome = Outcome(None, "cancelled")
        try:
            outcome = await self._run(name, action)
            return outcome
        finally:
            self._observer.ran(name, self._agent.command.name, action, outcome.told)

    async def _run(self, name: str, action: str) -> Outcome:
        command = self._agent.command
        options = (self._metadata or Metadata()).without_unset_flags(self._agent.options_of(name))
        lines = {"action": action, "nodename": name, **options}
        if seconds_as_ms(lines, "delay"):
            lines["delay"] = "0"
        text = "".join(f"{key}={value}\n" for key, value in lines.items())
        redact = partial(without_secrets, secrets=secret_options(options))
        try:
            return await run_bounded(command, text.encode(), self._run_deadline_s(name), redact)
        except OSError as error:
            return Outcome(None, f"{command} cannot be run: {error.strerror}")


def _make_room(memory: dict[Any, Any]) -> None:
    if len(memory) >= LIVES_MAX:
        del memory[next(iter(memory))]
