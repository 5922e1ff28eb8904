"""The course of `mdcadm --test-storage`: refuse, mark, check, clean up and report."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final
from uuid import uuid4

from mdcluster.control.client import Client
from mdcluster.control.status import NodeRole
from mdcluster.control.storage_test import (
    AREA_MIB,
    LUNS_MAX,
    HostInfo,
    StorageTestError,
    StorageTestOp,
    StorageTestStep,
    TargetLun,
)
from mdcluster.control.verbs import StorageTestArgs, Verb
from mdcluster.errors import MdclusterError
from mdcluster.scheduling.threads import start_future
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Command
from mdcluster.tools.output import Output
from mdcluster.tools.storage_test.cables import CableTest
from mdcluster.tools.storage_test.checks import LunChecks
from mdcluster.tools.storage_test.nodes import Nodes
from mdcluster.tools.storage_test.report import (
    LunReport,
    ReportTopic,
    StorageTestReport,
    StorageVerdict,
    report_text,
)

_EXIT_CODES: Final = {
    StorageVerdict.PASSED: 0,
    StorageVerdict.FAILED: 1,
    StorageVerdict.INTERRUPTED: 130,
}


def run(command: Command, client: Client, output: Output) -> int:
    if len(command.devices) > LUNS_MAX:
        raise values.UsageError(f"--test-storage takes at most {LUNS_MAX} devices at a time")
    duration_s = _duration_s(command)
    nodes, report = _nodes(client), StorageTestReport(dry_run=command.has("dry-run"))
    paths = [values.absolute_path(device) for device in command.devices]
    try:
        output.info("checking that the LUNs are blank and unused")
        targets = inspect(nodes, report, paths)
        if not report.dry_run:
            nodes.ask(nodes.origin, StorageTestOp.MARK)
            for number, target in enumerate(targets):
                LunChecks(nodes, report, number, target).run(output.info)
            if duration_s:
                _pull_cables(CableTest(nodes, report, client, output.info), report, duration_s)
    except KeyboardInterrupt:
        report.verdict = StorageVerdict.INTERRUPTED
    finally:
        _clean_up(nodes, report, output)
    if command.has("json"):
        output.print_json(report)
    else:
        output.print(report_text(report))
    return _EXIT_CODES[report.verdict]


def _duration_s(command: Command) -> int:
    if not command.has("pull-cables"):
        return 0
    if len(command.devices) < 2:
        raise values.UsageError("--pull-cables writes to a mirror: give at least two devices")
    text = command.options["pull-cables"].removesuffix("s")
    return values.parse_count(text, "seconds for --pull-cables", 1, digits_max=5)


def _send(socket: str, node: str, step: StorageTestStep) -> Any:
    with Client(socket, reconnect_timeout_s=0) as client:
        return client.call(Verb.STORAGE_TEST, StorageTestArgs(node, step.encode())).data["result"]


def _nodes(client: Client) -> Nodes:
    status = queries.status(client)
    voters = [node for node in status.nodes if node.role is not NodeRole.SPECTATOR]
    if absent := [node.name for node in voters if not node.alive or node.suspect]:
        raise StorageTestError(
            f"{', '.join(absent)} cannot be asked whether the LUNs are in use; "
            "start mdclusterd on every node"
        )
    if status.role is NodeRole.SPECTATOR:
        raise StorageTestError("a spectator never writes; run the test on a voter")
    if not status.writer:
        raise StorageTestError("the cluster has no writer; see mdcadm --why")
    spectators = tuple(node.name for node in status.nodes if node not in voters and node.alive)
    names = tuple(sorted(node.name for node in voters))
    return Nodes(str(uuid4()), partial(_send, client.path), status.node, names, spectators)


def inspect(nodes: Nodes, report: StorageTestReport, paths: Sequence[str]) -> list[TargetLun]:
    """Start the nodes' workers, and raise unless all LUNs are free. This writes to no LUN."""
    names, total = (*nodes.voters, *nodes.spectators), len(nodes.voters)
    others = [name for name in names if name != nodes.origin]

    def begin(node: str) -> HostInfo:
        return nodes.get(HostInfo, node, StorageTestOp.BEGIN, slot=names.index(node), total=total)

    report.hosts[nodes.origin] = begin(nodes.origin)
    start_future(nodes.ask, nodes.origin, StorageTestOp.HOLD)
    targets = [
        nodes.get(TargetLun, nodes.origin, StorageTestOp.INSPECT, target=TargetLun(path))
        for path in paths
    ]
    report.hosts |= nodes.each(begin, others)
    for target in targets:
        nodes.each(partial(nodes.ask, op=StorageTestOp.CHECK_UNUSED, target=target), others)
    for path, target in zip(paths, targets, strict=True):
        report.luns.append(LunReport(path, target.size_bytes, target.wwid))
    report.judge(
        ReportTopic.BLANK, "", (), f"no signatures, and zeroes in the first {AREA_MIB} MiB"
    )
    return targets


def _pull_cables(test: CableTest, report: StorageTestReport, duration_s: int) -> None:
    if report.verdict is StorageVerdict.FAILED:
        report.add(
            ReportTopic.CABLES, "", StorageVerdict.SKIPPED, "the other checks must pass first"
        )
        return
    try:
        test.run(duration_s)
    except MdclusterError as error:
        report.add(ReportTopic.CABLES, "", StorageVerdict.FAILED, str(error))


def _clean_up(nodes: Nodes, report: StorageTestReport, output: Output) -> None:
    has_written, problems = bool(report.luns) and not report.dry_run, []
    if has_written:
        output.info("cleaning up")
    try:
        nodes.ask(nodes.origin, StorageTestOp.FINISH)
    except StorageTestError as error:
        problems.append(f"{error}; the daemon on {nodes.origin} cleans up as soon as it can")
    if has_written:
        report.judge(ReportTopic.CLEAN_UP, "", problems, "the test has erased what it wrote")
