"""The changes for exclusive arrays, which run on one node at a time. This module does no I/O."""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.control.verbs import ActivateArgs, ExclusiveArgs, Verb
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import (
    AdoptArray,
    CreateArray,
    SetExclusive,
    StartArray,
    StopArray,
)
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.adoption import stays_shared, with_owner
from mdcluster.core.rules.exclusive import not_exclusive_refusal
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.requests.names import find_array
from mdcluster.status.views import array_states, node_names


def exclusive_change(
    verb: Verb, args: ActivateArgs | ExclusiveArgs, view: NodeView
) -> ChangeRequest:
    state = find_array(array_states(view), args.array)
    if isinstance(args, ActivateArgs):
        node = _require_voter(view, f"activate {state.name}")
        start = StartArray(state.uuid, run=args.run, node=node, exclusive=True)
        return ChangeRequest(
            replace(start, migrate=args.migrate, run_after_wait=args.run_after_wait)
        )
    if verb is not Verb.DEACTIVATE:
        return ChangeRequest(SetExclusive(state.uuid, verb is Verb.EXCLUSIVE, view.me.node))
    # This node's journal may hold a newer state of the array than md has applied.
    stored = (entry.state for entry in view.entries if entry.key == state.uuid)
    if not any(isinstance(s, ArrayState) and s.exclusive for s in (state, *stored)):
        raise RequestError(not_exclusive_refusal(state.name))
    return ChangeRequest(StopArray(state.uuid, _require_voter(view, f"deactivate {state.name}")))


def deactivation_note(request: ChangeRequest, view: NodeView) -> str | None:
    """Return the message that replaces "deactivated" if the array is not active here, or None."""
    assert isinstance(request.change, StopArray)
    state, names = find_array(array_states(view), request.change.array), node_names(view)
    if any(incarnation.node == view.me.node for incarnation in state.running):
        return None
    owners = " and ".join(sorted(names.get(x.node, x.node) for x in state.running))
    elsewhere = f"; it is active on {owners}" if owners else ""
    return f"{state.name} was not active on this node{elsewhere}"


def with_local_owner(requests: Changes, view: NodeView) -> Changes:
    *first, last = requests
    assert isinstance(last.change, CreateArray)
    owner = _require_voter(view, "create an exclusive array")
    return (*first, replace(last, change=replace(last.change, owner=owner)))


def with_adopted_mode(
    request: ChangeRequest, exclusive: bool | None, scans: Iterable[DeviceScan], view: NodeView
) -> ChangeRequest:
    """Give an adopted array the mode that the user has chosen, or else the one that it had.

    `scans` are the members, each with its last commit if it has one.
    """
    change = request.change
    assert isinstance(change, AdoptArray)
    guarded = (seen for seen in scans if seen.superblock and seen.superblock.has_guard_bit)
    commits = (seen.last_commit for seen in guarded if seen.last_commit)
    if exclusive is False or (exclusive is None and stays_shared(change, commits)):
        return request
    name, owner = change.state.name, _require_voter(view, "adopt an exclusive array")
    note = Hint(
        f"{name} is exclusive, and runs only on {view.name}; only if it holds a cluster file "
        "system or the like, run ",
        mdcadm("--shared", name).then("--assemble", name),
    )
    return replace(request, change=with_owner(change, owner), warning="" if exclusive else note)


def _require_voter(view: NodeView, action: str) -> NodeId:
    if view.cluster.voter(view.me.node) is None:
        cause = f"cannot {action} on {view.name}: it is a spectator, or has no vote yet"
        raise RequestError(Refusal(Code.CONFLICT, cause, "run the command on a voter"))
    return view.me.node
