"""Leave records, which spare a node from fencing after it has stopped without a quorum.

A daemon that exits before its departure from an array is committed stores a leave record, first in
its journal and then on the members. The journal's record keeps the node's later daemons from
running the array until they join it anew (`departures.py`). So a record on a member proves that the
node has stopped writing, and the writer may commit the departure without the node's answer.
"""

from typing import TYPE_CHECKING

from mdcluster.core.effects import ReadLeaveRecords
from mdcluster.core.events import LeaveRecordsRead
from mdcluster.core.leader.evaluation import state_of
from mdcluster.core.model import ArrayState, EndLife, LeaveRecord, LeaveRunner, Life

if TYPE_CHECKING:
    from mdcluster.core.node import Node

READ_AGAIN_MS = 2000
"""Interval between reads of the leave records, since disks may appear later than hosts."""


class LeaveRecords:
    def __init__(self, node: "Node") -> None:
        self._node = node
        self._next_read_ms: dict[Life, int] = {}
        self._departed: set[Life] = set()

    def end_term(self) -> None:
        self._next_read_ms, self._departed = {}, set()

    def tend(self) -> None:
        env, membership = self._node.env, self._node.membership
        if self._node.ledger.cluster.level < LeaveRecord.SINCE:
            return
        absent = sorted(filter(self._is_absent, membership.listed()))
        self._next_read_ms = {life: self._next_read_ms.get(life, 0) for life in absent}
        for life in absent:
            if env.now_ms >= self._next_read_ms[life]:
                self._next_read_ms[life] = env.now_ms + READ_AGAIN_MS
                env.emit(ReadLeaveRecords(life))
        for life in sorted(self._departed - membership.listed()):
            self._departed.discard(life)
            membership.cancel_fencing(life)

    def _is_absent(self, life: Life) -> bool:
        membership = self._node.membership
        connected = life.node in membership.up and membership.lives[life.node] == life
        return not (connected or life == self._node.me or life in membership.fenced)

    def on_read(self, ev: LeaveRecordsRead) -> None:
        commits = self._node.commits
        for record in ev.records if self._node.election.ready else ():
            track = commits.tracks.get(record.array)
            state = state_of(track) if track is not None else None
            if track is None or not isinstance(state, ArrayState) or not record.is_about(state):
                continue
            self._departed.add(record.life)
            commits.excuse(track, record)
            change = LeaveRunner if record.clean else EndLife
            commits.own(change(record.array, record.life, record.stay))
