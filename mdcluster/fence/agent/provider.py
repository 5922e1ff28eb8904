"""Fencing by a fence agent, an external program that powers a host off and reports its state.

The interface is ClusterLabs' (https://github.com/ClusterLabs/fence-agents, doc/FenceAgentAPI.md).
Options go to standard input as `name=value` lines, because any user can read a command line. The
exit code is 0 for success (or status "on"), 1 for failure, and 2 for status "off".

A fence is confirmed only when the right host is off and its last writes have landed:

* Only a host with its own section in the settings is powered off. With missing or borrowed options,
  the agent could power off another host and confirm the fence of a host that still runs.
* `action=off` must succeed and, with `verify`, `action=status` must then report "off".
* For a virtual machine, `action=on` must succeed before that (`agent/suspended_guests.py`).
* `AgentFence` then waits `settle_ms` for writes in flight. If a message from the incarnation may
  have arrived after the power-off, the agent was wrong, and its result is discarded.
* `AgentFence` waits out the agent's `delay` option itself, so that a returning node is spared. A
  running agent cannot be called back, so the core does not readmit the node until the agent exits.

A failed agent is retried with exponential backoff.
"""

import asyncio
import os
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any, Self

from tenacity import AsyncRetrying, retry_if_result, stop_after_delay, wait_exponential

from mdcluster.config.fencing import AgentSettings
from mdcluster.config.flat_settings import secret_options, without_secrets
from mdcluster.core.backoff import doubled
from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import Incarnation
from mdcluster.fence.agent.logins import Logins, logins_of
from mdcluster.fence.agent.metadata import (
    METADATA_TIMEOUT_S,
    AgentMetadata,
    read_metadata,
    seconds_as_ms,
)
from mdcluster.fence.agent.monitor import STATUS_OFF, STATUS_ON, TURN_MS, AgentMonitor
from mdcluster.fence.agent.suspended_guests import powers_on_first
from mdcluster.fence.program import RunResult, run_bounded
from mdcluster.fence.provider import Confirmed, FenceObserver, NotConfirmed, reason_to_postpone
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import start_job

BACKOFF_MIN_MS = 2_000
BACKOFF_MAX_MS = 60_000
REMEMBERED_INCARNATIONS_MAX = 256
AGENT_TIMEOUTS_PER_FENCE = 4
"""A fence attempt gets four agent timeouts: for on, off, status polling and a last poll."""
KILL_TIMEOUT_S = 5.0
"""The extra time that a fence attempt gets for killing a hung agent and its child processes."""
SILENCE_AFTER_POWER_OFF_MS = 2_000
"""The least wait after a power-off during which the node still sent messages, to see them stop."""


@dataclass(slots=True)
class _FailedAttempt:
    why: str
    retry_at_ms: int
    backoff_ms: int


@dataclass(frozen=True, slots=True)
class _PowerOff:
    at_ms: int
    last_request_ms: int  # `Fence.last_request_ms` of the request that caused the power-off


