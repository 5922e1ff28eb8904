"""The nodes on which an array runs: `--stop --local` and `--assemble --local`.

An active array runs only on `started_on` if that is set, and otherwise on all nodes except
`stopped_on`. So a node that joins the cluster later runs the array only if `started_on` is empty.
"""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import NodeId


def mark_started_on(state: ArrayState, node: NodeId | None) -> ArrayState:
    """Mark the array as started on `node`. None means all nodes."""
    if node is None:
        limited = state.started_on or state.stopped_on or not state.active
        return replace(state, active=True, started_on=(), stopped_on=()) if limited else state
    if state.is_started_on(node):
        return state
    if state.started_on or not state.active:
        return replace(state, active=True, started_on=(*state.started_on, node))
    return replace(state, stopped_on=tuple(x for x in state.stopped_on if x != node))


def mark_stopped_on(state: ArrayState, node: NodeId | None) -> ArrayState:
    """Mark the array as stopped on `node`. None means all nodes."""
    if node is None or state.started_on == (node,):
        return replace(state, active=False, readonly=False, started_on=(), stopped_on=())
    if not state.is_started_on(node):
        return state
    if state.started_on:
        return replace(state, started_on=tuple(x for x in state.started_on if x != node))
    return replace(state, stopped_on=(*state.stopped_on, node))


def is_only_node_started(state: ArrayState, node: NodeId, data_nodes: Iterable[NodeId]) -> bool:
    """Return whether no other node runs the array, or would run it after booting."""
    others = {*data_nodes, *(incarnation.node for incarnation in state.running)} - {node}
    return not any(map(state.is_started_on, others))
