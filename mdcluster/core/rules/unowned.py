"""Syncs of an exclusive array that has no owner. Pure.

The writer runs such an array `sync_only`. It is listed in `running`, so every rule about fencing
and bitmaps applies, but its device has a size of zero. It is no owner: it stops before any
activation, and reports show the array as not activated (docs/adr/0019).
"""

from dataclasses import replace
from typing import Final

from mdcluster.core.model import (
    LOOKING,
    AdoptArray,
    ArrayState,
    BeginSync,
    Change,
    ForgetArray,
    MemberState,
    RemoveMember,
    RestoreSuperblocks,
    SetExclusive,
    StartArray,
)
from mdcluster.core.rules.geometry import needs_sync, redundant

UNOWNED_LEVEL: Final = 5


def is_unowned(state: ArrayState, level: int) -> bool:
    """Whether the writer looks after the array: it has no owner, and nobody ran --stop."""
    idle = state.sync_only or not state.active
    return level >= UNOWNED_LEVEL and state.exclusive and idle and not state.kept_stopped


def is_sync_due(state: ArrayState, level: int) -> bool:
    """Whether the writer has to start the array.

    While a member is away, each stop leaves a dirty slot, so those alone start nothing.
    """
    if not is_unowned(state, level) or state.still:
        return False
    members = (*state.members, *state.removed)
    away = any(m.by_bitmap and m.state is MemberState.FAULTY for m in members)
    repairs = bool(state.suspect) or (state.repair_sectors is not None and redundant(state))
    return repairs or needs_sync(replace(state, slots=()) if away else state) is not None


def starts_for_check(state: ArrayState | None, change: Change, level: int) -> bool:
    """Whether the change is a check or repair that starts the array in the same commit."""
    if not (isinstance(change, BeginSync) and change.kind in LOOKING and not change.background):
        return False
    if state is None or state.active or not is_unowned(state, level):
        return False
    return needs_sync(state) is None or is_sync_due(state, level)


def needs_stopped(change: Change) -> bool:
    """Whether a `sync_only` array has to stop before this change."""
    if isinstance(change, StartArray):
        return not change.sync_only
    if isinstance(change, SetExclusive):
        return not change.on
    return isinstance(change, AdoptArray | ForgetArray | RemoveMember | RestoreSuperblocks)


def as_reported(state: ArrayState) -> ArrayState:
    """The state as commands and reports see it: a `sync_only` array is not activated."""
    return replace(state, active=False, running=(), started_on=()) if state.sync_only else state
