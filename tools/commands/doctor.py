"""`mdcadm --doctor`: collection and comparison of every daemon's self-check."""

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from mdcluster.control.arrays import Health
from mdcluster.control.checkup import (
    Checkup,
    Finding,
    Severity,
    Topic,
    errors,
    summarize_findings,
    warnings,
)
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError
from mdcluster.control.forecast import ForecastState, summary
from mdcluster.control.monitors import Channel, MonitorReport, MonitorsData, NodeMonitors
from mdcluster.control.status import ClusterStatus, NodeInfo, NodeRole
from mdcluster.control.verbs import CheckupArgs, MonitorsArgs, Verb
from mdcluster.core.model.reasons import Code
from mdcluster.tools import queries
from mdcluster.tools.cli.command import Command
from mdcluster.tools.output import Output, one_line
from mdcluster.tools.render.health import describe_wait

SKEW_MAX_MS = 5000


class NodeCheckup(NamedTuple):
    checkup: Checkup  # the result of the node's self-check
    clock_offset_ms: int = 0  # how far the node's clock is ahead of this host's


class Diagnosis(NamedTuple):
    verdict: str
    examined: tuple[str, ...]  # the nodes that returned a self-check
    findings: tuple[Finding, ...]
    advice: tuple[Finding, ...] = ()  # findings that do not affect the exit code
    forecast: str = ""  # '' without a writer, or while no array is in use

    @property
    def exit_code(self) -> int:
        return max((2 if x.severity == Severity.ERROR else 1 for x in self.findings), default=0)


def run(command: Command, client: Client, output: Output) -> int:
    if output.is_terminal:
        output.info("examining all nodes")
    found = diagnose(client)
    if command.has("json"):
        output.print_json(found)
    else:
        output.print(diagnosis_text(found))
    return found.exit_code


def diagnosis_text(found: Diagnosis) -> str:
    lines = [
        f"{x.severity}: {x.topic}: {', '.join(x.nodes) + ': ' if x.nodes else ''}{x.text}"
        for x in (*found.findings, *(one._replace(severity="advice") for one in found.advice))
    ]
    lines += [f"Forecast: {found.forecast}"] if found.forecast else []
    lines.append(f"Verdict: {found.verdict} (examined: {', '.join(found.examined) or 'no node'})")
    return "".join(f"{one_line(line)}\n" for line in lines)


def diagnose(client: Client) -> Diagnosis:
    results = collect_checkups(client.path, queries.status(client).nodes)
    for result in results.values():
        if isinstance(result, RefusedError) and result.code == Code.PERMISSION_DENIED:
            raise result
    found = diagnose_checkups(queries.status(client), results)
    return found._replace(advice=found.advice + _alert_advice(client))


def _alert_advice(client: Client) -> tuple[Finding, ...]:
    found = client.query(Verb.MONITORS, MonitorsArgs(collect=True), MonitorsData)
    return _monitor_advice(found.nodes)


def _monitor_advice(nodes: Iterable[NodeMonitors]) -> tuple[Finding, ...]:
    """This is only advice, as a cluster may be watched in other ways, such as by Prometheus."""
    where: defaultdict[str, set[str]] = defaultdict(set)
    for node, reports in sorted(nodes):
        for text in _alert_obstacles(reports):
            where[text].add(node)
    return tuple(
        Finding(Severity.WARNING, "alerts", text, tuple(sorted(names)))
        for text, names in where.items()
    )


def _alert_obstacles(reports: tuple[MonitorReport, ...]) -> Iterator[str]:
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


