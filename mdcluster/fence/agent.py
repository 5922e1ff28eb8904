"""Fencing by a fence agent: an executable that switches a host off, and can tell that it is.

The interface is that of https://github.com/ClusterLabs/fence-agents (doc/FenceAgentAPI.md):
options as `name=value` lines on standard input (never on the command line, where everybody
could read them), action=off, then action=status; exit codes 0: done (status: on), 1: failed,
2: status: off.

Rules of this file:

* only a host that has options of its own in the settings is switched off: with those of another,
  or with none, an agent might switch off anything, and confirm the fence of a running host;
* the agent's `delay` is served here, where a node that returns can still be spared. A run that
  has started is never taken back: the core keeps the node out until it ends;
* a success is remembered and not repeated; then what the host sent is waited for (settle_ms). It
  counts no more once that life may have been heard since: the agent was wrong;
* an agent that failed is tried again after a pause that doubles.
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
"""Deadlines that one attempt may take: off; a status, asked for until then; the last of these."""
END_S = 5.0
"""How long it may take, beyond them, to kill an agent and everything it started."""
QUIET_MS = 2_000
"""A node that answered during the run must be seen to fall silent, whatever settle_ms is."""


@dataclass(slots=True)
class _Failed:
    why: str
    again_ms: int
    pause_ms: int


@dataclass(frozen=True, slots=True)
class _Off:
    at_ms: int
    heard_ms: int  # of the request that led to it


class AgentFence:
    """Switches hosts off. settle_ms: until nothing can land of what they sent before; a function
    where that can change. inspect: read the agent's metadata before using it."""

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
        """Read once; None while the agent cannot be run."""
        if self._metadata is None:
            self._metadata = await read_metadata(self._agent.command) or self._metadata
        return self._metadata

    def inherit(self, old: "AgentFence") -> None:
        """After a reload: keep what is known about the nodes whose options have not changed."""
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
        """Until cancelled; see monitor.py."""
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
        """Changes nothing."""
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
        if self._agent.action == "reboot":  # the fence holds whether or not this succeeds
            self._powering_on[ask.name] = asyncio.create_task(self._run_logged(ask.name, "on"))
        return self._settle(ask)

    def _may_have_spoken(self, ask: Fence) -> bool:
        """Since it was called off; a daemon that has just come may be that of the next life."""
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
        """After a check that took time, the core must ask again: the node may have returned."""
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
        """'' if the host is off for certain, else what went wrong."""
        command = self._agent.command
        off = await self._run_logged(name, "off")
        if off.code != 0:
            return f"{command.name} could not switch {name} off: {off.told}"
        status = await self._until_off(name) if self._agent.verify else None
        if status is None or status.code == STATUS_OFF:
            return ""
        return f"{command.name} does not report {name} as off: status: {status.told}"

    async def _until_off(self, name: str) -> Outcome:
        """Asked until it is "off": that may take a moment, and to ask changes nothing."""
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
