"""Keeps a copy of each voter's facts on every node.

A voter tells the others when its facts change, and they then fetch them. They also do so
periodically, which makes up for a lost notice. The calls bypass the core, which learns only
the results of this node's own checks, for ties and placements.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from mdcluster.core.events import SelfChecked
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.rules.forecast.conditions import checks_of
from mdcluster.core.rules.forecast.facts import FACTS_EXPIRE_MS, NodeFacts, Situation
from mdcluster.core.rules.forecast.programs import with_missing_programs
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError
from mdcluster.runtime.calls import (
    FORECAST_FACTS,
    FORECAST_FACTS_CHANGED,
    FORECAST_SOME_FACTS,
    PartialRenewal,
)
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.remote import RemoteCall
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.scheduler import after_rush
from mdcluster.status.views import array_states

TICK_S: Final = 2.0
_SHORT_TICK_S: Final = 0.2
_SHORT_TICKS_MAX: Final = 50
_FETCH_INTERVAL_MS: Final = 50_000
_CALL_TIMEOUT_S: Final = 2.0
_WAIT_MAX_S: Final = 30


class FactSource(Protocol):
    def facts(self) -> NodeFacts | None:
        """Return the latest results of this node's self-checks, such as those of its fencing and
        its access to the members, without waiting. Return None while any check has no result
        yet."""

    def start_due_checks(self) -> None: ...

    async def renew(self, wait_s: float) -> None:
        """Repeat this node's self-checks, and wait at most `wait_s` seconds for their results. They
        look for defects that would show in a failure, such as a broken fencing method."""

    async def renew_after_checkup(self, wait_s: float) -> None:
        """Like `renew`, without the checks that this node has just passed for `mdcadm --doctor`."""

    async def renew_some(self, wait_s: float, key: ArrayId | None) -> None:
        """Like `renew`, but apart from the host, check only the failover `key`, which must have no
        guests. With None, check only the arrays without a failover."""

    async def after_reload(self, situation: Situation) -> Situation:
        """Return the situation as it would be after a reload of this node's configuration files.

        Only changes to the nodes and to this node's fencing, and the removal of the witness, count.
        """


class _FetchedFacts(NamedTuple):
    facts: NodeFacts | None
    incarnation: Incarnation | None
    fetched_ms: int


class FactExchange:
    def __init__(self, runtime: Runtime, view: Callable[[], NodeView], source: FactSource) -> None:
        self._runtime, self._view, self.source = runtime, view, source
        self._copies: dict[NodeId, _FetchedFacts] = {}
        self._announced: NodeFacts | None = None
        self._checks = Checks()
        self._short_ticks = 0
        runtime.remote_calls.serve(FORECAST_FACTS, self._on_fetch)
        runtime.remote_calls.serve(FORECAST_SOME_FACTS, self._on_fetch_some)
        runtime.remote_calls.serve(FORECAST_FACTS_CHANGED, self._on_changed)

    def facts(self) -> dict[str, NodeFacts]:
        """Return each voter's unexpired facts (its settings, and the defects that its self-checks
        found), by name. Their ages are set to 0, so that the results of two calls are equal unless
        a fact has changed."""
        view = self._view()
        found = {
            voter.name: self._own() if voter.node == view.me.node else self._copied(voter.node)
            for voter in view.cluster.voters
            if voter.node
        }
        known = {name: facts for name, facts in found.items() if facts}
        return with_missing_programs(view.cluster, known)

    def _own(self) -> NodeFacts | None:
        return _if_fresh(self.source.facts(), 0)

    def _copied(self, node: NodeId) -> NodeFacts | None:
        copy = self._copy_of(node)
        return _if_fresh(copy.facts, boottime_ms() - copy.fetched_ms) if copy else None

    def _copy_of(self, node: NodeId) -> _FetchedFacts | None:
        copy = self._copies.get(node)
        return copy if copy and copy.incarnation == self._runtime.incarnations.get(node) else None

    async def run(self) -> None:
        while True:
            await after_rush()  # In a takeover, each start would have the checks repeated.
            if self._is_checking:
                self.source.start_due_checks()
            await asyncio.gather(self._announce(), *map(self._fetch, self._due_voters()))
            await self._pause()

    async def _pause(self) -> None:
        """Sleep until the next tick. While the check results of a connected, undrained voter are
        missing, a limited number of ticks are shorter, because the health report waits for them."""
        is_waiting = not self.facts().keys() >= self.serving_voters().keys()
        self._short_ticks = self._short_ticks + 1 if is_waiting else 0
        await asyncio.sleep(_SHORT_TICK_S if 0 < self._short_ticks <= _SHORT_TICKS_MAX else TICK_S)

    def serving_voters(self) -> dict[str, Incarnation]:
        """Return the incarnation of each connected voter that is not drained, by the voter's name.
        An incarnation is one boot of a node, or one daemon process with the embedded driver.
        """
        view = self._view()
        present = {x: self._runtime.incarnations.get(x) for x in view.up} | {view.me.node: view.me}
        return {
            voter.name: incarnation
            for voter in view.cluster.voters
            if voter.node and (incarnation := present.get(voter.node))
            if voter.name not in view.cluster.drained
        }

    async def renew_after_checkup(self, wait_s: float) -> None:
        if self._is_checking:
            await self.source.renew_after_checkup(wait_s)
            await self._announce()

    async def renew_all(self, wait_s: int) -> None:
        """Have all connected voters repeat their checks, and fetch their facts.
        A voter whose checks take longer than `wait_s` answers with its earlier results."""
        await self.renew((voter.name for voter in self._view().cluster.voters), wait_s)

    async def renew(self, names: Iterable[str], wait_s: int) -> None:
        """Like `renew_all`, for the voters with these names."""

        async def renew(node: NodeId) -> None:
            is_own = node == self._view().me.node
            await (self.source.renew(wait_s) if is_own else self._fetch(node, wait_s))

        await asyncio.gather(*map(renew, self._connected(names)))

    async def renew_some(self, names: Iterable[str], wait_s: int, key: ArrayId | None) -> None:
        """Like `renew`, with only the checks that `FactSource.renew_some` selects for `key`.
        A voter that refuses this repeats all its checks."""

        async def renew(node: NodeId) -> None:
            if node == self._view().me.node:
                await self.source.renew_some(wait_s, key)
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s + _CALL_TIMEOUT_S):
                    request = PartialRenewal(wait_s, key)
                    if not await self._copy(node, FORECAST_SOME_FACTS, request, wait_s):
                        await self._fetch(node, wait_s)

        await asyncio.gather(*map(renew, self._connected(names)))

    def _connected(self, names: Iterable[str]) -> list[NodeId]:
        view, wanted = self._view(), set(names)
        present = {view.me.node, *self.other_voters()}
        nodes = (voter.node for voter in view.cluster.voters if voter.name in wanted)
        return [node for node in nodes if node and node in present]

    @property
    def _is_checking(self) -> bool:
        view = self._view()
        return view.cluster.voter(view.me.node) is not None

    def other_voters(self) -> list[NodeId]:
        view = self._view()
        return [node for node in view.up - view.suspects if view.cluster.voter(node)]

    def _due_voters(self) -> list[NodeId]:
        since_ms = boottime_ms() - _FETCH_INTERVAL_MS
        copies = {node: self._copy_of(node) for node in self.other_voters()}
        return [
            x for x, one in copies.items() if not (one and one.facts) or one.fetched_ms < since_ms
        ]

    def _tell_core(self) -> None:
        if (facts := self._own()) is None:
            return  # The core keeps the last results until there are new ones.
        view = self._view()
        facts = self.facts().get(view.name, facts)  # Some defects show only in a comparison.
        arrays = {state.uuid: state for state in array_states(view)}
        if (checks := checks_of(view.cluster, arrays, facts)) != self._checks:
            self._checks = checks
            self._runtime.feed(SelfChecked(checks))

    async def _announce(self) -> None:
        self._tell_core()
        if self._is_checking and (facts := self._own()) != self._announced:
            self._announced, view = facts, self._view()
            peers, calls = view.up - view.suspects, self._runtime.remote_calls
            await calls.call_each(peers, FORECAST_FACTS_CHANGED, None, _CALL_TIMEOUT_S)

    async def _fetch(self, node: NodeId, wait_s: int = 0) -> None:
        await self._copy(node, FORECAST_FACTS, wait_s, wait_s)

    async def _copy[A](
        self, node: NodeId, call: RemoteCall[A, NodeFacts | None], argument: A, wait_s: int
    ) -> bool:
        """Keep the facts with which the node answers, and return whether it has answered."""
        incarnation, calls = self._runtime.incarnations.get(node), self._runtime.remote_calls
        try:
            facts = await calls.call(node, call, argument, wait_s + _CALL_TIMEOUT_S)
        except MdclusterError:
            return False
        self._copies[node] = _FetchedFacts(facts, incarnation, boottime_ms())
        return True

    async def _on_fetch(self, _caller: NodeId, wait_s: int) -> NodeFacts | None:
        if self._is_checking and wait_s > 0:
            await self.source.renew(min(wait_s, _WAIT_MAX_S))
        return self.source.facts()

    async def _on_fetch_some(self, _caller: NodeId, request: PartialRenewal) -> NodeFacts | None:
        if self._is_checking:
            await self.source.renew_some(min(request.wait_s, _WAIT_MAX_S), request.failover)
        return self.source.facts()

    async def _on_changed(self, caller: NodeId, _argument: None) -> None:
        if self._view().cluster.voter(caller):
            await self._fetch(caller)


def _if_fresh(facts: NodeFacts | None, kept_ms: int) -> NodeFacts | None:
    return replace(facts, age_ms=0) if facts and facts.age_ms + kept_ms <= FACTS_EXPIRE_MS else None
