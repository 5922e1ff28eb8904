"""This node's `NodeReport`, which the writer needs before it syncs an array or lets a node join it.

The report covers an array only once nothing is left there of an earlier writer or daemon: no write
that has passed the write gate, no move of a suspended range, and no inherited md that has yet to
catch up. That usually takes milliseconds, so the first request waits for it. If the writer has to
ask again, a disk may hang. The node then reports at once, and names the unfinished arrays.

The zeroing of a slot counts even after its deadline. Unlike a late superblock, it cannot be undone:
once the next writer has freed the slot, it would erase the bits of another node.
"""

from mdcluster.core.env import Env
from mdcluster.core.local.gated_writes import GatedWrites
from mdcluster.core.local.replica import Replica
from mdcluster.core.local.suspensions import Suspensions
from mdcluster.core.messages import NodeReport, ReportRequest
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.quorum.stable_state import StableState


class Reporter:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        gated_writes: GatedWrites,
        replica: Replica,
        suspensions: Suspensions,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._gated_writes = gated_writes
        self._replica = replica
        self._suspensions = suspensions
        self._request: tuple[NodeId, int] | None = None  # the writer that awaits a full report

    def on_request(self, sender: Incarnation, msg: ReportRequest) -> None:
        is_repeated = self._request == (sender.node, msg.term)
        self._request = sender.node, msg.term
        if is_repeated and (unfinished := self._unfinished_arrays()):
            self._send(sender.node, msg.term, unfinished)

    def send_if_finished(self) -> None:
        if self._request is not None and not self._unfinished_arrays():
            (writer, term), self._request = self._request, None
            self._send(writer, term, set())

    def _unfinished_arrays(self) -> set[ArrayId]:
        catching_up = map(ArrayId, self._replica.arrays_catching_up)
        moving = self._suspensions.arrays_moving_range
        return self._gated_writes.arrays.union(self._gated_writes.late_zeroing, moving, catching_up)

    def _send(self, writer: NodeId, term: int, unfinished: set[ArrayId]) -> None:
        config = self._env.config
        report = NodeReport(
            term,
            tuple(sorted(self._replica.applied.items())),
            tuple(self._replica.running),
            self._suspensions.reports(),
            config.serial_suspend,
            uses_reservations=config.uses_reservations,
            unfinished=tuple(sorted(unfinished)),
        )
        self._env.send(writer, report)
