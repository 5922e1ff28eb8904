"""Watches whether clients could reach each failover's addresses here. Every candidate does this."""

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final, NamedTuple

from mdcluster.failover.host.host import Host
from mdcluster.failover.model.names import spec_problems
from mdcluster.failover.model.records import HostSetup, Spec, Unfit
from mdcluster.failover.parts.address import FloatingAddress

POLL_MS: Final = 1000
SETTLE_MS: Final = 8000
"""A link's outage becomes a fault after this time. The host also stays unfit for this time after
the outage has ended.

So neither a short outage nor the reboot of a switch that serves all hosts moves a failover.
"""


class _Outage(NamedTuple):
    detail: str
    first_ms: int
    last_ms: int


class LinkWatch:
    def __init__(self, host: Host, on_result: Callable[[], None]) -> None:
        self._host, self._on_result = host, on_result
        self._outages: dict[Spec, _Outage] = {}
        self._polled_ms = self._asked_ms = -POLL_MS
        self._pending: Future[dict[Spec, str | None]] | None = None

    def poll(self, specs: Iterable[Spec], setup: HostSetup) -> None:
        """Start a background check of the failovers' network links if one is due, and record the
        result of a check that has ended. This never waits."""
        now_ms = self._host.now_ms()
        if not (self._pending or setup.is_embedded) and now_ms >= self._asked_ms + POLL_MS:
            valid = [x for x in specs if x.address and not any(spec_problems(x, setup))]
            if not (valid or self._outages):
                return
            self._asked_ms = now_ms
            self._pending = self._host.network_thread.submit(self._problems, valid)
            if not self._pending.done():
                asyncio.wrap_future(self._pending).add_done_callback(lambda _: self._on_result())
        if self._pending and self._pending.done():
            self._note(self._pending.result(), now_ms)
            self._pending = None

    def _note(self, problems: dict[Spec, str | None], now_ms: int) -> None:
        before, self._outages, self._polled_ms = self._outages, {}, now_ms
        for spec, detail in problems.items():
            old = before.get(spec)
            if detail:
                self._outages[spec] = _Outage(detail, old.first_ms if old else now_ms, now_ms)
            elif old and now_ms - old.last_ms < SETTLE_MS:
                self._outages[spec] = old

    def _problems(self, specs: list[Spec]) -> dict[Spec, str | None]:
        return {spec: self._problem(spec) for spec in specs}

    def _problem(self, spec: Spec) -> str | None:
        addresses = (FloatingAddress(self._host.network, x, spec.interface) for x in spec.addresses)
        with suppress(OSError):  # The interface has just vanished, as the next poll will see.
            return next(filter(None, (one.link_problem() for one in addresses)), None)
        return None

    @property
    def unfit(self) -> tuple[Unfit, ...]:
        return tuple(Unfit(spec.name, outage.detail) for spec, outage in self._outages.items())

    def fault(self, spec: Spec) -> str | None:
        outage = self._outages.get(spec)
        if outage and outage.last_ms == self._polled_ms >= outage.first_ms + SETTLE_MS:
            return outage.detail
        return None