class AgentFence:
    """Fences a node by running a fence agent, such as `fence_ipmilan`, to power its host off.

    `settle_ms` returns how long a host's writes can still land after its power-off.
    The agent's `action=metadata` is checked before any fence.
    """

    name = "agent"

    def __init__(
        self,
        agent: AgentSettings,
        settle_ms: Callable[[], int],
        observer: FenceObserver,
        clock_ms: Callable[[], int] = boottime_ms,
    ) -> None:
        self._agent = agent
        self._settle_ms = settle_ms
        self._clock_ms = clock_ms
        self._observer = observer
        self._metadata: AgentMetadata | None = None
        self._has_read_metadata = False
        self.logins = logins_of(agent, clock_ms)
        self._monitor: AgentMonitor | None = None
        self._delay_ends_ms: dict[tuple[Incarnation, int], int] = {}
        self._power_offs: dict[Incarnation, _PowerOff] = {}
        self._failed_attempts: dict[Incarnation, _FailedAttempt] = {}
        self._power_on_tasks: dict[str, asyncio.Task[RunResult]] = {}

    @classmethod
    def for_queries(cls, agent: AgentSettings) -> Self:
        """Return a provider for a check, which asks for statuses and fences no node."""
        return cls(agent, lambda: 0, FenceObserver())

    @property
    def deadline_s(self) -> float:
        run_s = max(map(self._run_deadline_s, self._agent.nodes), default=0)
        return max(AGENT_TIMEOUTS_PER_FENCE * run_s, METADATA_TIMEOUT_S) + KILL_TIMEOUT_S

    def _run_deadline_s(self, name: str) -> float:
        return (self._metadata or AgentMetadata()).deadline_ms(self._agent, name) / 1000

    async def metadata(self) -> AgentMetadata | None:
        """Return the agent's cached `action=metadata` answer, or None while it cannot be run."""
        if self._metadata is None:
            self._metadata = await read_metadata(self._agent.command) or self._metadata
        return self._metadata

    def state_to_copy(self) -> tuple[AgentSettings, AgentMetadata | None, AgentMonitor | None]:
        return self._agent, self._metadata, self._monitor

    def copy_state_from(self, old: AgentFence) -> None:
        """After a settings reload, copy `old`'s agent metadata and still valid power statuses."""
        before, metadata, monitor = old.state_to_copy()
        now = self._agent
        same = {
            x for x in now.nodes.keys() & before.nodes if now.options_of(x) == before.options_of(x)
        }
        if before.command == now.command:
            self._metadata = metadata
            if monitor is not None:
                clock_ms = self._clock_ms
                # This monitor never runs. It holds the results until `monitor` replaces it.
                self._monitor = AgentMonitor(
                    self.status, tuple, int, clock_ms, tuple, Logins(str, clock_ms), TURN_MS
                )
                self._monitor.copy_results_from(monitor, same)

    async def monitor(
        self,
        connected: Callable[[], Collection[str]],
        term: Callable[[], int],
        watched: Callable[[], Collection[str]],
    ) -> None:
        """Until cancelled, verify that the fence agent reports the `connected` nodes as on."""
        metadata = await self.metadata() or AgentMetadata()
        self._has_read_metadata = True
        if self._agent.verify and not metadata.why_unusable(self._agent):
            inherited = self._monitor
            self._monitor = AgentMonitor(
                self.status,
                lambda: self._agent.nodes.keys() & connected(),
                term,
                self._clock_ms,
                watched,
                self.logins,
                self._agent.status_interval_ms,
            )
            if inherited is not None:
                self._monitor.copy_results_from(inherited, self._agent.nodes)
            await self._monitor.run()

    @property
    def is_untried(self) -> bool:
        """Whether `defect` lacks the result of a first run."""
        return self._monitor.is_untried if self._monitor else not self._has_read_metadata

    async def recheck_failures(self) -> None:
        if self._monitor:
            await self._monitor.recheck_failures()

    def defect(self, name: str) -> str | None:
        """Return why a fence of this node would fail, as far as is known without a run, or None."""
        command, last = self._agent.command, self._monitor and self._monitor.results.get(name)
        if why := self._why_misconfigured(name):
            return why
        if why := (self._metadata or AgentMetadata()).why_unusable(self._agent):
            return why
        if not os.access(command, os.X_OK):
            return f"{command} is not an executable program"
        if not self._agent.verify:
            return None
        if not last or last.code == STATUS_ON:
            is_broken = self.logins.is_broken(name)
            return f"{command.name} fails: {self.logins.last_failure(name)}" if is_broken else None
        if last.code == STATUS_OFF:
            return f"{command.name} reports it as off while it runs"
        return f"{command.name} fails: {last.summary}"

    async def status(self, name: str) -> RunResult:
        return await self._run_agent(name, "status")

    async def fence(self, ask: Fence) -> Confirmed | NotConfirmed:
        if self._heard_since_power_off(ask):
            del self._power_offs[ask.incarnation]
        if ask.incarnation in self._power_offs:
            return self._confirm_when_settled(ask)
        if wait := self._reason_to_wait(ask) or await self._check_agent_trusted(ask):
            return wait
        self._observer.action_started(ask, f"{self._agent.command.name} is switching it off")
        if failure := await self._switch_off(ask.name, ask.hazards):
            return self._note_failure(ask, failure)
        self._failed_attempts.pop(ask.incarnation, None)
        _evict_oldest(self._power_offs)
        self._power_offs[ask.incarnation] = _PowerOff(self._clock_ms(), ask.last_request_ms)
        if self._agent.action == "reboot":  # The fence is valid even if the power-on fails.
            self._power_on_tasks[ask.name] = start_job(
                "power-on", self._run_agent_logged(ask.name, "on")
            )
        return self._confirm_when_settled(ask)

    def _heard_since_power_off(self, request: Fence) -> bool:
        """Return whether the fenced incarnation may have sent a message after its power-off.
        Return False if its daemon exited or restarted, as a new incarnation may be the sender."""
        off = self._power_offs.get(request.incarnation)
        heard = off is not None and request.last_request_ms > off.at_ms
        return heard and request.successor_seen_ms == NEVER and not request.daemon_exited

    def _why_misconfigured(self, name: str) -> str | None:
        if name not in self._agent.nodes:
            return f"there is no [fence.agent.nodes.{name}] in the settings"
        return self._metadata.why_ambiguous(self._agent, name) if self._metadata else None

    def _reason_to_wait(self, ask: Fence) -> NotConfirmed | None:
        if why := self._why_misconfigured(ask.name):
            return NotConfirmed(why)
        now_ms = self._clock_ms()
        if wait := reason_to_postpone(ask, now_ms):
            return wait
        _evict_oldest(self._delay_ends_ms)
        delay_ms = seconds_as_ms(self._agent.options_of(ask.name), "delay")
        request = (ask.incarnation, ask.last_request_ms)
        left_ms = self._delay_ends_ms.setdefault(request, now_ms + delay_ms) - now_ms
        if left_ms > 0:
            return NotConfirmed(
                f"{ask.name} has {left_ms} ms left to answer (option delay)", left_ms
            )
        failed = self._failed_attempts.get(ask.incarnation)
        if failed is not None and (left_ms := failed.retry_at_ms - now_ms) > 0:
            return NotConfirmed(f"{failed.why}; retrying in {-(-left_ms // 1000)} s", left_ms)
        return None

    async def _check_agent_trusted(self, request: Fence) -> NotConfirmed | None:
        """Return `NotConfirmed` unless the agent can be trusted to fence this node right now.

        If this check had to run the agent, it returns `NotConfirmed` even on success, since the
        node may have come back in the meantime and the core must decide again.
        """
        command = self._agent.command
        if self._metadata is None:
            if await self.metadata() is None:
                return self._note_failure(request, f"{command} cannot be run, or hangs on metadata")
            return NotConfirmed(f"{command.name} is about to run", 1)
        if why := self._metadata.why_unusable(self._agent):
            return NotConfirmed(why)
        if self._monitor is None or not self._monitor.distrusts_agent(request):
            return None
        if (await self._run_agent_logged(request.name, "status")).code == STATUS_ON:
            self._monitor.forget(request.name)
            return NotConfirmed(f"{command.name} is about to run", 1)
        why = (
            f"{command.name} is not trusted: it reported {request.name} as off while it was running"
        )
        return self._note_failure(request, why)

    def _confirm_when_settled(self, request: Fence) -> Confirmed | NotConfirmed:
        off = self._power_offs[request.incarnation]
        answered = off.last_request_ms < request.last_request_ms <= off.at_ms
        silence_ms = SILENCE_AFTER_POWER_OFF_MS if answered else 0
        left_ms = off.at_ms + max(self._settle_ms(), silence_ms) - self._clock_ms()
        if left_ms > 0:
            return NotConfirmed(
                f"{request.name} is off; {left_ms} ms more for its writes in flight "
                "(fence.agent.settle_ms)",
                left_ms,
                stopped=not answered,
            )
        return Confirmed(f"{self._agent.command.name} has switched {request.name} off")

    def _note_failure(self, request: Fence, why: str) -> NotConfirmed:
        before = self._failed_attempts.get(request.incarnation)
        backoff_ms = doubled(before.backoff_ms, BACKOFF_MAX_MS) if before else BACKOFF_MIN_MS
        _evict_oldest(self._failed_attempts)
        self._failed_attempts[request.incarnation] = _FailedAttempt(
            why, self._clock_ms() + backoff_ms, backoff_ms
        )
        return NotConfirmed(why)

    async def _switch_off(self, name: str, hazards: Hazards) -> str | None:
        """Power the host off. Return why that is not confirmed, or None if it is."""
        command = self._agent.command
        if powers_on_first(self._agent, self._metadata or AgentMetadata(), hazards):
            on = await self._run_agent_logged(name, "on")
            if on.code != 0:  # The machine may still be suspended, or about to resume.
                return f"{command.name} could not switch {name} on first: {on.summary}"
        off = await self._run_agent_logged(name, "off")
        if off.code != 0:
            return f"{command.name} could not switch {name} off: {off.summary}"
        status = await self._poll_until_off(name) if self._agent.verify else None
        if status is None or status.code == STATUS_OFF:
            return None
        return f"{command.name} does not report {name} as off: status: {status.summary}"

    async def _poll_until_off(self, name: str) -> RunResult:
        retrying = AsyncRetrying(
            retry=retry_if_result(lambda status: status.code != STATUS_OFF),
            wait=wait_exponential(multiplier=0.1, max=2),
            stop=stop_after_delay(self._run_deadline_s(name)),
            retry_error_callback=lambda state: state.outcome.result() if state.outcome else None,
        )
        result: RunResult = await retrying(self._run_agent_logged, name, "status")
        return result

    async def _run_agent_logged(self, name: str, action: str) -> RunResult:
        result = RunResult(None, "cancelled")
        try:
            result = await self._run_agent(name, action)
            return result
        finally:
            self._observer.command_finished(name, self._agent.command.name, action, result.summary)

    async def _run_agent(self, name: str, action: str) -> RunResult:
        command = self._agent.command
        options = (self._metadata or AgentMetadata()).without_unset_flags(
            self._agent.options_of(name)
        )
        lines = {"action": action, "nodename": name, **options}
        if seconds_as_ms(lines, "delay"):
            lines["delay"] = "0"
        text = "".join(f"{key}={value}\n" for key, value in lines.items())
        redact = partial(without_secrets, secrets=secret_options(options))
        try:
            return await run_bounded(command, text.encode(), self._run_deadline_s(name), redact)
        except OSError as error:
            return RunResult(None, f"{command} cannot be run: {error.strerror}")


def _evict_oldest(memory: dict[Any, Any]) -> None:
    if len(memory) >= REMEMBERED_INCARNATIONS_MAX:
        del memory[next(iter(memory))]
