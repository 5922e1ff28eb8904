"""Exclusive arrays: one node runs them, or two during a live migration. Pure.

The owners are the incarnations in `running`, unless the array only runs for a sync (unowned.py).
Ownership thus ends with a clean stop or a fence, and a rebooted node has no claim (docs/adr/0019).
"""

from collections.abc import Callable
from dataclasses import replace
from typing import TypeGuard

from mdcluster.core.cures import Hint, mdcadm, run_first
from mdcluster.core.model import (
    ArrayState,
    Change,
    JoinRunner,
    Life,
    NodeId,
    SetExclusive,
    StartArray,
)
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules.placement import without_node

OWNERS_MAX = 2


def is_activation(change: Change, state: object) -> TypeGuard[StartArray]:
    exclusive = isinstance(state, ArrayState) and state.exclusive
    return exclusive and isinstance(change, StartArray) and change.node is not None


def not_exclusive(name: str) -> Reason:
    hint = run_first("--exclusive", name)
    return Reason(Code.CONFLICT, f"{name} is not an exclusive array", hint)


def start_refusal(state: ArrayState, change: Change, name_of: Callable[[NodeId], str]) -> str:
    """Why this change may not start the array on another node; '' if it may."""
    if not isinstance(change, StartArray | JoinRunner):
        return ""
    if not state.exclusive:
        wanted = isinstance(change, StartArray) and change.exclusive
        return not_exclusive(state.name) if wanted else ""
    if isinstance(change, JoinRunner) or change.node is None:
        hint = Hint("run ", mdcadm("--activate", state.name), " on the node that is to use it")
        return Reason(Code.CONFLICT, f"{state.name} is exclusive", hint)
    owners = [life.node for life in state.running if life.node != change.node]
    if len(owners) < (OWNERS_MAX if change.migrate else 1):
        return ""
    names = " and ".join(sorted(map(name_of, owners)))
    hint = run_first("--deactivate", state.name, node=name_of(owners[-1]))
    return Reason(Code.CONFLICT, f"{state.name} is exclusive and active on {names}", hint)


def displaced(state: object, change: Change) -> tuple[Life, ...]:
    """The incarnations that must stop a shared array for it to become exclusive."""
    converts = isinstance(state, ArrayState) and not state.exclusive
    if not (converts and isinstance(change, SetExclusive) and change.on):
        return ()
    assert isinstance(state, ArrayState)
    return tuple(life for life in state.running if life.node != change.node)


def settle_owners(state: ArrayState) -> ArrayState:
    """An exclusive array is started only where it runs, so no node joins it automatically."""
    if not state.exclusive:
        marked = state.sync_only or state.kept_stopped
        return replace(state, sync_only=False, kept_stopped=False) if marked else state
    if not state.running:
        return replace(without_node(state, None), sync_only=False)
    return replace(state, started_on=tuple(life.node for life in state.running), stopped_on=())
