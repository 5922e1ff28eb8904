"""`--pull-cables`: verified writes from all voters to a scratch mirror of the LUNs."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Final
from uuid import uuid4

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.client import Client
from mdcluster.control.storage_test import (
    PAUSE_MIN_MS,
    LoadStatus,
    StorageTestError,
    StorageTestOp,
    scratch_array_name,
)
from mdcluster.control.verbs import MemberArgs, Verb
from mdcluster.scheduling.threads import start_future
from mdcluster.tools import queries
from mdcluster.tools.output import duration
from mdcluster.tools.storage_test.nodes import Nodes
from mdcluster.tools.storage_test.report import (
    MemberChange,
    ReportTopic,
    StorageTestReport,
    Writes,
    change_text,
    pause_text,
)

POLL_S: Final = 0.5
PROGRESS_S: Final = 5
SETTLE_S: Final = 120
"""How long the array may take to start, and to become whole again after the last write."""


class CableTest:
    def __init__(
        self,
        nodes: Nodes,
        report: StorageTestReport,
        client: Client,
        progress: Callable[[str], None],
    ) -> None:
        self._nodes, self._report, self._client, self._progress = nodes, report, client, progress
        self._luns: dict[str, int] = {}  # by the member's UUID
        self._states = dict.fromkeys(range(len(report.luns)), MemberStateName.IN_SYNC)
        self._loads = dict.fromkeys(nodes.voters, LoadStatus())
        self._re_adds: dict[str, Future[None]] = {}

    def run(self, duration_s: int) -> None:
        self._progress(f"creating the array {scratch_array_name(self._nodes.run)}")
        self._create_array()
        self._nodes.ask_all(StorageTestOp.START_LOAD, duration_s=duration_s)
        self._progress(f"writing for {duration_s} s: pull storage cables now, one at a time")
        self._watch(duration_s)
        self._progress("verifying the writes on each LUN")
        problems = [*self._load_problems(), *self._lun_problems()]
        pauses_ms = [pause.length_ms for load in self._loads.values() for pause in load.pauses]
        longest = duration(max(pauses_ms)) if pauses_ms else f"under {duration(PAUSE_MIN_MS)}"
        success = f"no write was lost; the longest pause was {longest}"
        self._report.judge(ReportTopic.CABLES, "", problems, success)

    def _create_array(self) -> None:
        nodes = self._nodes
        nodes.each(lambda node: nodes.ask(node, StorageTestOp.END), nodes.spectators)
        for lun in self._states:
            nodes.ask_all(StorageTestOp.HAND_OVER, lun=lun)
        nodes.ask(nodes.origin, StorageTestOp.CREATE_ARRAY)
        end_s = time.monotonic() + SETTLE_S
        while True:
            detail = queries.detail(self._client, nodes.run)
            self._luns = {member.uuid: member.number for member in detail.members}
            if not (absent := sorted({*nodes.voters} - {*detail.serving})):
                return
            if time.monotonic() > end_s:
                raise StorageTestError(f"{absent[0]} has not started the array; see its log")
            time.sleep(POLL_S)

    def _watch(self, duration_s: int) -> None:
        began_s, shown_s = time.monotonic(), 0.0
        while time.monotonic() < began_s + duration_s + SETTLE_S:
            time.sleep(POLL_S)
            self._poll_loads()
            self._poll_members(elapsed_s := time.monotonic() - began_s)
            is_whole = {*self._states.values()} == {MemberStateName.IN_SYNC}
            if is_whole and all(load.done for load in self._loads.values()):
                return
            if elapsed_s >= shown_s + PROGRESS_S:
                shown_s = elapsed_s
                self._show(round(duration_s - elapsed_s))
                self._re_add_failed_members()

    def _poll_loads(self) -> None:
        for node, load in self._nodes.get_all(LoadStatus, StorageTestOp.POLL_LOAD).items():
            for pause in load.pauses[len(self._loads[node].pauses) :]:
                self._progress(pause_text(node, pause))
            self._loads[node] = load
            writes = Writes(load.writes, load.lost_writes, load.io_errors, load.pauses)
            self._report.writes[node] = writes

    def _poll_members(self, elapsed_s: float) -> None:
        states = {x.uuid: x.state for x in queries.detail(self._client, self._nodes.run).members}
        for uuid, lun in self._luns.items():
            if (state := states.get(uuid, MemberStateName.FAULTY)) is not self._states[lun]:
                self._states[lun] = state
                change = MemberChange(round(elapsed_s * 1000), self._report.luns[lun].device, state)
                self._report.member_changes.append(change)
                self._progress(change_text(change))

    def _show(self, left_s: int) -> None:
        parts = [f"{left_s} s left" if left_s > 0 else "time is up: reconnect all cables"]
        parts.append(f"{sum(load.writes for load in self._loads.values())} writes")
        for node, load in self._loads.items():
            if load.waiting_ms >= PAUSE_MIN_MS:
                parts.append(f"{node} has waited {duration(load.waiting_ms)}")
        self._progress("; ".join(parts))

    def _re_add_failed_members(self) -> None:
        """Restore the mirror for the next cable. The daemon refuses until the LUN is back."""

        def re_add(uuid: str) -> None:
            with Client(self._client.path, reconnect_timeout_s=0) as client:
                client.call(Verb.READD, MemberArgs(str(uuid4()), self._nodes.run, uuid))

        for uuid, lun in self._luns.items():
            is_trying = uuid in self._re_adds and not self._re_adds[uuid].done()
            if self._states[lun] is MemberStateName.FAULTY and not is_trying:
                self._re_adds[uuid] = start_future(re_add, uuid)

    def _load_problems(self) -> Iterator[str]:
        for node, load in self._loads.items():
            if load.lost_writes:
                yield f"the array has lost {load.lost_writes} acknowledged writes of {node}"
            if load.io_errors:
                yield f"{node} got {load.io_errors} I/O errors; see its kernel log"
            if not load.done:
                yield f"the writes of {node} hang; reconnect all cables, and see mdcadm --why"

    def _lun_problems(self) -> Iterator[str]:
        nodes, writes = self._nodes, self._report.writes
        for lun, state in self._states.items():
            device = self._report.luns[lun].device
            if state is not MemberStateName.IN_SYNC:
                yield f"{device} has not returned to the array; check its paths on every host"
                continue
            for slot, (node, load) in enumerate(self._loads.items()):
                reader, total = nodes.after(slot), load.kept_blocks
                if lost := nodes.ask(
                    reader, StorageTestOp.COUNT_LOST, lun=lun, slot=slot, total=total
                ):
                    writes[node] = writes[node]._replace(lost=writes[node].lost + lost)
                    yield f"{device} has lost {lost} acknowledged writes of {node}; do not use it"
