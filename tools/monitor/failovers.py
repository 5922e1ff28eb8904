"""The alerts about failovers."""

from collections.abc import Iterable, Iterator
from typing import Final

from mdcluster.control.failover import (
    FAULT_TEXTS,
    FailoverInfo,
    guest_text,
    is_outage,
    state_text,
    summary,
    troubled_guests,
)

_STUCK_ALERT_MS: Final = 10_000


class FailoverAlerts:
    def __init__(self, *, polls_again: bool = False) -> None:
        self._polls_again = polls_again
        self._running_epochs: dict[str, int] = {}
        self._since_ms: dict[tuple[str, str], int] = {}  # by event and failover
        self._reported: set[tuple[str, str]] = set()
        self._reported_guests: set[tuple[str, str]] = set()  # by failover and guest

    def on_poll(
        self, infos: Iterable[FailoverInfo], now_ms: int, *, first: bool
    ) -> Iterator[tuple[str, str, str]]:
        """Yield the event name, the array and the text of each alert that this poll newly raises.

        `first` says that this is the first poll, which reports no moves because they may be long
        past.
        """
        faults, guests = {}, dict[tuple[str, str], str]()
        for info in infos:
            guests |= {(info.name, x.name): guest_text(x, info) for x in troubled_guests(info)}
            if info.state == "running" and info.epoch != self._running_epochs.get(info.name):
                self._running_epochs[info.name] = info.epoch
                if info.cause in FAULT_TEXTS and not first:
                    yield "FailoverMoved", info.name, summary(info)
            if info.mode == "failed":
                faults["FailoverFailed", info.name] = summary(info)
            elif info.problem:
                faults["FailoverStuck", info.name] = f"{state_text(info)}: {info.problem}"
            elif is_outage(info):
                faults["FailoverStuck", info.name] = summary(info)
        for name, guest in sorted(guests.keys() - self._reported_guests):
            yield "GuestDown", name, f"{guests[name, guest]}; see mdcadm --why"
        self._reported_guests = {*guests}
        self._since_ms = {key: self._since_ms.get(key, now_ms) for key in faults}
        self._reported &= faults.keys()
        for event, name in sorted(faults.keys() - self._reported):
            lasts = now_ms - self._since_ms[event, name] >= _STUCK_ALERT_MS
            if (first and not self._polls_again) or lasts or event == "FailoverFailed":
                self._reported.add((event, name))
                yield event, name, f"{faults[event, name]}; see mdcadm --why"
