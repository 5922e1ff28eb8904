"""A background check that the fence agent reports running nodes as powered on.

An agent that reports a running node as off, for example because of a wrong plug, would confirm a
fence without stopping the node. Such an agent is distrusted for that node until it reports "on".

The results are also facts for the forecast. In each `TURN_MS`, a node queries all of its watched
nodes again, or else the next one of the others. So each power switch gets about two queries per
turn from the whole cluster, whatever its size.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

from mdcluster._tasks import every
from mdcluster.core.effects import Fence
from mdcluster.fence.program import RunResult

log = logging.getLogger(__name__)

STATUS_ON = 0
STATUS_OFF = 2
POLL_S = 1.0
RECHECK_OFF_MS = 30_000
"""The wait before a host reported as off is queried again. If really off, it has disconnected."""
RETRY_FAILED_MS = 600_000
"""Failures are retried rarely, because failed logins can lock a power switch's account."""
TURN_MS = 75_000
"""Health and `--monitor` add half a minute, and an alert is due within two minutes."""
_NEW_TERM_MS = 30_000
"""A new writer leaves the switches' sessions to the fence of its predecessor for this long."""
_RECHECK_MIN_MS = 5_000
_EARLY_RETRIES_MS = (8_000, 16_000, 120_000)
"""The first failures may only be due to another node's session on the power switch, or to its
restart. Each wait is shortened by up to half, so that nodes which started together fall apart."""


@dataclass(frozen=True, slots=True)
class _StatusResult:
    code: int | None  # the exit code of the fence agent's `status` action
    at_ms: int
    term: int
    proven_wrong: bool = False  # The agent reported a connected node as off twice.
    summary: str = ""
    repeats: int = 0  # how many queries before this one had the same result
    retry_ms: int = RETRY_FAILED_MS


class AgentMonitor:
    """Asks the fence agent whether the `connected_nodes` are on. `term` gives the current term."""

    def __init__(
        self,
        query_status: Callable[[str], Awaitable[RunResult]],
        connected_nodes: Callable[[], Collection[str]],
        term: Callable[[], int],
        clock_ms: Callable[[], int],
        watched_nodes: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._query_status = query_status
        self._connected_nodes = connected_nodes
        self._term = term
        self._clock_ms = clock_ms
        self._watched_nodes = watched_nodes
        self._term_since_ms: tuple[int | None, int] = None, 0
        self.results: dict[str, _StatusResult] = {}
        self._due: set[str] = set()

    async def run(self) -> None:
        async for _ in every(POLL_S):
            await self.check()

    async def check(self) -> None:
        """Query each due node's power state, one at a time, as power switches allow few logins."""
        names = sorted(self._connected_nodes())
        self._due.update(self._next_in_turn(names))
        for name in names:
            last = self.results.get(name)
            is_due = last is None or name in self._due or self._is_check_due(last)
            if is_due and name in self._connected_nodes():
                await self._check_node(name, last)
                self._due.discard(name)

    def _next_in_turn(self, names: Collection[str]) -> list[str]:
        known = ((name, self.results.get(name)) for name in names)
        times_ms = {name: last.at_ms for name, last in known if last and last.code == STATUS_ON}
        now_ms, term = self._clock_ms(), self._term()
        if term != self._term_since_ms[0]:
            self._term_since_ms = term, now_ms
        is_settled = now_ms - self._term_since_ms[1] >= _NEW_TERM_MS
        if is_settled and (watched := times_ms.keys() & self._watched_nodes()):
            return [name for name in watched if now_ms - times_ms[name] >= TURN_MS]
        is_time = times_ms and now_ms - max(times_ms.values()) >= TURN_MS
        return [min(times_ms, key=times_ms.__getitem__)] if is_time else []

    @property
    def is_untried(self) -> bool:
        """Whether a connected node has not been queried yet."""
        return not self.results.keys() >= set(self._connected_nodes())

    async def recheck_failures(self) -> None:
        """Have `run` repeat the failed queries, and wait until each node has a result."""
        since_ms = self._clock_ms() - _RECHECK_MIN_MS
        failed = {x for x, one in self.results.items() if one.code != STATUS_ON}
        self._due |= {name for name in failed if self.results[name].at_ms <= since_ms}
        while self.is_untried or self._due.intersection(self._connected_nodes()):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S / 10)

    def _is_check_due(self, last: _StatusResult) -> bool:
        age_ms = self._clock_ms() - last.at_ms
        if last.code == STATUS_OFF and not last.proven_wrong:
            return age_ms >= RECHECK_OFF_MS or last.term != self._term()
        return last.code != STATUS_ON and age_ms >= last.retry_ms

    async def _check_node(self, name: str, last: _StatusResult | None) -> None:
        status = await self._query_status(name)
        now_ms = self._clock_ms()
        wrong = False
        if status.code != STATUS_ON and (last is None or last.code != status.code):
            log.warning(
                "the fence agent does not report the running node %s as on: %s; check "
                "[fence.agent.nodes.%s] with mdcadm --test-fencing",
                *(name, status.summary, name),
            )
        if status.code != STATUS_ON and last is not None:
            twice = last.code == status.code == STATUS_OFF
            wrong = last.proven_wrong or (twice and now_ms - last.at_ms >= RECHECK_OFF_MS)
        repeats = last.repeats + 1 if last and last.code == status.code else 0
        self.results[name] = _StatusResult(
            status.code, now_ms, self._term(), wrong, status.summary, repeats, _retry_ms(repeats)
        )
        if last and not repeats and status.code not in (STATUS_ON, STATUS_OFF):
            # The agent itself may be broken.
            self._due |= {x for x, one in self.results.items() if one.code == STATUS_ON}

    def distrusts_agent(self, request: Fence) -> bool:
        last = self.results.get(request.name)
        if last is None:
            return False
        # After an election, `last_request_ms` may be its time and so not prove the node alive.
        heard_since = last.term == self._term() and request.last_request_ms > last.at_ms
        return last.proven_wrong or (last.code == STATUS_OFF and heard_since)

    def copy_results_from(self, old: "AgentMonitor", names: Collection[str]) -> None:
        self.results |= {name: one for name, one in old.results.items() if name in names}

    def forget(self, name: str) -> None:
        self.results.pop(name, None)


def _retry_ms(repeats: int) -> int:
    if repeats >= len(_EARLY_RETRIES_MS):
        return RETRY_FAILED_MS
    return round(_EARLY_RETRIES_MS[repeats] * random.uniform(0.5, 1))
