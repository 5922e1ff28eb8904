"""Exclusive arrays, which run on one node, or on two during a live migration.

An owner is an incarnation in `running`, unless it runs the array only to sync it (`unowned.py`).
So ownership ends with a clean stop or a fence, and does not survive a reboot (docs/adr/members.md).
"""

from collections.abc import Callable
from dataclasses import replace
from typing import TypeGuard

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AddRunningNode, Change, SetExclusive, StartArray
from mdcluster.core.model.cures import Hint, mdcadm, run_first
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.placement import mark_stopped_on

OWNERS_MAX = 2


def is_activation(change: Change, state: object) -> TypeGuard[StartArray]:
    exclusive = isinstance(state, ArrayState) and state.exclusive
    return exclusive and isinstance(change, StartArray) and change.node is not None


def not_exclusive_refusal(name: str) -> Refusal:
    hint = run_first("--exclusive", name)
    return Refusal(Code.CONFLICT, f"{name} is not an exclusive array", hint)


def start_refusal(
    state: ArrayState, change: Change, name_of: Callable[[NodeId], str]
) -> Refusal | None:
    """Return why the array's exclusive (single-node) or shared mode forbids this start, or None."""
    if not isinstance(change, StartArray | AddRunningNode):
        return None
    if not state.exclusive:
        wanted = isinstance(change, StartArray) and change.exclusive
        return not_exclusive_refusal(state.name) if wanted else None
    if isinstance(change, AddRunningNode) or change.node is None:
        hint = Hint("run ", mdcadm("--activate", state.name), " on the node that is to use it")
        return Refusal(Code.CONFLICT, f"{state.name} is exclusive", hint)
    owners = [incarnation.node for incarnation in state.running if incarnation.node != change.node]
    if change.spread or len(owners) < (OWNERS_MAX if change.migrate else 1):
        return None
    names = " and ".join(sorted(map(name_of, owners)))
    hint = run_first("--deactivate", state.name, node=name_of(owners[-1]))
    return Refusal(Code.CONFLICT, f"{state.name} is exclusive and active on {names}", hint)


def nodes_to_stop(state: object, change: Change) -> tuple[Incarnation, ...]:
    """Return the incarnations that must stop a shared array before it is restricted to one node."""
    converts = isinstance(state, ArrayState) and not state.exclusive
    if not (converts and isinstance(change, SetExclusive) and change.on):
        return ()
    assert isinstance(state, ArrayState)
    return tuple(incarnation for incarnation in state.running if incarnation.node != change.node)


def keep_started_only_on_owners(state: ArrayState) -> ArrayState:
    """Keep a single-node array started only where it runs, so that no other node starts it."""
    if not state.exclusive:
        marked = state.sync_only or state.kept_stopped
        return replace(state, sync_only=False, kept_stopped=False) if marked else state
    if not state.running:
        return replace(mark_stopped_on(state, None), sync_only=False)
    return replace(
        state, started_on=tuple(incarnation.node for incarnation in state.running), stopped_on=()
    )
