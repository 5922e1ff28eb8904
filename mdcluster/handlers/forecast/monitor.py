"""The forecast of a running daemon: the `what_if` verb, and its part in health reports.

A shortfall lowers only the cluster's health, never an array's: the array works, and programs that
test it must not react. It does so only once it has lasted, because facts lag behind a change.
A node that has just booted or been undrained gets no such grace (`probation.py`).
"""

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from mdcluster.control.arrays import Health, WaitInfo
from mdcluster.control.forecast import ForecastState, ForecastStatus, WhatIfData
from mdcluster.control.server import ReplySink
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import WhatIfArgs
from mdcluster.core.config import NodeConfig
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.forecast.cables import without_repeats
from mdcluster.core.rules.forecast.facts import Situation
from mdcluster.core.rules.forecast.forecast import double_losses, forecast, losses
from mdcluster.core.rules.forecast.outcomes import Loss, LossKind
from mdcluster.core.timing import Timing
from mdcluster.errors import RequestError
from mdcluster.handlers.forecast import scopes
from mdcluster.handlers.forecast.exchange import FactExchange
from mdcluster.handlers.forecast.probation import Probation
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.scheduler import after_rush
from mdcluster.scheduling.tasks import every
from mdcluster.status.forecast import risks, situations, table
from mdcluster.status.forecast.words import Words
from mdcluster.status.health import PROBLEMS_MAX

log = logging.getLogger(__name__)

GRACE_MS: Final = 10_000
_BOOT_MS: Final = 300_000
_INTERVAL_S: Final = 4.0
_RENEWAL_WAIT_S: Final = 3
_SUSPECT_WAIT_S: Final = 3.0
_CHEAP_S: Final = 0.01
"""A forecast that takes less CPU time than this may be repeated at once, so that reports are up to
date. A slower one is followed by a pause."""
_CPU_SHARE: Final = 0.005
_PAUSE_MAX_MS: Final = 20_000
_SMALL_SIZE: Final = 300


async def compute[Result](situation: Situation, work: Callable[[], Result]) -> Result:
    """Run work on a large situation in a thread. When hundreds of members fail, a forecast would
    otherwise stall the event loop for longer than a lease lasts."""
    return work() if is_small(situation) else await asyncio.to_thread(work)


