"""The alerts that a monitor has just delivered, so that no other monitor repeats them.

A change of the writer reorders the line of monitors (`turns.py`). The new head of the line still
holds the alerts of the last seconds, which the former head has already sent. So each monitor also
reports its latest deliveries by name. Another monitor drops an alert if it finds exactly that one
among them. An alert whose text differs between nodes is not found, and is sent twice.
"""

import hashlib
import json
from collections import deque
from collections.abc import Iterable
from typing import Final

from mdcluster.control.monitors import Channel, Delivery, NodeMonitors
from mdcluster.tools.monitor.alerts import Alert
from mdcluster.tools.monitor.turns import ChangeWindow

RECENT_MS: Final = 60_000
REPORTED_MAX: Final = 144
"""The limit for all channels together, so that a report fits into one string of a request."""
_SKEW_MS: Final = 3_000
"""How much earlier than this monitor's previous poll another one may have seen the same event."""


def key_of(alert: Alert) -> str:
    """Return a name for the alert that does not depend on this node's paths to the members."""
    parts = alert.event, alert.device, alert.member_uuid or alert.member, alert.extra
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:10]


class Deliveries:
    """One channel's recent alerts: those that this monitor has raised, and those that it sent."""

    def __init__(self) -> None:
        self._raised_ms: dict[str, int] = {}
        self._sent: deque[tuple[str, int]] = deque(maxlen=REPORTED_MAX)

    def on_raised(self, alert: Alert, seen: ChangeWindow) -> bool:
        """Return whether the alert repeats a recent one, as with a disk that fails twice.
        A delivery by another monitor may then be that of the earlier alert."""
        key, oldest_ms = key_of(alert), seen.end_ms - RECENT_MS
        while (first := next(iter(self._raised_ms), None)) and self._raised_ms[first] < oldest_ms:
            del self._raised_ms[first]
        is_repeat = self._raised_ms.pop(key, None) is not None
        self._raised_ms[key] = seen.end_ms
        return is_repeat

    def on_sent(self, alert: Alert, seen: ChangeWindow) -> None:
        self._sent.append((key_of(alert), seen.end_ms))

    def report(self, now_ms: int, limit: int) -> tuple[Delivery, ...]:
        aged = (Delivery(key, now_ms - seen_ms) for key, seen_ms in self._sent)
        return tuple(one for one in aged if one.age_ms < RECENT_MS)[-limit:]


class SentElsewhere:
    """The recent deliveries of the other nodes' monitors on one channel, on this host's clock."""

    def __init__(
        self, others: Iterable[NodeMonitors], channel: Channel, scope: str, now_ms: int
    ) -> None:
        reports = (report for node in others for report in node.reports)
        found = (
            (now_ms - report.age_ms - delivery.age_ms, delivery.key)
            for report in reports
            for covered in report.channels
            if covered.channel == channel and report.scope in ("", scope)
            for delivery in covered.deliveries
        )
        self._last_seen_ms = {key: seen_ms for seen_ms, key in sorted(found)}

    def includes(self, alert: Alert, seen: ChangeWindow) -> bool:
        if not self._last_seen_ms or (seen_ms := self._last_seen_ms.get(key_of(alert))) is None:
            return False
        return seen_ms >= (seen.start_ms or seen.end_ms) - _SKEW_MS
