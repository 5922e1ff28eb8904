"""The choice of the writer when arrays on different nodes need a sync.

Only the writer syncs, and only arrays that it runs. It transfers the role for a sync more urgent
than every sync it would interrupt, so the role never bounces. Equally urgent syncs take turns.
A stuck sync is the least urgent, but gets another try after each time slice.
"""

from collections.abc import Container, Iterable

from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.rules.sync import scrubs
from mdcluster.core.rules.sync.bad_sectors import may_repair_range
from mdcluster.core.rules.sync.crash_repair import is_repairing, may_start_crash_repair

SYNC_TIME_SLICE_MS = 600_000
"""How long a writer keeps its role while another node needs it for an equally urgent sync."""

_URGENCY = {
    None: 0,
    SyncKind.CHECK: 3,
    SyncKind.REPAIR: 3,
    SyncKind.RESYNC: 4,
    SyncKind.RECOVER: 5,
    SyncKind.BITMAP: 6,  # a bitmap resync is short, and recoveries wait for it
}
_BACKGROUND_URGENCY = 2
_STUCK_URGENCY = 1


def due_sync(state: ArrayState) -> SyncKind | None:
    if state.sync is not None:
        return state.sync.kind
    if state.scrub and scrubs.may_resume(state):
        return scrubs.kind_of(state.scrub)
    if may_start_crash_repair(state) or may_repair_range(state):
        return SyncKind.REPAIR
    return None if state.sync_blocked else needs_sync(state)


def _urgency(state: ArrayState) -> int:
    due = state.sync is None and (may_start_crash_repair(state) or may_repair_range(state))
    is_background = (is_repairing(state) or due) and not scrubs.may_resume(state)
    return _BACKGROUND_URGENCY if is_background else _URGENCY[due_sync(state)]


def writers_for_urgent_sync(
    states: Iterable[ArrayState],
    writer: NodeId,
    others: set[NodeId],
    *,
    time_slice_over: bool,
    stuck_here: Container[ArrayId] = (),
) -> set[NodeId]:
    due: list[tuple[int, set[NodeId]]] = []
    for state in states:
        if rank := _urgency(state):
            nodes = {x.node for x in state.running}
            was_stuck = state.sync is not None and state.sync.stuck and not time_slice_over
            is_stuck = state.uuid in stuck_here if writer in nodes else was_stuck
            due.append((_STUCK_URGENCY if is_stuck else rank, nodes))

    def only_on(node: NodeId, other: NodeId) -> int:
        return max((rank for rank, on in due if node in on and other not in on), default=0)

    gains = {node: gain for node in others if (gain := only_on(node, writer))}
    if better := {node: gain for node, gain in gains.items() if gain > only_on(writer, node)}:
        return {node for node, gain in better.items() if gain == max(better.values())}
    equal = [
        node for node, gain in gains.items() if time_slice_over and gain == only_on(writer, node)
    ]
    return set(sorted(equal, key=lambda node: (node < writer, node))[:1])  # round robin
