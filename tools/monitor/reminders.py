"""Daily reminders of lasting faults. They are ordinary alerts, so every PROGRAM knows them."""

from collections.abc import Iterator
from typing import Final

from mdcluster.control.status import NodeRole
from mdcluster.tools.monitor.alerts import (
    MAILED_EVENTS,
    Alert,
    AlertDetector,
    ClusterPoll,
    MonitorOptions,
)
from mdcluster.tools.render.advice import reasons_without_writer
from mdcluster.tools.render.health import describe_wait

INTERVAL_MS: Final = 86_400_000


class Reminders:
    def __init__(self, options: MonitorOptions) -> None:
        self._options = options._replace(test=False)
        self._cluster = "mdcluster"
        self._due_ms: dict[Alert, int] = {}

    def on_poll(self, poll: ClusterPoll, now_ms: int) -> list[Alert]:
        self._cluster = poll.status.name
        faults = list(self._faults(poll))
        lasting = self._due_ms.keys() & map(_without_text, faults)
        self._due_ms = {fault: self._due_ms[fault] for fault in lasting}
        return self._take_due(faults, now_ms)

    def on_poll_failed(self, why: str, now_ms: int) -> list[Alert]:
        return self._take_due([Alert("DaemonLost", self._cluster, extra=why, local=True)], now_ms)

    def _take_due(self, faults: list[Alert], now_ms: int) -> list[Alert]:
        next_ms = now_ms + INTERVAL_MS
        due = [x for x in faults if self._due_ms.setdefault(_without_text(x), next_ms) <= now_ms]
        self._due_ms |= dict.fromkeys(map(_without_text, due), next_ms)
        return due

    def _faults(self, poll: ClusterPoll) -> Iterator[Alert]:
        at_start = AlertDetector(self._options).on_poll(poll, 0)
        yield from (alert for alert in at_start if alert.event in MAILED_EVENTS)
        if not self._options.scan:
            return
        status = poll.status
        if not status.writer:
            yield Alert("NoWriter", status.name, extra=reasons_without_writer(status))
        if status.forecast and (waits := status.forecast.maintenance):
            yield Alert("Waiting", status.name, extra="; ".join(map(describe_wait, waits)))
        for node in status.nodes:
            if not node.alive and node.role is not NodeRole.SPECTATOR:
                yield Alert("NodeLost", status.name, node.name)


def _without_text(alert: Alert) -> Alert:
    return alert._replace(extra="")
