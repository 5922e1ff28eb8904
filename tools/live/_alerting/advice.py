"""The doctor's advice on nodes that cannot deliver alerts.

It is no finding, because a cluster may be watched in other ways, such as by Prometheus.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from mdcluster.control._monitors import Channel, MonitorReport, NodeMonitors
from mdcluster.control.checkup import Finding, Severity


def alert_advice(nodes: Iterable[NodeMonitors]) -> tuple[Finding, ...]:
    where: defaultdict[str, set[str]] = defaultdict(set)
    for node, reports in sorted(nodes):
        for text in _obstacles(reports):
            where[text].add(node)
    return tuple(
        Finding(Severity.WARNING, "alerts", text, tuple(sorted(names)))
        for text, names in where.items()
    )


def _obstacles(reports: tuple[MonitorReport, ...]) -> Iterator[str]:
    channels = [covered for report in reports for covered in report.channels]
    if not reports:
        yield "no monitor reports to the daemon; enable and restart mdcluster-monitor.service"
    elif all(covered.channel == Channel.SYSLOG for covered in channels):
        yield "the monitor only logs; set MAILADDR or PROGRAM in mdadm.conf, and restart it"
    elif all(report.scope for report in reports):
        yield "the monitor watches only the arrays that it was given; run it with --scan"
    for covered in channels:
        if covered.problem:
            yield f"the monitor cannot deliver: {covered.problem}; fix that, and restart it"
