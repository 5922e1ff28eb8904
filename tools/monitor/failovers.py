"""The alerts about failovers."""

from collections.abc import Container, Iterable, Iterator
from typing import Final

from mdcluster.control.failover import (
    FAULT_TEXTS,
    FailoverInfo,
    crash_text,
    guest_text,
    guests_named,
    is_outage,
    is_spread,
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
        self._hosts: dict[tuple[str, str], str] = {}  # where each guest last ran
        self._displaced: set[tuple[str, str]] = set()  # the guests whose host was seen to fail
        self._waiting_since_ms: dict[tuple[str, str], int] = {}

    def on_poll(
        self, infos: Iterable[FailoverInfo], now_ms: int, lost: Container[str] = (), *, first: bool
    ) -> Iterator[tuple[str, str, str]]:
        """Yield the event name, the array and the text of each alert that this poll newly raises.

        `first` says that this is the first poll, which reports no moves because they may be long
        past. `lost` has the nodes that are silent or fenced.
        """
        faults, infos = {}, tuple(infos)
        for info in infos:
            restarts = self._restarts(info, lost)
            if info.state == "running" and info.epoch != self._running_epochs.get(info.name):
                self._running_epochs[info.name] = info.epoch
                if info.cause in FAULT_TEXTS and not first:
                    yield "FailoverMoved", info.name, summary(info)
                    restarts = restarts if is_spread(info) else []
            yield from (("FailoverMoved", info.name, text) for text in restarts)
            if info.mode == "failed":
                faults["FailoverFailed", info.name] = summary(info)
            elif info.problem:
                faults["FailoverStuck", info.name] = f"{state_text(info)}: {info.problem}"
            elif is_outage(info):
                faults["FailoverStuck", info.name] = summary(info)
            elif text := unwatched_text(info):
                faults["FailoverStuck", info.name] = f"{state_text(info)}: {text}"
        yield from self._guest_alerts(infos, now_ms, is_only_poll=first and not self._polls_again)
        self._since_ms = {key: self._since_ms.get(key, now_ms) for key in faults}
        self._reported &= faults.keys()
        for event, name in sorted(faults.keys() - self._reported):
            lasts = now_ms - self._since_ms[event, name] >= _STUCK_ALERT_MS
            if (first and not self._polls_again) or lasts or event == "FailoverFailed":
                self._reported.add((event, name))
                yield event, name, f"{faults[event, name]}; see mdcadm --why"

    def _restarts(self, info: FailoverInfo, lost: Container[str]) -> list[str]:
        """Say which guests run again since the last poll, after their host has failed."""
        moved: dict[tuple[str, str], list[str]] = {}
        for guest in info.guests:
            key = info.name, guest.name
            if guest.state == "waiting" or guest.node in lost:
                self._displaced.add(key)
            elif guest.node and guest.state == info.state == "running":
                former = self._hosts.get(key, guest.node)
                if former != guest.node and (key in self._displaced or former in lost):
                    moved.setdefault((former, guest.node), []).append(guest.name)
                self._hosts[key] = guest.node
                self._displaced.discard(key)
        return [
            f"{guests_named(names)} restarted on {node} after a fault on {former}"
            for (former, node), names in moved.items()
        ]

    def _guest_alerts(
        self, infos: Iterable[FailoverInfo], now_ms: int, *, is_only_poll: bool
    ) -> Iterator[tuple[str, str, str]]:
        crashes, down, waiting = {}, set(), {}
        for info in infos:
            for guest in info.guests:
                crashes[info.name, guest.name] = guest.crashes
                if guest.crashes > self._crashes.get((info.name, guest.name), 0):
                    text = f"{crash_text(guest, info)}; see mdcadm --history {info.name}"
                    yield "GuestCrashed", info.name, text
            for guest in troubled_guests(info):
                if guest.state == "restarting" and not guest.is_moving:
                    continue  # Its restart is under way.
                if guest.state == "waiting":  # Every takeover passes through this state.
                    since_ms = self._waiting_since_ms.get((info.name, guest.name), now_ms)
                    waiting[info.name, guest.name] = since_ms
                    if now_ms - since_ms < _STUCK_ALERT_MS and not is_only_poll:
                        continue
                down.add(key := (info.name, guest.name, guest.state))
                if key not in self._reported_guests:
                    yield "GuestDown", info.name, f"{guest_text(guest, info)}; see mdcadm --why"
        self._crashes, self._reported_guests, self._waiting_since_ms = crashes, down, waiting
