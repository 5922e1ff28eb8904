"""Which nodes run an array: `--stop --local` and `--assemble --local`. Pure.

An active array runs on all nodes except `stopped_on` or, if it was started on one node, only on
`started_on`. A node that joins the cluster later thus runs the first kind and not the second.
"""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.model import ArrayState, NodeId


def with_node(state: ArrayState, node: NodeId | None) -> ArrayState:
    """The array started on this node, or on all nodes for None."""
    if node is None:
        limited = state.started_on or state.stopped_on or not state.active
        return replace(state, active=True, started_on=(), stopped_on=()) if limited else state
    if state.is_started_on(node):
        return state
    if state.started_on or not state.active:
        return replace(state, active=True, started_on=(*state.started_on, node))
    return replace(state, stopped_on=tuple(x for x in state.stopped_on if x != node))


def without_node(state: ArrayState, node: NodeId | None) -> ArrayState:
    """The array stopped on this node, or on all nodes for None."""
    if node is None or state.started_on == (node,):
        return replace(state, active=False, readonly=False, started_on=(), stopped_on=())
    if not state.is_started_on(node):
        return state
    if state.started_on:
        return replace(state, started_on=tuple(x for x in state.started_on if x != node))
    return replace(state, stopped_on=(*state.stopped_on, node))


def is_last_node(state: ArrayState, node: NodeId, data_nodes: Iterable[NodeId]) -> bool:
    """Whether no other node runs the array, or would run it when it comes up."""
    others = {*data_nodes, *(life.node for life in state.running)} - {node}
    return not any(map(state.is_started_on, others))
