"""The alerts about failovers."""

from collections.abc import Iterable, Iterator
from typing import Final

from mdcluster.control.failover import (
    FAULT_TEXTS,
    FailoverInfo,
    crash_text,
    guest_text,
    is_outage,
    state_text,
    summary,
    troubled_guests,
    unwatched_text,
)

_STUCK_ALERT_MS: Final = 10_000


class FailoverAlerts:
    def __init__(self, *, polls_again: bool = False) -> None:
        self._polls_again = polls_again
        self._running_epochs: dict[str, int] = {}
        self._since_ms: dict[tuple[str, str], int] = {}  # by event and failover
        self._reported: set[tuple[str, str]] = set()
        self._reported_guests: set[tuple[str, str, str]] = set()  # by failover, guest and state
        self._crashes: dict[tuple[str, str], int] = {}  # by failover and guest

    def on_poll(
        self, infos: Iterable[FailoverInfo], now_ms: int, *, first: bool
    ) -> Iterator[tuple[str, str, str]]:
        """Yield the event name, the array and the text of each alert that this poll newly raises.

        `first` says that this is the first poll, which reports no moves because they may be long
        past.
        """
        faults, infos = {}, tuple(infos)
        for info in infos:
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
            elif text := unwatched_text(info):
                faults["FailoverStuck", info.name] = f"{state_text(info)}: {text}"
        yield from self._guest_alerts(infos)
        self._since_ms = {key: self._since_ms.get(key, now_ms) for key in faults}
        self._reported &= faults.keys()
        for event, name in sorted(faults.keys() - self._reported):
            lasts = now_ms - self._since_ms[event, name] >= _STUCK_ALERT_MS
            if (first and not self._polls_again) or lasts or event == "FailoverFailed":
                self._reported.add((event, name))
                yield event, name, f"{faults[event, name]}; see mdcadm --why"

    def _guest_alerts(self, infos: Iterable[FailoverInfo]) -> Iterator[tuple[str, str, str]]:
        crashes, down = {}, set()
        for info in infos:
            for guest in info.guests:
                crashes[info.name, guest.name] = guest.crashes
                if guest.crashes > self._crashes.get((info.name, guest.name), 0):
                    text = f"{crash_text(guest, info)}; see mdcadm --history {info.name}"
                    yield "GuestCrashed", info.name, text
            for guest in troubled_guests(info):
                if guest.state == "restarting" and not info.migration:
                    continue  # Its restart is under way.
                down.add(key := (info.name, guest.name, guest.state))
                if key not in self._reported_guests:
                    yield "GuestDown", info.name, f"{guest_text(guest, info)}; see mdcadm --why"
        self._crashes, self._reported_guests = crashes, down