class ForecastMonitor:
    """Keeps the forecast, which is the expected outcome of each single failure, up to date for the
    health reports, and answers `what_if`.

    `settings` returns this node's configuration and the timings in force.
    """

    def __init__(
        self,
        node: NodeAccess,
        exchange: FactExchange,
        settings: Callable[[], tuple[NodeConfig, Timing]],
    ) -> None:
        self._node, self.exchange, self._settings = node, exchange, settings
        self._assessed: Situation | None = None
        self._risks: risks.Risks | None = None
        self._next_assessment_ms = 0
        self._problems_since_ms: dict[tuple[str, ...], int] = {}
        self._probation = Probation()

    def situation(self) -> Situation | None:
        view = self._node.view_without_waits()
        return situations.situation_of(view, *self._settings(), self.exchange.facts())

    def situation_for_review(self) -> Situation | None:
        """Return the situation against which a command is reviewed, or None without a writer.

        A suspected node counts as alive while it is connected. Otherwise, one late heartbeat would
        make an array seem at risk already, and so hide the harm of a command.
        """
        view = replace(self._node.view_without_waits(), suspects=frozenset())
        return situations.situation_of(view, *self._settings(), self.exchange.facts())

    async def _await_suspects(self) -> None:
        """Wait, for a few seconds at most, until there is a writer and no connected voter is
        suspected of having failed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_SUSPECT_WAIT_S):
                while (now := self.situation()) is None or now != self.situation_for_review():
                    await self._node.next_event()

    def words(self, situation: Situation) -> Words:
        registry = self._node.registry
        return Words(
            situation, self._node.view_without_waits(), registry.former_paths | registry.paths
        )

    async def what_if(self, args: WhatIfArgs, sink: ReplySink) -> None:
        if sink.caller is not None:  # A read-only user must not cause I/O on all nodes.
            await self._renew(args)
        await self._await_suspects()
        if (situation := self.situation()) is None:
            cause = "there is no forecast without a writer"
            raise RequestError(Refusal(Code.UNAVAILABLE, cause, "see mdcadm --why"))
        args = self._with_named_array(args, situation)
        array = self._node.array(args.array) if args.array else None
        if array and not _is_in_use(array):
            raise RequestError(Refusal(Code.CONFLICT, f"{array.name} does not run on any node"))
        is_example = not any(map(_is_in_use, situation.arrays.values()))
        situation = situations.with_examples(situation) if is_example else situation
        possible = (*losses(situation), *double_losses(situation))
        wanted = [loss for loss in possible if args.name in ("", loss.name)]
        if not wanted:
            raise RequestError(_unknown_name(args.name, situation))
        tabulate = partial(_table, situation, wanted, array, self.words(situation))
        data = await compute(situation, tabulate)
        sink.done("", data._replace(is_example=is_example))

    async def _renew(self, args: WhatIfArgs) -> None:
        """Have the voters repeat the checks on which the answer to `args` depends."""
        before = self.situation()
        if not (before and scopes.is_plain(before) and await self._renew_some(args, before)):
            await self.exchange.renew_all(_RENEWAL_WAIT_S)

    async def _renew_some(self, args: WhatIfArgs, before: Situation) -> bool:
        """Repeat fewer than all checks of a plain cluster, and return whether that has sufficed."""
        word = self._with_named_array(args, before).array
        if word and (key := scopes.independent_failover(before, self._node.array(word).uuid)):
            await self.exchange.renew_some(before.alive, _RENEWAL_WAIT_S, key)
            after = self.situation()
            return after is not None and after.alive == before.alive and scopes.is_plain(after)
        bystanders = await compute(before, partial(scopes.bystanders, before))
        config, _ = self._settings()
        bystanders -= {config.name}  # An administrator who asks here may just have changed it.
        if not bystanders:
            return False
        await asyncio.gather(
            self.exchange.renew(before.alive - bystanders, _RENEWAL_WAIT_S),
            self.exchange.renew_some(bystanders, _RENEWAL_WAIT_S, None),
        )
        after = self.situation()
        return after is not None and _for_failovers(after) == _for_failovers(before)

    def _with_named_array(self, args: WhatIfArgs, situation: Situation) -> WhatIfArgs:
        """Return arguments that select an array if `args.name` names an array, but no node, site or
        disk, and `args.array` is empty. Otherwise return `args`."""
        taken = {name for spec in situation.specs for name in (spec.name, spec.site)}
        taken.update(loss.name for loss in losses(situation))
        if args.name and args.name not in taken and not args.array:
            with suppress(RequestError):
                return WhatIfArgs(array=self._node.array(args.name).uuid)
        return args

    async def run(self) -> None:
        config, _ = self._settings()
        if config.arrays_outlive_daemon and (config.inherited or boottime_ms() > _BOOT_MS):
            self._probation.waive(config.name, config.me)  # Only the daemon has restarted.
        async for _ in every(_INTERVAL_S):
            await after_rush()
            situation = self.situation()
            if situation and self._is_assessment_due(situation):
                assess = partial(_assess, situation, self.words(situation))
                self._keep(situation, *await compute(situation, assess))
            self.problems()

    def problems(self) -> tuple[WaitInfo, ...]:
        """Return the problems that lower the cluster's health because the forecast shows that they
        would worsen the outcome of a failure.

        A problem counts once it has lasted for `GRACE_MS`. On a node that has just booted or been
        undrained, the defects that its self-checks find count at once, as do unfinished checks.
        """
        now_ms, found = boottime_ms(), self._current_risks()
        waits = found.problems if found else ()
        # A problem keeps its age while the disks that it names change.
        since_ms = {x.by[:1]: self._problems_since_ms.get(x.by[:1], now_ms) for x in waits}
        self._problems_since_ms = since_ms
        lasting = [wait for wait in waits if now_ms - since_ms[wait.by[:1]] >= GRACE_MS]
        early = self._probation.problems(
            self.exchange.serving_voters(), self._assessed, found, lasting
        )
        return (*lasting, *early)

    def add_to(self, status: ClusterStatus) -> ClusterStatus:
        problems, found = self.problems(), self._risks
        if found is None:
            return status
        state = ForecastState.UNKNOWN if found.is_unknown else ForecastState.AS_PROMISED
        state = ForecastState.MAINTENANCE if found.maintenance else state
        state = ForecastState.AT_RISK if found.problems else state
        health = Health.DEGRADED if problems and status.health is Health.HEALTHY else status.health
        return status._replace(
            health=health,
            problems=(*status.problems, *problems)[:PROBLEMS_MAX],
            forecast=ForecastStatus(state, found.stopped_by, found.maintenance),
        )

    def _current_risks(self) -> risks.Risks | None:
        """Return the risks that the latest forecast found, after repeating it if that is due and
        cheap. With many arrays and nodes, only `run` repeats it, because it can use a thread."""
        if boottime_ms() < self._next_assessment_ms:
            return self._risks
        if (situation := self.situation()) is None:
            self._keep(None, None, 0)
        elif is_small(situation) and self._is_assessment_due(situation):
            self._keep(situation, *_assess(situation, self.words(situation)))
        return self._risks

    def _is_assessment_due(self, situation: Situation) -> bool:
        return boottime_ms() >= self._next_assessment_ms and situation != self._assessed

    def _keep(self, situation: Situation | None, found: risks.Risks | None, cost_s: float) -> None:
        self._assessed, self._risks = situation, found
        pause_ms = min(round(1000 * (cost_s - _CHEAP_S) / _CPU_SHARE), _PAUSE_MAX_MS)
        self._next_assessment_ms = boottime_ms() + pause_ms


def is_small(situation: Situation) -> bool:
    """Return whether the forecast is cheap enough to run on the event loop.

    Its cost is estimated as the number of arrays times the square of the number of live voters,
    since each voter is both a possible loss and a possible writer.
    """
    return len(situation.arrays) * len(situation.alive) ** 2 <= _SMALL_SIZE


def _assess(situation: Situation, words: Words) -> tuple[risks.Risks | None, float]:
    """Return the risks that a forecast of each single failure finds in `situation`, and the CPU
    seconds that it took. The risks are None if no array is in use. `words` supplies their texts."""
    began_s = time.thread_time()
    try:
        found = risks.assess(situation, words)
    except Exception:  # A bug here must not take the status reports with it.
        log.exception("the forecast has failed")
        found = risks.Risks(stopped_by=(), is_unknown=True, problems=(), maintenance=())
    return found, time.thread_time() - began_s


def _table(
    situation: Situation, wanted: list[Loss], array: ArrayState | None, words: Words
) -> WhatIfData:
    if array:
        failovers = (x for x in situation.cluster.failovers if array.uuid in x.arrays)
        together = {array.uuid, *(one for failover in failovers for one in failover.arrays)}
        states = (state for state in situation.arrays.values() if state.uuid in together)
        disks = {member.device for state in states for member in state.members}
        wanted = [x for x in wanted if x.kind is not LossKind.DISK or x.name in disks]
    rows = forecast(situation, wanted)
    if array:
        uuid = array.uuid
        rows = {loss: {uuid: row[uuid]} for loss, row in rows.items() if uuid in row}
    return table.what_if(situation, without_repeats(rows), words)


def _for_failovers(situation: Situation) -> Situation:
    return situations.with_only(situation, ())


def _is_in_use(state: ArrayState) -> bool:
    return bool(state.running) and not state.sync_only


def _unknown_name(name: str, situation: Situation) -> Refusal:
    if situation.cluster.voter_named(name):
        return Refusal(Code.CONFLICT, f"{name} is down already", "leave the name out")
    names = sorted(
        {loss.name for loss in losses(situation) if loss.kind is not LossKind.DISK} - {""}
    )
    cause = f"{name[:80]} is not a voter, a site or an array"
    return Refusal(Code.NOT_FOUND, cause, f"choose from {', '.join(names)}")
