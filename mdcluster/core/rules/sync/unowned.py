"""Syncs of an exclusive (single-node) array that no node has activated.

The writer runs such an array as `sync_only`, with a device size of zero. The writer is listed in
`running`, so all rules for fencing and bitmaps apply. But it stops the array before any node
activates it, and reports show the array as not activated (docs/adr/members.md).
"""

from dataclasses import replace

from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, MemberState
from mdcluster.core.model.changes import (
    AdoptArray,
    BeginSync,
    Change,
    ForgetArray,
    RemoveMember,
    RenameArray,
    RestoreSuperblocks,
    SetExclusive,
    StartArray,
)
from mdcluster.core.rules.geometry import has_redundancy, needs_sync
from mdcluster.core.rules.sync import scrubs


def is_unowned(state: ArrayState) -> bool:
    """Return whether this is a single-node array that no node has activated or stopped."""
    idle = state.sync_only or not state.active
    return state.exclusive and idle and not state.kept_stopped


def is_sync_due(state: ArrayState) -> bool:
    """Return whether the writer has to start an unused single-node array in order to sync it.

    Dirty bitmap slots are ignored while a member awaits a re-add, since every stop then leaves one.
    """
    if not is_unowned(state) or state.sync_blocked:
        return False
    if scrubs.is_due(state):
        return True
    members = (*state.members, *state.removed)
    awaits_return = any(m.bitmap_covered and m.state is MemberState.FAULTY for m in members)
    repairs = bool(state.suspect_ranges) or (
        state.repair_sectors is not None and has_redundancy(state)
    )
    return repairs or needs_sync(replace(state, slots=()) if awaits_return else state) is not None


def must_start_for_scrub(state: ArrayState | None, change: Change) -> bool:
    if not (isinstance(change, BeginSync) and change.kind in SCRUB_KINDS and not change.background):
        return False
    if state is None or state.active or not is_unowned(state):
        return False
    return needs_sync(state) is None or is_sync_due(state)


def needs_stopped_array(change: Change) -> bool:
    """Return whether an array that runs only to be synced has to stop before this change."""
    if isinstance(change, StartArray):
        return not change.sync_only
    if isinstance(change, SetExclusive):
        return not change.on
    return isinstance(
        change, AdoptArray | ForgetArray | RemoveMember | RenameArray | RestoreSuperblocks
    )


def reported_state(state: ArrayState) -> ArrayState:
    """Return the state to show to users, in which an array that runs only to sync is stopped."""
    return replace(state, active=False, running=(), started_on=()) if state.sync_only else state
