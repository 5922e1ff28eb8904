"""The report of a storage test, as data and as text."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from mdcluster.control.storage_test import HostInfo, Latency, LunInfo, PathResult, Pause
from mdcluster.tools.output import duration, one_line


class StorageVerdict(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    INTERRUPTED = "interrupted"


class ReportTopic(StrEnum):
    BLANK = "blank"
    VISIBLE = "visible"
    PATHS = "paths"
    COHERENCE = "coherence"
    FLUSH = "flush"
    THIN = "thin"
    LATENCY = "latency"
    RESERVATIONS = "reservations"
    CABLES = "cables"
    CLEAN_UP = "clean-up"


class Check(NamedTuple):
    check: ReportTopic
    device: str  # empty if the check concerns all LUNs
    verdict: StorageVerdict
    text: str


@dataclass
class LunView:
    """A LUN as one node sees it."""

    disk: LunInfo
    paths: tuple[PathResult, ...] = ()
    latency: Latency | None = None


@dataclass
class LunReport:
    device: str
    size_bytes: int
    wwid: str
    nodes: dict[str, LunView] = field(default_factory=dict)


class Writes(NamedTuple):
    acknowledged: int
    lost: int
    io_errors: int
    pauses: tuple[Pause, ...]


class MemberChange(NamedTuple):
    at_ms: int
    device: str
    state: str


@dataclass
class StorageTestReport:
    verdict: StorageVerdict = StorageVerdict.PASSED
    dry_run: bool = False
    hosts: dict[str, HostInfo] = field(default_factory=dict)
    luns: list[LunReport] = field(default_factory=list)
    writes: dict[str, Writes] = field(default_factory=dict)
    member_changes: list[MemberChange] = field(default_factory=list)
    checks: list[Check] = field(default_factory=list)

    def add(self, topic: ReportTopic, device: str, verdict: StorageVerdict, text: str) -> None:
        self.checks.append(Check(topic, device, verdict, text))
        if verdict is StorageVerdict.FAILED and self.verdict is StorageVerdict.PASSED:
            self.verdict = verdict

    def judge(self, topic: ReportTopic, device: str, problems: Sequence[str], success: str) -> None:
        for text in problems or [success]:
            self.add(
                topic, device, StorageVerdict.FAILED if problems else StorageVerdict.PASSED, text
            )


def pause_text(node: str, pause: Pause) -> str:
    return f"at {pause.start_ms // 1000} s, {node}'s writes paused for {duration(pause.length_ms)}"


def change_text(change: MemberChange) -> str:
    return f"at {change.at_ms // 1000} s, {change.device} was {change.state.replace('_', ' ')}"


def report_text(report: StorageTestReport) -> str:
    hosts = [f"{x}: Linux {it.kernel}, mdcluster {it.version}" for x, it in report.hosts.items()]
    sections = [["Hosts", *hosts]]
    sections += ([*_lun_lines(lun), *_check_lines(report, lun.device)] for lun in report.luns)
    sections.append(["All LUNs", *_write_lines(report), *_check_lines(report, "")])
    skipped = sorted({one.check for one in report.checks if one.verdict is StorageVerdict.SKIPPED})
    note = f" (skipped: {', '.join(skipped)})" if skipped else ""
    dry = report.dry_run and report.verdict is StorageVerdict.PASSED
    sections.append(["Nothing was written." if dry else f"Verdict: {report.verdict}{note}"])
    return "\n\n".join("\n  ".join(map(one_line, lines)) for lines in sections) + "\n"


def _lun_lines(lun: LunReport) -> Iterator[str]:
    yield f"{lun.device}: {lun.size_bytes >> 20} MiB{lun.wwid and ', '}{lun.wwid}"
    for node, view in lun.nodes.items():
        disk = view.disk
        model, firmware = f"{disk.vendor} {disk.model}".strip(), disk.firmware
        words = disk.path, model, firmware and f"firmware {firmware}", disk.write_cache
        yield f"{node}: {', '.join(filter(None, words))}{', FUA' if disk.fua else ''}"
    for node, view in lun.nodes.items():
        if view.latency:
            read, write, longest = (f"{time_us / 1000:.2f} ms" for time_us in view.latency)
            yield f"{node}: median read {read}, median write {write}, longest {longest}"


def _write_lines(report: StorageTestReport) -> Iterator[str]:
    events = [(one.at_ms, change_text(one)) for one in report.member_changes]
    for node, writes in report.writes.items():
        events += ((pause.start_ms, pause_text(node, pause)) for pause in writes.pauses)
        yield f"{node}: {writes.acknowledged} writes, {writes.lost} lost, {writes.io_errors} errors"
    yield from (text for _, text in sorted(events))


def _check_lines(report: StorageTestReport, device: str) -> Iterator[str]:
    for one in report.checks:
        if one.device == device:
            verdict = one.verdict.upper() if one.verdict is StorageVerdict.FAILED else one.verdict
            yield f"{verdict:8}{one.check}: {one.text}"
