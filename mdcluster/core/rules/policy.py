"""How the commit pipeline treats each kind of change: one row per class of `model.Change`.

A row says when a change may run and how it is recorded. Its effect on the state is in
`arrays.py` and `voters.py`; the round it needs first is in `leader/preparing.py`.
"""

from collections.abc import Callable
from enum import Flag, auto
from typing import Any, Final

from mdcluster.core import model


class Policy(Flag):
    """The special rules that apply to a change."""

    NONE = 0
    RECORD_NOOP = auto()
    """Committed even if it changes nothing, so that a late retry cannot undo a later command."""
    UNTRACKED = auto()
    """Frequent and never retried: its id must not push others out of `Entry.recent`."""
    PROBE_FIRST = auto()
    """Not refused before its probe round, which may order the proposer to leave instead."""
    NEEDS_APPLIED = auto()
    """Waits until every node has applied the array's earlier commits."""
    NEEDS_SETTLED_SIZE = auto()
    """Waits until a resize, or a new bitmap, has reached every node."""
    CHANGES_VOTERS = auto()
    """Waits until a quorum of the new voters has stored every committed entry."""
    STOPS_SYNC = auto()
    """Waits for a bitmap resync to end, and halts any other sync before it is committed."""
    SAVES_CHECKPOINT = auto()
    """May interrupt a sync: the position is saved in the same commit."""
    NEEDS_SYNC = auto()
    """Leads to copying: refused while the array is paused or read-only."""
    ALLOWED_IF_RELEASED = auto()
    """Accepted for an array that is being given back to plain md."""
    NEEDS_IDLE = auto()
    """Refused during a sync, except for the repair after a crash, which is interrupted first."""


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
    """The rules for this change; a row is a function where they depend on its fields."""
    row = POLICIES[type(change)]
    return row if isinstance(row, Policy) else row(change)
