"""The scope of a start or stop: this node, or the whole cluster. This module does no I/O."""

from dataclasses import replace

from mdcluster.control.verbs import Scope
from mdcluster.core.model.changes import StartArray, StopArray
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.requests.change_request import ChangeRequest


def with_scope(request: ChangeRequest, scope: Scope, view: NodeView) -> ChangeRequest:
    if scope is Scope.CLUSTER or not isinstance(request.change, StartArray | StopArray):
        return request
    if view.cluster.voter(view.me.node) is None:
        raise RequestError(
            f"cannot start or stop an array on {view.name} alone: it is not a voter that runs "
            "arrays; run the command on such a node, or give --all-nodes"
        )
    change = replace(request.change, node=view.me.node)
    exclusive = any(state.uuid == change.array and state.exclusive for state in view.states)
    if exclusive and isinstance(change, StartArray):
        change = replace(change, exclusive=True)
    return replace(request, change=change)
