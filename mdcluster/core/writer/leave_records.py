"""Leave records, which spare a node from fencing after it has stopped without a quorum.

A daemon that exits before its departure from an array is committed stores a leave record, first in
its journal and then on the members. The journal's record keeps the node's later daemons from
running the array until they join it anew (`departures.py`). So a record on a member proves that the
node has stopped writing, and the writer may commit the departure without the node's answer.
"""

from mdcluster.core.effects import ReadLeaveRecords
from mdcluster.core.env import Env
from mdcluster.core.events import LeaveRecordsRead
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import EndIncarnation, RemoveRunningNode
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.quorum.election import Election
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.evaluation import committed_state

READ_AGAIN_MS = 2000
"""Interval between searches of the disks for a `LeaveRecord`. Disks may appear after the hosts."""


class LeaveRecords:
    def __init__(
        self,
        env: Env,
        detector: FailureDetector,
        commits: Commits,
        election: Election,
    ) -> None:
        self._env = env
        self._election = election
        self._detector = detector
        self._commits = commits
        self._next_read_ms: dict[Incarnation, int] = {}
        self._departed: set[Incarnation] = set()

    def reconcile(self) -> None:
        env, detector = self._env, self._detector
        absent = sorted(filter(self._is_absent, detector.running_incarnations()))
        self._next_read_ms = {x: self._next_read_ms.get(x, 0) for x in absent}
        for incarnation in absent:
            if env.now_ms >= self._next_read_ms[incarnation]:
                self._next_read_ms[incarnation] = env.now_ms + READ_AGAIN_MS
                env.emit(ReadLeaveRecords(incarnation))
        for incarnation in sorted(self._departed - detector.running_incarnations()):
            self._departed.discard(incarnation)
            detector.cancel_fencing(incarnation)

    def _is_absent(self, incarnation: Incarnation) -> bool:
        present = self._detector.is_connected(incarnation) or incarnation == self._env.me
        return not (present or incarnation in self._detector.fenced)

    def on_read(self, ev: LeaveRecordsRead) -> None:
        commits = self._commits
        for record in ev.records if self._election.ready else ():
            pipeline = commits.pipelines.get(record.array)
            state = committed_state(pipeline) if pipeline else None
            if not (pipeline and isinstance(state, ArrayState) and record.applies_to(state)):
                continue
            self._departed.add(record.incarnation)
            commits.note_leave_record(pipeline, record)
            change = RemoveRunningNode if record.clean else EndIncarnation
            commits.propose_internal(change(record.array, record.incarnation, record.join_epoch))
