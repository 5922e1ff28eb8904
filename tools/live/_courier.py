"""A running monitor's deliveries, and its exchange of reports with the other nodes' monitors."""

import hashlib
import json
from collections.abc import Callable, Iterable
from typing import Final
from uuid import uuid4

from mdcluster.control._monitors import MonitorReport, MonitorsData, NodeMonitors
from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.json_records import to_json
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import MonitorsArgs, Verb
from mdcluster.tools.live._alerting.backlog import Backlog
from mdcluster.tools.live._alerting.turns import Ahead, Sighting, monitors_ahead
from mdcluster.tools.live.alerts import NO_WRITER_ALERT_MS, Alert, MonitorOptions
from mdcluster.tools.live.delivery import AlertSender
from mdcluster.write_gate import boottime_ms

REPORT_INTERVAL_S: Final = 5
REPORT_VALID_MS: Final = 20_000
BATCH_MS: Final = 4_000
"""A channel begins no further delivery after this time, so that polls and reports go on."""


class Courier:
    def __init__(
        self,
        sender: AlertSender,
        client: Client,
        options: MonitorOptions,
        warn: Callable[[str], None],
        *,
        everywhere: bool,
    ) -> None:
        self._sender, self._client, self._warn = sender, client, warn
        self._everywhere = everywhere
        self._id = uuid4().hex
        names = json.dumps(sorted(options.names)).encode()
        self._scope = "" if options.scan else hashlib.sha256(names).hexdigest()
        self._polled_ms: int | None = None
        self._had_writer_ms = now_ms = boottime_ms()
        self._backlogs = {x: Backlog(x, now_ms) for x in sender.enabled_channels()}

    @property
    def is_busy(self) -> bool:
        return any(x.held or x.next_due(boottime_ms()) for x in self._backlogs.values())

    def on_poll(
        self, status: ClusterStatus | None, alerts: list[Alert], reminders: list[Alert]
    ) -> None:
        """Queue the alerts, and deliver all that are due. `status` is None if the poll failed."""
        now_ms = boottime_ms()
        self._add(alerts, Sighting(self._polled_ms, now_ms))
        self._add(reminders, Sighting(None, now_ms))
        nodes: tuple[NodeMonitors, ...] = ()
        if status is None:
            for backlog in self._backlogs.values():
                backlog.disclaim(now_ms)
        else:
            self._polled_ms = now_ms
            self._had_writer_ms = now_ms if status.writer else self._had_writer_ms
            nodes = self._exchange_reports(status, now_ms)
        self._take_turns(status, nodes, boottime_ms())
        for backlog in self._backlogs.values():
            self._deliver_due(backlog)

    def _add(self, alerts: Iterable[Alert], seen: Sighting) -> None:
        for alert in alerts:
            for channel in self._sender.enabled_channels(alert):
                self._backlogs[channel].add(alert, seen)

    def _exchange_reports(self, status: ClusterStatus, now_ms: int) -> tuple[NodeMonitors, ...]:
        backlogs = self._backlogs.values()
        covered = (x.coverage(now_ms, self._sender.setup_problem(x.channel)) for x in backlogs)
        report = MonitorReport(self._id, self._scope, REPORT_VALID_MS, tuple(covered))
        collect = status.writer != status.node and any(x.held for x in backlogs)
        args = MonitorsArgs(json.dumps(to_json(report)), collect)
        try:
            return self._client.query(Verb.MONITORS, args, MonitorsData).nodes
        except ControlError:  # The daemon is gone or too old.
            return ()

    def _take_turns(
        self, status: ClusterStatus | None, nodes: tuple[NodeMonitors, ...], now_ms: int
    ) -> None:
        # An election changes the line, and a daemon that has just started sees nobody in it.
        is_settled = (
            status and status.writer
        ) or now_ms - self._had_writer_ms >= NO_WRITER_ALERT_MS
        for channel, backlog in self._backlogs.items():
            if self._everywhere:
                backlog.take_turns(Ahead(is_complete=True), now_ms)
            elif status is None:
                backlog.take_turns(Ahead(is_complete=False), now_ms)
            elif is_settled:
                ahead = monitors_ahead(status, nodes, channel, self._scope, now_ms)
                backlog.take_turns(ahead, now_ms)

    def _deliver_due(self, backlog: Backlog) -> None:
        began_ms = boottime_ms()
        while boottime_ms() - began_ms < BATCH_MS and (item := backlog.next_due(began_ms)):
            if (failure := self._sender.deliver(backlog.channel, item.alert)) is None:
                backlog.on_delivered(item)
                continue
            delay_ms = backlog.on_failed(item, failure, boottime_ms())
            then = "giving up" if delay_ms is None else f"trying again in {delay_ms // 1000} s"
            self._warn(f"{item.alert.event} on {item.alert.device}: {failure.text}; {then}")
