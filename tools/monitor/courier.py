"""A running monitor's deliveries, and its exchange of reports with the other nodes' monitors."""

import hashlib
import json
from collections.abc import Callable, Iterable
from typing import Final
from uuid import uuid4

from mdcluster.control.client import Client
from mdcluster.control.errors import ControlError
from mdcluster.control.json_records import to_json
from mdcluster.control.monitors import MonitorReport, MonitorsData, NodeMonitors
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import MonitorsArgs, Verb
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.tools.monitor.alerts import NO_WRITER_ALERT_MS, Alert, MonitorOptions
from mdcluster.tools.monitor.backlog import Backlog
from mdcluster.tools.monitor.deliveries import REPORTED_MAX, SentElsewhere
from mdcluster.tools.monitor.delivery import AlertSender
from mdcluster.tools.monitor.turns import LAG_MAX_MS, Ahead, ChangeWindow, monitors_ahead

REPORT_INTERVAL_S: Final = 5
REPORT_VALID_MS: Final = 20_000
BATCH_MS: Final = 4_000
"""A channel begins no further delivery after this time, so that polls and reports go on."""
HANDOVER_WAIT_MS: Final = 3_000
"""After a change of the writer, the former one's monitor gets this long to report what it sent."""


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
        self._writer = ""
        self._writer_changed_ms: int | None = None
        self._backlogs = {x: Backlog(x, now_ms) for x in sender.enabled_channels()}

    @property
    def is_busy(self) -> bool:
        return any(x.held or x.next_due(boottime_ms()) for x in self._backlogs.values())

    def on_poll(
        self, status: ClusterStatus | None, alerts: list[Alert], reminders: list[Alert]
    ) -> None:
        """Queue the alerts, and deliver all that are due. `status` is None if the poll failed."""
        now_ms = boottime_ms()
        self._add(alerts, ChangeWindow(self._polled_ms, now_ms))
        self._add(reminders, ChangeWindow(None, now_ms))
        nodes: tuple[NodeMonitors, ...] = ()
        if status is None:
            for backlog in self._backlogs.values():
                backlog.disclaim(now_ms)
        else:
            self._polled_ms = now_ms
            self._had_writer_ms = now_ms if status.writer else self._had_writer_ms
            self._note_writer(status.writer, now_ms)
            nodes = self._exchange_reports(now_ms, collect=self._needs_reports(status, now_ms))
        self._take_turns(status, nodes, boottime_ms())
        counts = [self._deliver_due(backlog) for backlog in self._backlogs.values()]
        if any(counts) and status is not None:
            # The writer may change before the next poll, and its successor must know what was sent.
            self._exchange_reports(now_ms, collect=False)

    def _note_writer(self, writer: str, now_ms: int) -> None:
        if writer and self._writer not in ("", writer):
            self._writer_changed_ms = now_ms
        self._writer = writer or self._writer

    def _has_new_writer(self, now_ms: int, within_ms: int) -> bool:
        return self._writer_changed_ms is not None and now_ms - self._writer_changed_ms < within_ms

    def _needs_reports(self, status: ClusterStatus, now_ms: int) -> bool:
        """The writer is first in line, so it needs the others' reports only while it is new."""
        is_new = self._has_new_writer(now_ms, HANDOVER_WAIT_MS + LAG_MAX_MS)
        has_held = any(backlog.held for backlog in self._backlogs.values())
        return has_held and (status.writer != status.node or is_new)

    def _add(self, alerts: Iterable[Alert], seen: ChangeWindow) -> None:
        for alert in alerts:
            for channel in self._sender.enabled_channels(alert):
                self._backlogs[channel].add(alert, seen)

    def _exchange_reports(self, polled_ms: int, *, collect: bool) -> tuple[NodeMonitors, ...]:
        backlogs, now_ms = self._backlogs.values(), boottime_ms()
        limit = REPORTED_MAX // max(len(backlogs), 1)
        covered = (
            x.coverage(polled_ms, now_ms, self._sender.setup_problem(x.channel), limit)
            for x in backlogs
        )
        report = MonitorReport(self._id, self._scope, REPORT_VALID_MS, tuple(covered))
        args = MonitorsArgs(json.dumps(to_json(report)), collect)
        try:
            return self._client.query(Verb.MONITORS, args, MonitorsData).nodes
        except ControlError:  # The daemon is gone.
            return ()

    def _take_turns(
        self, status: ClusterStatus | None, nodes: tuple[NodeMonitors, ...], now_ms: int
    ) -> None:
        # An election changes the line, and a daemon that has just started sees nobody in it.
        is_settled = (
            status and status.writer
        ) or now_ms - self._had_writer_ms >= NO_WRITER_ALERT_MS
        is_settled = is_settled and not self._has_new_writer(now_ms, HANDOVER_WAIT_MS)
        for channel, backlog in self._backlogs.items():
            if self._everywhere:
                backlog.take_turns(Ahead(is_complete=True), now_ms)
            elif status is None:
                backlog.take_turns(Ahead(is_complete=False), now_ms)
            elif is_settled:
                others = (one for one in nodes if one.node != status.node)
                backlog.drop_sent(SentElsewhere(others, channel, self._scope, now_ms))
                ahead = monitors_ahead(status, nodes, channel, self._scope, now_ms)
                backlog.take_turns(ahead, now_ms)

    def _deliver_due(self, backlog: Backlog) -> int:
        """Return the number of alerts that were delivered."""
        began_ms, count = boottime_ms(), 0
        while boottime_ms() - began_ms < BATCH_MS and (item := backlog.next_due(began_ms)):
            if (failure := self._sender.deliver(backlog.channel, item.alert)) is None:
                backlog.on_delivered(item)
                count += 1
                continue
            delay_ms = backlog.on_failed(item, failure, boottime_ms())
            then = "giving up" if delay_ms is None else f"trying again in {delay_ms // 1000} s"
            self._warn(f"{item.alert.event} on {item.alert.device}: {failure.text}; {then}")
        return count
