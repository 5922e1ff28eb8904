"""Leave records, which spare a node from fencing after it has stopped without a quorum.

A daemon that exits before its departure from an array is committed stores a leave record, first in
its journal and then on the members. The journal's record keeps the node's later daemons from
running the array until they join it anew (`departures.py`). So a record on a member proves that the
node has stopped writing, and the writer may commit the departure without the node's answer.

The departure may also commit just after the daemon has exited. The record then stands for the
node's answer to that commit.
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
        earlier = self._states_before_departures()
        absent = sorted(filter(self._is_absent, detector.running_incarnations().union(earlier)))
        self._next_read_ms = {x: self._next_read_ms.get(x, 0) for x in absent}
        for incarnation in absent:
            if env.now_ms >= self._next_read_ms[incarnation]:
                self._next_read_ms[incarnation] = env.now_ms + READ_AGAIN_MS
                env.emit(ReadLeaveRecords(incarnation, earlier.get(incarnation, ())))
        for incarnation in sorted(self._departed - detector.running_incarnations()):
            self._departed.discard(incarnation)
            detector.cancel_fencing(incarnation)

    def _states_before_departures(self) -> dict[Incarnation, tuple[ArrayState, ...]]:
        found: dict[Incarnation, tuple[ArrayState, ...]] = {}
        for pipeline in (x for x in self._commits.pipelines.values() if x.unapplied):
            for incarnation, state in self._commits.applied.unanswered_departures(pipeline).items():
                found[incarnation] = (*found.get(incarnation, ()), state)
        return found

    def _is_absent(self, incarnation: Incarnation) -> bool:
        present = self._detector.is_connected(incarnation) or incarnation == self._env.me
        return not (present or incarnation in self._detector.fenced)

    def on_read(self, ev: LeaveRecordsRead) -> None:
        commits = self._commits
        for record in ev.records if self._election.ready else ():
            if (pipeline := commits.pipelines.get(record.array)) is None:
                continue
            earlier = commits.applied.unanswered_departures(pipeline).get(record.incarnation)
            state = earlier or committed_state(pipeline)
            if not (isinstance(state, ArrayState) and record.applies_to(state)):
                continue
            self._departed.add(record.incarnation)
            commits.note_leave_record(pipeline, record)
            if earlier is None:
                leave = RemoveRunningNode if record.clean else EndIncarnation
                commits.propose_internal(leave(record.array, record.incarnation, record.join_epoch))
