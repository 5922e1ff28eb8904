"""The checks of one marked LUN, from all voters."""

from collections.abc import Callable, Iterator
from typing import Final

from mdcluster.control.json_records import from_json
from mdcluster.control.storage_test import (
    Latency,
    LunInfo,
    PathResults,
    PathState,
    Provisioning,
    StorageTestError,
    StorageTestOp,
    TargetLun,
)
from mdcluster.control.write_waits import SHORTER_WAIT_TEXT, UNABORTED_TEXT
from mdcluster.tools.storage_test.nodes import Nodes
from mdcluster.tools.storage_test.report import (
    LunView,
    ReportTopic,
    StorageTestReport,
    StorageVerdict,
)

COHERENCE_ROUNDS: Final = 5
"""Each round reads the blocks that the next one overwrites, so that a read cache shows."""
_PROVISIONING_TEXTS: Final = {  # The worst comes first.
    Provisioning.WRONG_MAP: "it reports data as blank space; set [resync] skip_blank = false",
    Provisioning.THICK: "not thin, or without a guarantee of zeroes, so syncs fill it",
    Provisioning.THIN: "syncs keep it thin, but read its blank space",
    Provisioning.THIN_WITH_MAP: "syncs keep it thin, and can skip its blank space",
}


class LunChecks:
    def __init__(
        self, nodes: Nodes, report: StorageTestReport, number: int, target: TargetLun
    ) -> None:
        self._nodes, self._report, self._number, self._target = nodes, report, number, target
        self._device, self._views = report.luns[number].device, report.luns[number].nodes
        self._waits_for_writes = False

    def run(self, progress: Callable[[str], None]) -> None:
        """Add the results to the report. An error ends the checks of this LUN."""
        for topic, text, check in (
            (ReportTopic.VISIBLE, "looking for it on all nodes", self._find),
            (ReportTopic.PATHS, "trying every path", self._check_paths),
            (ReportTopic.COHERENCE, "reading each other's writes", self._check_coherence),
            (ReportTopic.FLUSH, "trying flush and FUA", self._check_flush),
            (ReportTopic.THIN, "judging its provisioning", self._check_provisioning),
            (ReportTopic.LATENCY, "measuring the latency", self._measure),
            (ReportTopic.RESERVATIONS, "trying reservations", self._check_reservations),
        ):
            progress(f"{self._device} ({self._number + 1} of {len(self._report.luns)}): {text}")
            try:
                check()
            except StorageTestError as error:
                self._report.add(topic, self._device, StorageVerdict.FAILED, str(error))
                return

    def _find(self) -> None:
        nodes = self._nodes
        found = nodes.each(
            lambda node: nodes.ask(node, StorageTestOp.FIND, lun=self._number, target=self._target),
            (*nodes.voters, *nodes.spectators),
        )
        for node in filter(found.get, nodes.voters):
            self._views[node] = LunView(from_json(LunInfo, found[node], node, strict=False))
        if blind := [node for node in nodes.voters if node not in self._views]:
            raise StorageTestError(
                f"no disk on {', '.join(blind)} shows what {nodes.origin} has written; map the LUN "
                "to every host, list it in [driver] members, and switch off any cache in a host"
            )
        self._report.judge(ReportTopic.VISIBLE, self._device, (), "every node has found it")

    def _check_paths(self) -> None:
        problems, counts = [], []
        results = self._nodes.get_all(PathResults, StorageTestOp.CHECK_PATHS, lun=self._number)
        for node, (paths,) in results.items():
            self._views[node].paths = paths
            counts.append(f"{node} {sum(path.state is PathState.WRITTEN for path in paths)}")
            for path in paths:
                text = f"{node}: {path.name}: {path.detail}"
                if path.state is PathState.UNTESTED:
                    self._report.add(ReportTopic.PATHS, self._device, StorageVerdict.SKIPPED, text)
                elif path.state is not PathState.WRITTEN:
                    problems.append(f"{text}; check its cable and the LUN's mapping")
        self._report.judge(
            ReportTopic.PATHS, self._device, problems, f"working: {', '.join(counts)}"
        )

    def _check_coherence(self) -> None:
        nodes = self._nodes
        if len(nodes.voters) < 2:
            self._report.add(
                ReportTopic.COHERENCE, self._device, StorageVerdict.SKIPPED, "it needs two nodes"
            )
            return
        for version in range(COHERENCE_ROUNDS):
            nodes.ask_all(StorageTestOp.WRITE, lun=self._number, version=version)
            stale = nodes.ask_all(StorageTestOp.STALE_SLOTS, lun=self._number, version=version)
            if problems := [
                f"{node} does not see the writes of {', '.join(nodes.voters[x] for x in slots)}"
                for node, slots in stale.items()
                if slots
            ]:
                advice = "an array would be corrupted; switch off any cache that hosts do not share"
                raise StorageTestError("; ".join((*problems, advice)))
        self._report.judge(
            ReportTopic.COHERENCE, self._device, (), "each node sees all writes at once"
        )

    def _check_flush(self) -> None:
        self._nodes.ask_all(StorageTestOp.FLUSH, lun=self._number)
        modes = {node: view.disk.write_cache for node, view in self._views.items()}
        silent = [node for node, mode in modes.items() if mode == "write through"]
        problems = [
            f"{node} never flushes the write cache that other nodes see; rescan the disk there"
            for node in silent
            if "write back" in modes.values()
        ]
        text = "it reports no cache, so Linux sends none" if silent else "flush and FUA succeed"
        self._report.judge(ReportTopic.FLUSH, self._device, problems, text)

    def _check_provisioning(self) -> None:
        seen = {view.disk.provisioning for view in self._views.values()}
        if worst := next((kind for kind in _PROVISIONING_TEXTS if kind in seen), None):
            verdict = (
                StorageVerdict.FAILED if worst is Provisioning.WRONG_MAP else StorageVerdict.PASSED
            )
            self._report.add(ReportTopic.THIN, self._device, verdict, _PROVISIONING_TEXTS[worst])

    def _measure(self) -> None:
        for node, view in self._views.items():
            view.latency = self._nodes.get(Latency, node, StorageTestOp.MEASURE, lun=self._number)

    def _check_reservations(self) -> None:
        nodes, report, topic = self._nodes, self._report, ReportTopic.RESERVATIONS
        if lacking := [node for node, view in self._views.items() if not view.disk.reservable]:
            needed = any(host.fences_by_reservations for host in report.hosts.values())
            text = f"not supported on {', '.join(lacking)}; use a fence agent or a watchdog"
            report.add(
                topic,
                self._device,
                StorageVerdict.FAILED if needed else StorageVerdict.SKIPPED,
                text,
            )
        elif len(nodes.voters) < 2:
            report.add(topic, self._device, StorageVerdict.SKIPPED, "it needs two nodes")
        else:
            found = dict.fromkeys(x for slot in range(len(nodes.voters)) for x in self._round(slot))
            problems = [f"{text}; do not fence by reservations on this storage" for text in found]
            text = "a preempted node cannot write on any path"
            if self._waits_for_writes:
                text += f"; {UNABORTED_TEXT}; {SHORTER_WAIT_TEXT}"
            report.judge(topic, self._device, problems, text)

    def _round(self, slot: int) -> list[str]:
        try:
            return [*self._preempt(slot)]
        finally:
            for node in self._nodes.voters:
                self._nodes.ask(node, StorageTestOp.CLEAR, lun=self._number)

    def _preempt(self, slot: int) -> Iterator[str]:
        """Preempt one node, and yield the problems. All nodes write before and afterwards."""
        nodes, lun = self._nodes, self._number
        victim, survivor = nodes.voters[slot], nodes.after(slot)
        version = COHERENCE_ROUNDS + 2 * slot
        nodes.ask_all(StorageTestOp.REGISTER, lun=lun)
        nodes.ask(survivor, StorageTestOp.RESERVE, lun=lun)
        yield from self._write_problems(version, victim=None)
        if nodes.ask(survivor, StorageTestOp.PREEMPT, lun=lun, slot=slot):
            self._waits_for_writes = True
        yield from self._write_problems(version + 1, victim)
        if slot not in nodes.ask(survivor, StorageTestOp.STALE_SLOTS, lun=lun, version=version + 1):
            yield f"a write of {victim} reached the disk after its preemption"

    def _write_problems(self, version: int, victim: str | None) -> Iterator[str]:
        found = self._nodes.get_all(
            PathResults, StorageTestOp.WRITE_ON_PATHS, lun=self._number, version=version
        )
        for node, (paths,) in found.items():
            for name, state, detail in paths:
                if node != victim and state is not PathState.WRITTEN:
                    yield f"{node} has a key, but cannot write on {name}: {detail}"
                elif node == victim and state is PathState.WRITTEN:
                    yield f"{node} can write on {name} after its preemption"
                elif node == victim and state is PathState.FAILED:
                    yield f"{node} gets no reservation conflict on {name}, but: {detail}"
