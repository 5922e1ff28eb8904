"""The `monitors` verb, which stores the local monitors' reports and collects those of all nodes.

Reports are only in memory, as monitors repeat them every few seconds. A privileged monitor never
gets the reports of read-only users, who could otherwise silence it.
"""

import json
from collections.abc import Callable
from typing import Final, NamedTuple

from mdcluster.control.errors import ProtocolError
from mdcluster.control.json_records import from_json
from mdcluster.control.monitors import MonitorReport, MonitorsData, NodeMonitors
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import MonitorsArgs
from mdcluster.core.model.ids import NodeId
from mdcluster.core.view import NodeView
from mdcluster.runtime.calls import MONITORS
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.status import views

REPORTS_MAX: Final = 16
_TIMEOUT_S: Final = 2.0


class _Stored(NamedTuple):
    report: MonitorReport
    time_ms: int


class MonitorReports:
    def __init__(self, calls: RemoteCalls, view: Callable[[], NodeView]) -> None:
        self._calls, self._view = calls, view
        self._privileged: list[_Stored] = []
        self._read_only: list[_Stored] = []
        calls.serve(MONITORS, self._local_reports)

    async def answer(self, args: MonitorsArgs, sink: ReplySink) -> None:
        is_privileged = sink.caller is not None
        if args.report:
            report = _decode(args.report)
            stored = self._privileged if is_privileged else self._read_only
            others = (one for one in stored if one.report.monitor != report.monitor)
            stored[:] = [*others, _Stored(report, boottime_ms())][-REPORTS_MAX:]
        nodes = views.connected_nodes(self._view()) if args.collect else ()
        only_privileged = is_privileged and bool(args.report)
        answers = await self._calls.call_each(nodes, MONITORS, only_privileged, _TIMEOUT_S)
        sink.done("", MonitorsData(tuple(answers)))

    async def _local_reports(self, _caller: NodeId, only_privileged: bool) -> NodeMonitors:
        stored = self._privileged + ([] if only_privileged else self._read_only)
        aged = (report._replace(age_ms=boottime_ms() - time_ms) for report, time_ms in stored)
        return NodeMonitors(self._view().name, tuple(x for x in aged if x.age_ms < x.valid_ms))


def _decode(text: str) -> MonitorReport:
    try:
        return from_json(MonitorReport, json.loads(text), "report", strict=False)
    except ValueError, RecursionError:
        raise ProtocolError("report: expected JSON") from None
