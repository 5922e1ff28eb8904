"""Whether clients could reach each group's address on this host, which need not be the owner."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from mdcluster.daemon._failover.address import FloatingAddress
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.names import spec_problems
from mdcluster.daemon._failover.records import HostSetup, Spec, Unfit

POLL_MS: Final = 1000
SETTLE_MS: Final = 8000
"""An outage becomes a fault after this time, and a host stays unfit for as long after one.

So neither a short outage nor the reboot of a switch that serves all hosts moves a group.
"""


class _Outage(NamedTuple):
    detail: str
    first_ms: int
    last_ms: int


class LinkWatch:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._outages: dict[Spec, _Outage] = {}
        self._polled_ms = -POLL_MS

    def poll(self, specs: Iterable[Spec], setup: HostSetup) -> None:
        if (now_ms := self._host.now_ms()) < self._polled_ms + POLL_MS or setup.is_embedded:
            return
        before, self._outages, self._polled_ms = self._outages, {}, now_ms
        for spec in specs:
            old = before.get(spec)
            if detail := self._problem(spec, setup):
                self._outages[spec] = _Outage(detail, old.first_ms if old else now_ms, now_ms)
            elif old and now_ms - old.last_ms < SETTLE_MS:
                self._outages[spec] = old

    def _problem(self, spec: Spec, setup: HostSetup) -> str:
        if spec.address and not any(spec_problems(spec, setup)):
            with suppress(OSError):  # The interface has just vanished, as the next poll will see.
                return FloatingAddress(self._host.network, spec).link_problem()
        return ""

    @property
    def unfit(self) -> tuple[Unfit, ...]:
        return tuple(Unfit(spec.name, outage.detail) for spec, outage in self._outages.items())

    def fault(self, spec: Spec) -> str:
        outage = self._outages.get(spec)
        if outage and outage.last_ms == self._polled_ms >= outage.first_ms + SETTLE_MS:
            return outage.detail
        return ""
