"""The commit pipeline's policy for each kind of change: one row per class of `model.Change`.

A row says when a change may run and how it is recorded. `arrays.py` and `voters.py` compute the
change's effect on the state, and `leader/preparing.py` chooses its round.
"""

from collections.abc import Callable
from enum import Flag, auto
from typing import Any, Final

from mdcluster.core import model


class Policy(Flag):
    """The special rules that apply to a change."""

    NONE = 0
    RECORD_NOOP = auto()
    """Even a no-op is committed, so that a late retry cannot undo a later command."""
    UNTRACKED = auto()
    """The change is safe to repeat, so its ID is left out of the bounded `Entry.recent` list."""
    PROBE_FIRST = auto()
    """The change is validated only after its probe round, which may make the proposer leave."""
    NEEDS_APPLIED = auto()
    """The change waits until every node has applied the array's earlier commits."""
    NEEDS_SETTLED_SIZE = auto()
    """The change waits until a resize or a new bitmap has reached every node."""
    CHANGES_VOTERS = auto()
    """The change waits until a quorum of the new voters has stored every committed entry."""
    STOPS_SYNC = auto()
    """The change waits for a bitmap resync to end, and halts any other sync before its commit."""
    SAVES_CHECKPOINT = auto()
    """The change may interrupt a sync, so the same commit saves the sync's position."""
    NEEDS_SYNC = auto()
    """The change leads to a sync, so it is refused while the array is paused or read-only."""
    ALLOWED_IF_RELEASED = auto()
    """The change is accepted even while the array is being converted to plain md."""
    NEEDS_IDLE = auto()
    """The change interrupts a background repair, and is refused during any other sync."""


def _pause(change: model.SetPaused) -> Policy:
    on = Policy.STOPS_SYNC if change.on else Policy.NONE
    return on | Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT


def _readonly(change: model.SetReadonly) -> Policy:
    on = Policy.STOPS_SYNC | Policy.NEEDS_SETTLED_SIZE if change.on else Policy.NONE
    return on | Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT


def _fail(change: model.FailMember) -> Policy:
    origin = Policy.RECORD_NOOP if change.seen_by is None else Policy.PROBE_FIRST
    return origin | Policy.ALLOWED_IF_RELEASED


_RESHAPE: Final = Policy.RECORD_NOOP | Policy.NEEDS_APPLIED | Policy.NEEDS_SYNC | Policy.NEEDS_IDLE

POLICIES: Final[dict[type, Policy | Callable[[Any], Policy]]] = {
    model.CreateArray: Policy.NONE,
    model.AdoptArray: Policy.NEEDS_APPLIED,
    model.ReleaseArray: Policy.ALLOWED_IF_RELEASED,
    model.StartArray: Policy.RECORD_NOOP,
    model.StopArray: Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT,
    model.SetExclusive: Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT,
    model.SetReadonly: _readonly,
    model.SetPaused: _pause,
    model.FailMember: _fail,
    model.RemoveMember: Policy.NONE,
    model.AddMember: Policy.NONE,
    model.ReAddMember: Policy.NEEDS_SYNC,
    model.ReplaceMember: Policy.NEEDS_SYNC,
    model.JoinRunner: Policy.NONE,
    model.LeaveRunner: Policy.ALLOWED_IF_RELEASED,
    model.EndLife: Policy.ALLOWED_IF_RELEASED | Policy.SAVES_CHECKPOINT,
    model.BeginSync: Policy.NEEDS_SYNC | Policy.NEEDS_SETTLED_SIZE | Policy.NEEDS_IDLE,
    model.Checkpoint: Policy.UNTRACKED,
    model.EndSync: Policy.NONE,
    model.StopLooking: Policy.RECORD_NOOP,
    model.MarkMembers: Policy.RECORD_NOOP | Policy.UNTRACKED,
    model.SetRaidDisks: _RESHAPE,
    model.SetSize: _RESHAPE | Policy.NEEDS_SETTLED_SIZE,
    model.SettleSize: Policy.NEEDS_APPLIED,
    model.SetBitmap: _RESHAPE | Policy.NEEDS_SETTLED_SIZE,
    model.SettleBitmap: Policy.NEEDS_APPLIED,
    model.SplitMember: Policy.NEEDS_APPLIED | Policy.NEEDS_SETTLED_SIZE | Policy.NEEDS_IDLE,
    model.SettleSplit: Policy.NEEDS_APPLIED,
    model.SetSnapshotReader: Policy.RECORD_NOOP,
    model.ForgetSnapshot: Policy.NONE,
    model.CancelRepair: Policy.UNTRACKED,
    model.RaiseBlockSize: Policy.NONE,
    model.DeferFence: Policy.UNTRACKED,
    model.SettleFence: Policy.UNTRACKED | Policy.ALLOWED_IF_RELEASED,
    model.CloseRanks: Policy.UNTRACKED | Policy.NEEDS_APPLIED | Policy.NEEDS_SYNC,
    model.SetSites: Policy.UNTRACKED,
    model.RestoreSuperblocks: Policy.RECORD_NOOP,
    model.NoteBadSectors: Policy.UNTRACKED,
    model.BindVoter: Policy.CHANGES_VOTERS,
    model.AddVoter: Policy.CHANGES_VOTERS,
    model.RemoveVoter: Policy.CHANGES_VOTERS,
    model.SetWitness: Policy.CHANGES_VOTERS | Policy.UNTRACKED,
    model.ForgetArray: Policy.NONE,
    model.EraseDevice: Policy.RECORD_NOOP,
    model.Reconfigure: Policy.UNTRACKED,
    model.ForgetWriter: Policy.UNTRACKED,
    model.SetRestart: Policy.UNTRACKED,
    model.HandOver: Policy.NONE,
}


def policy_of(change: model.Change) -> Policy:
    """Return the change's policy. A row is a function if the policy depends on its fields."""
    row = POLICIES[type(change)]
    return row if isinstance(row, Policy) else row(change)
