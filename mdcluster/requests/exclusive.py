"""Construction of the changes for exclusive arrays. This module does no I/O."""

from dataclasses import replace

from mdcluster.control.verbs import ActivateArgs, ExclusiveArgs, Verb
from mdcluster.core.model import (
    ArrayState,
    CreateArray,
    NodeId,
    SetExclusive,
    StartArray,
    StopArray,
)
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules.exclusive import not_exclusive
from mdcluster.core.view import NodeView
from mdcluster.requests.errors import RequestError
from mdcluster.requests.names import find_array
from mdcluster.requests.views import names_of, states_of
from mdcluster.requests.wish import Wish


def exclusive_change(verb: Verb, args: ActivateArgs | ExclusiveArgs, view: NodeView) -> Wish:
    state = find_array(states_of(view), args.array)
    if isinstance(args, ActivateArgs):
        node = _data_node(view, f"activate {state.name}")
        start = StartArray(state.uuid, run=args.run, node=node, exclusive=True)
        return Wish(replace(start, migrate=args.migrate, run_after_wait=args.run_after_wait))
    if verb is not Verb.DEACTIVATE:
        return Wish(SetExclusive(state.uuid, verb is Verb.EXCLUSIVE, view.me.node))
    # The stored entry may be newer than the applied state.
    stored = (entry.state for entry in view.entries if entry.key == state.uuid)
    if not any(isinstance(s, ArrayState) and s.exclusive for s in (state, *stored)):
        raise RequestError(not_exclusive(state.name))
    return Wish(StopArray(state.uuid, _data_node(view, f"deactivate {state.name}")))


def deactivation_note(wish: Wish, view: NodeView) -> str:
    """Return the message that replaces "deactivated" if the array is not active here, or ''."""
    assert isinstance(wish.change, StopArray)
    state, names = find_array(states_of(view), wish.change.array), names_of(view)
    if any(life.node == view.me.node for life in state.running):
        return ""
    owners = " and ".join(sorted(names.get(life.node, life.node) for life in state.running))
    return f"{state.name} was not active on this node" + f"; it is active on {owners}" * bool(
        owners
    )


def owned_here(wishes: tuple[Wish, ...], view: NodeView) -> tuple[Wish, ...]:
    """Amend the changes of a `--create` so that the array is exclusive and active on this node."""
    *first, last = wishes
    assert isinstance(last.change, CreateArray)
    owner = _data_node(view, "create an exclusive array")
    return (*first, replace(last, change=replace(last.change, owner=owner)))


def _data_node(view: NodeView, action: str) -> NodeId:
    if view.cluster.voter(view.me.node) is None:
        cause = f"cannot {action} on {view.name}: it is a spectator, or has no vote yet"
        raise RequestError(Reason(Code.CONFLICT, cause, "run the command on a voter"))
    return view.me.node
