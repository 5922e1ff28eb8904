"""Leave records, which spare a node from fencing after it has stopped without a quorum.

A daemon that exits before its departure from an array is committed stores a leave record, first in
its journal and then on the members. The journal's record keeps the node's later daemons from
running the array until they join it anew (`departures.py`). So a record on a member proves that the
node has stopped writing, and the writer may commit the departure without the node's answer.
"""

from typing import TYPE_CHECKING

from mdcluster.core.effects import ReadLeaveRecords
from mdcluster.core.events import LeaveRecordsRead
from mdcluster.core.leader.commit.evaluation import committed_state
from mdcluster.core.model.array import ArrayState, LeaveRecord
from mdcluster.core.model.changes import EndIncarnation, RemoveRunningNode
from mdcluster.core.model.ids import Incarnation

if TYPE_CHECKING:
    from mdcluster.core.node import Node

READ_AGAIN_MS = 2000
"""Interval between reads of the leave records, since disks may appear later than hosts."""


class LeaveRecords:
    def __init__(self, node: "Node") -> None:
        self._node = node
        self._next_read_ms: dict[Incarnation, int] = {}
        self._departed: set[Incarnation] = set()

    def end_term(self) -> None:
        self._next_read_ms, self._departed = {}, set()

    def reconcile(self) -> None:
        env, membership = self._node.env, self._node.membership
        if self._node.stable_state.cluster.level < LeaveRecord.SINCE:
            return
        absent = sorted(filter(self._is_absent, membership.running_incarnations()))
        self._next_read_ms = {
            incarnation: self._next_read_ms.get(incarnation, 0) for incarnation in absent
        }
        for incarnation in absent:
            if env.now_ms >= self._next_read_ms[incarnation]:
                self._next_read_ms[incarnation] = env.now_ms + READ_AGAIN_MS
                env.emit(ReadLeaveRecords(incarnation))
        for incarnation in sorted(self._departed - membership.running_incarnations()):
            self._departed.discard(incarnation)
            membership.cancel_fencing(incarnation)

    def _is_absent(self, incarnation: Incarnation) -> bool:
        membership = self._node.membership
        connected = (
            incarnation.node in membership.up
            and membership.incarnations[incarnation.node] == incarnation
        )
        return not (connected or incarnation == self._node.me or incarnation in membership.fenced)

    def on_read(self, ev: LeaveRecordsRead) -> None:
        commits = self._node.commits
        for record in ev.records if self._node.election.ready else ():
            pipeline = commits.pipelines.get(record.array)
            state = committed_state(pipeline) if pipeline is not None else None
            if (
                pipeline is None
                or not isinstance(state, ArrayState)
                or not record.applies_to(state)
            ):
                continue
            self._departed.add(record.incarnation)
            commits.note_leave_record(pipeline, record)
            change = RemoveRunningNode if record.clean else EndIncarnation
            commits.propose_internal(change(record.array, record.incarnation, record.join_epoch))
