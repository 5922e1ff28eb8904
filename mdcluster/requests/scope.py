"""The scope of a start or stop: this node, or the whole cluster. This module does no I/O."""

from dataclasses import replace

from mdcluster.control.verbs import Scope
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import StartArray, StopArray
from mdcluster.core.view import NodeView
from mdcluster.requests.change_request import ChangeRequest
from mdcluster.requests.errors import RequestError


def with_scope(request: ChangeRequest, scope: Scope, view: NodeView) -> ChangeRequest:
    """Limit a start or stop to this node, unless the scope is the whole cluster."""
    if scope is Scope.CLUSTER or not isinstance(request.change, StartArray | StopArray):
        return request
    if not _is_data_node(view):
        raise RequestError(
            f"cannot start or stop an array on {view.name} alone: it is not a voter that runs "
            "arrays; run the command on such a node, or give --all-nodes"
        )
    change = replace(request.change, node=view.me.node)
    exclusive = any(state.uuid == change.array and state.exclusive for state in view.states)
    if exclusive and isinstance(change, StartArray):
        change = replace(change, exclusive=True)
    return replace(request, change=change)


def is_stopped_here(view: NodeView, state: ArrayState, default: Scope) -> bool:
    """Return whether the array counts as absent from this host, as after mdadm's `--stop`."""
    per_node = state.active or state.exclusive or default is Scope.NODE
    return per_node and _is_data_node(view) and not state.is_started_on(view.me.node)


def _is_data_node(view: NodeView) -> bool:
    return view.cluster.voter(view.me.node) is not None
