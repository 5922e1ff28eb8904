"""A background check that the fence agent reports running nodes as powered on.

An agent that reports a running node as off, for example because of a wrong plug, would confirm a
fence without stopping the node. Such an agent is distrusted for that node until it reports "on".

The results are also facts for the forecast. In each turn, a node queries all of its watched nodes
again, or else the next one of the others. So each power switch gets about two queries per turn from
the whole cluster, whatever its size. `agent/logins.py` slows the queries down while they fail.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

from mdcluster.core.effects import Fence
from mdcluster.fence.agent.logins import Logins
from mdcluster.fence.program import RunResult
from mdcluster.scheduling.tasks import every

log = logging.getLogger(__name__)

STATUS_ON = 0
STATUS_OFF = 2
POLL_S = 1.0
RECHECK_OFF_MS = 30_000
"""The wait before a host reported as off is queried again. If really off, it has disconnected."""
TURN_MS = 75_000
"""The default of `status_interval_ms`. Health and `--monitor` add half a minute, and an alert is
due within two minutes."""
_NEW_TERM_MS = 30_000
"""A new writer leaves the switches' sessions to the fence of its predecessor for this long."""
_RECHECK_MIN_MS = 5_000


@dataclass(frozen=True, slots=True)
class _StatusResult:
    code: int | None  # the exit code of the fence agent's `status` action
    at_ms: int
    term: int
    proven_wrong: bool = False  # The agent reported a connected node as off twice.
    summary: str = ""
    retry_at_ms: int = 0  # when the query is repeated if it has failed


class AgentMonitor:
    """Asks the fence agent whether the `connected_nodes` are on. `term` gives the current term."""

    def __init__(
        self,
        query_status: Callable[[str], Awaitable[RunResult]],
        connected_nodes: Callable[[], Collection[str]],
        term: Callable[[], int],
        clock_ms: Callable[[], int],
        watched_nodes: Callable[[], Collection[str]],
        logins: Logins,
        turn_ms: int,
    ) -> None:
        self._logins = logins
        self._turn_ms = turn_ms
        self._query_status = query_status
        self._connected_nodes = connected_nodes
        self._term = term
        self._clock_ms = clock_ms
        self._watched_nodes = watched_nodes
        self._term_since_ms: tuple[int | None, int] = None, 0
        self.results: dict[str, _StatusResult] = {}
        self._due: set[str] = set()
        self._requested: set[str] = set()

    async def run(self) -> None:
        async for _ in every(POLL_S):
            await self.check()

    async def check(self) -> None:
        """Query each due node's power state, one at a time, as power switches allow few logins."""
        names = sorted(self._connected_nodes())
        self._due.update(self._next_in_turn(names))
        # The oldest result comes first, so that a wrong plug cannot use up its account's queries.
        for name in sorted(names, key=self._last_query_ms):
            on_request = name in self._requested
            is_due = (on_request or self._is_check_due(name)) and name in self._connected_nodes()
            if is_due and self._logins.allows(name, on_request=on_request):
                await self._check_node(name, self.results.get(name))
                self._due.discard(name)
            self._requested.discard(name)

    def _last_query_ms(self, name: str) -> int:
        return self.results[name].at_ms if name in self.results else -1

    def _next_in_turn(self, names: Collection[str]) -> list[str]:
        known = ((name, self.results.get(name)) for name in names if name not in self._due)
        times_ms = {name: last.at_ms for name, last in known if last and last.code == STATUS_ON}
        now_ms, term = self._clock_ms(), self._term()
        if term != self._term_since_ms[0]:
            self._term_since_ms = term, now_ms
        is_settled = now_ms - self._term_since_ms[1] >= _NEW_TERM_MS
        if is_settled and (watched := times_ms.keys() & self._watched_nodes()):
            return [name for name in watched if now_ms - times_ms[name] >= self._turn_ms]
        is_time = times_ms and now_ms - max(times_ms.values()) >= self._turn_ms
        return [min(times_ms, key=times_ms.__getitem__)] if is_time else []

    @property
    def is_untried(self) -> bool:
        """Whether a connected node has no result yet, and its account is not known to be broken."""
        return not all(
            name in self.results or self._logins.is_broken(name) for name in self._connected_nodes()
        )

    async def recheck_failures(self) -> None:
        """Have `run` repeat the failed queries as far as their accounts allow, and wait for it."""
        since_ms = self._clock_ms() - _RECHECK_MIN_MS
        failed = {x for x, one in self.results.items() if one.code != STATUS_ON}
        self._requested |= {name for name in failed if self.results[name].at_ms <= since_ms}
        self._requested |= set(self._connected_nodes()) - self.results.keys()
        while self._requested.intersection(self._connected_nodes()):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S / 10)

    def _is_check_due(self, name: str) -> bool:
        last, now_ms = self.results.get(name), self._clock_ms()
        if last is None or name in self._due or self._logins.is_broken(name):
            return True
        if last.code == STATUS_OFF and not last.proven_wrong:
            return now_ms - last.at_ms >= RECHECK_OFF_MS or last.term != self._term()
        return last.code != STATUS_ON and now_ms >= last.retry_at_ms

    async def _check_node(self, name: str, last: _StatusResult | None) -> None:
        began_ms = self._clock_ms()
        status = await self._query_status(name)
        now_ms = self._clock_ms()
        if has_failed := status.code not in (STATUS_ON, STATUS_OFF):
            self._logins.note_failure(name, began_ms, status.summary)
        else:
            self._logins.note_success(name)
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
        # A first failure is repeated as soon as its account allows.
        is_first_failure = has_failed and (last is None or last.code == STATUS_ON)
        retry_at_ms = began_ms if is_first_failure else began_ms + self._logins.retry_ms
        self.results[name] = _StatusResult(
            status.code, now_ms, self._term(), wrong, status.summary, retry_at_ms
        )
        if last and is_first_failure:
            # The agent itself may be broken.
            self._due |= {x for x, one in self.results.items() if one.code == STATUS_ON}

    def distrusts_agent(self, request: Fence) -> bool:
        last = self.results.get(request.name)
        if last is None:
            return False
        # After an election, `last_request_ms` may be its time and so not prove the node alive.
        heard_since = last.term == self._term() and request.last_request_ms > last.at_ms
        return last.proven_wrong or (last.code == STATUS_OFF and heard_since)

    def copy_results_from(self, old: AgentMonitor, names: Collection[str]) -> None:
        self.results |= {name: one for name, one in old.results.items() if name in names}

    def forget(self, name: str) -> None:
        self.results.pop(name, None)