def collect_checkups(
    socket: str, nodes: Iterable[NodeInfo]
) -> dict[str, NodeCheckup | ControlError]:
    """Request a self-check, in parallel, from every node that answers heartbeats."""

    def examine(name: str) -> NodeCheckup | ControlError:
        try:
            with Client(socket, reconnect_timeout_s=0) as client:
                checkup = client.query(Verb.CHECKUP, CheckupArgs(name), Checkup)
        except ControlError as error:
            return error
        return NodeCheckup(checkup, checkup.time_ms - time.time_ns() // 1_000_000)

    names = [node.name for node in nodes if node.alive and not node.suspect]
    with ThreadPoolExecutor(max(len(names), 1)) as pool:
        return dict(zip(names, pool.map(examine, names), strict=True))


def diagnose_checkups(
    status: ClusterStatus, results: Mapping[str, NodeCheckup | ControlError]
) -> Diagnosis:
    examined = {name: one for name, one in results.items() if isinstance(one, NodeCheckup)}
    checkups = {name: one.checkup for name, one in examined.items()}
    found = [
        *_unexamined_node_findings(status, results),
        *_health_findings(status),
        *_merge_findings({name: one.findings for name, one in checkups.items()}),
    ]
    found += [
        *_different_settings(checkups),
        *_missing_path_findings(checkups),
        *_clock_skew(examined),
    ]
    found += _different_versions(status)
    findings = tuple(sorted(found, key=lambda one: one.severity != Severity.ERROR))
    advice = tuple(_merge_findings({name: one.advice for name, one in checkups.items()}))
    advice += tuple(_new_risk_advice(status))
    verdict = summarize_findings(findings) + (", apart from the advice" if advice else "")
    forecast = summary(status.forecast, status.health) if status.forecast else ""
    return Diagnosis(verdict, tuple(examined), findings, advice, forecast)


def _unexamined_node_findings(
    status: ClusterStatus, results: Mapping[str, object]
) -> Iterator[Finding]:
    for node in status.nodes:
        result = results.get(node.name, "it does not answer; start its daemon, or see --cluster")
        if isinstance(result, NodeCheckup):
            continue
        severity = Severity.WARNING if node.role is NodeRole.SPECTATOR else Severity.ERROR
        yield Finding(severity, Topic.HEALTH, f"not examined: {result}", (node.name,))


def _health_findings(status: ClusterStatus) -> list[Finding]:
    silent = {node.name for node in status.nodes if not node.alive or node.suspect}
    texts = (describe_wait(wait) for wait in status.problems if wait.subject not in silent)
    slow = (describe_wait(wait) for wait in status.waiting if wait.cause == "slow")
    rate = errors if status.health is Health.BLOCKED else warnings
    planned = map(describe_wait, status.forecast.maintenance if status.forecast else ())
    return [
        *rate(Topic.HEALTH, *texts),
        *warnings(Topic.HEALTH, *planned),
        *warnings(Topic.PATHS, *slow),
    ]


def _new_risk_advice(status: ClusterStatus) -> list[Finding]:
    """Health names a risk only once it has lasted, and the verdict must not deny it until then."""
    is_at_risk = status.forecast is not None and status.forecast.state == ForecastState.AT_RISK
    if not is_at_risk or any(wait.cause == "forecast" for wait in status.problems):
        return []
    text = "the forecast has just become worse than the set-up promises; see mdcadm --what-if"
    return [*warnings(Topic.HEALTH, text)]


def _merge_findings(by_node: Mapping[str, Iterable[Finding]]) -> Iterator[Finding]:
    where: defaultdict[Finding, list[str]] = defaultdict(list)
    for name, findings in by_node.items():
        for finding in findings:
            where[finding].append(name)
    return (finding._replace(nodes=tuple(names)) for finding, names in where.items())


def _different_settings(checkups: Mapping[str, Checkup]) -> Iterator[Finding]:
    by_key: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for name, checkup in checkups.items():
        for key, value in checkup.settings:
            by_key[key][name] = value or "unset"
    for key, values in by_key.items():
        if len(set(values.values())) > 1:
            text = f"{key} differs: {_group_by_value(values)}; use the same on all nodes"
            yield from warnings(Topic.SETTINGS, text)


def _missing_path_findings(checkups: Mapping[str, Checkup]) -> Iterator[Finding]:
    """Warn if a node has fewer multipath paths than its peers, which no local check can detect."""
    most: defaultdict[str, int] = defaultdict(int)
    for member in (member for checkup in checkups.values() for member in checkup.members):
        most[member.uuid] = max(most[member.uuid], member.paths)
    for name, checkup in checkups.items():
        for array in sorted({m.array for m in checkup.members if 0 < m.paths < most[m.uuid]}):
            text = f"{array}: other nodes have more paths to its members; compare multipath -ll"
            yield Finding(Severity.WARNING, Topic.PATHS, text, (name,))


def _clock_skew(examined: Mapping[str, NodeCheckup]) -> Iterator[Finding]:
    ranked = sorted((one.clock_offset_ms, name) for name, one in examined.items())
    if ranked and (skew_ms := ranked[-1][0] - ranked[0][0]) > SKEW_MAX_MS:
        yield from warnings(
            Topic.CLOCKS,
            f"the clock of {ranked[-1][1]} is {skew_ms // 1000} s ahead of {ranked[0][1]}'s, which "
            "confuses logs and schedules; run NTP on all nodes",
        )


def _different_versions(status: ClusterStatus) -> Iterator[Finding]:
    versions = {node.name: node.version for node in status.nodes if node.alive and node.version}
    if len(set(versions.values())) > 1:
        text = f"mdcluster differs: {_group_by_value(versions)}; finish the upgrade"
        yield from warnings(Topic.VERSIONS, text)


def _group_by_value(values: Mapping[str, str]) -> str:
    names = defaultdict(list)
    for name, value in values.items():
        names[value].append(name)
    return " and ".join(f"{value} on {', '.join(nodes)}" for value, nodes in names.items())
