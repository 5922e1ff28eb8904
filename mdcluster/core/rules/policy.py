"""The policy for committing each kind of change: one row per class of `changes.Change`.

A row says when a change may run and how it is recorded. `arrays.py` and `cluster/voters.py` compute
the new state, and `leader/commit/round_planner.py` chooses the round before the commit.
"""

from collections.abc import Callable
from enum import Flag, auto
from typing import Any, Final

from mdcluster.core.model import changes


class Policy(Flag):
    NONE = 0
    RECORD_NOOP = auto()
    """Even a no-op is committed, so that a late retry cannot undo a later command."""
    NO_RETRY_RECORD = auto()
    """The change is safe to repeat, so its ID takes no room in `Entry.recent_proposals`."""
    PROBE_FIRST = auto()
    """All nodes test the member before validation, since the fault may be the reporter's own."""
    NEEDS_APPLIED = auto()
    """The change waits until every node has applied the array's earlier commits."""
    NEEDS_SETTLED_SIZE = auto()
    """The change waits until a resize or a new bitmap has reached every node."""
    CHANGES_VOTERS = auto()
    """The change waits until a quorum of the new voters has stored every committed entry."""
    STOPS_SYNC = auto()
    """The change lets a resync of dead nodes' chunks finish first, and halts any other sync."""
    SAVES_CHECKPOINT = auto()
    """The change may interrupt a sync, so the same commit saves the sync's position."""
    CAUSES_SYNC = auto()
    """The change leads to a sync, so it is refused while the array is paused or read-only."""
    ALLOWED_IF_RELEASED = auto()
    """The change is accepted even while the array is being converted to plain md."""
    NEEDS_IDLE = auto()
    """The change interrupts an automatic repair, and is refused during any other sync."""


def _pause(change: changes.SetPaused) -> Policy:
    on = Policy.STOPS_SYNC if change.on else Policy.NONE
    return on | Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT


def _readonly(change: changes.SetReadonly) -> Policy:
    on = Policy.STOPS_SYNC | Policy.NEEDS_SETTLED_SIZE if change.on else Policy.NONE
    return on | Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT


def _fail(change: changes.FailMember) -> Policy:
    origin = Policy.RECORD_NOOP if change.seen_by is None else Policy.PROBE_FIRST
    return origin | Policy.ALLOWED_IF_RELEASED


_RESHAPE: Final = Policy.RECORD_NOOP | Policy.NEEDS_APPLIED | Policy.CAUSES_SYNC | Policy.NEEDS_IDLE

POLICIES: Final[dict[type, Policy | Callable[[Any], Policy]]] = {
    changes.CreateArray: Policy.NONE,
    changes.AdoptArray: Policy.NEEDS_APPLIED,
    changes.ReleaseArray: Policy.ALLOWED_IF_RELEASED,
    changes.StartArray: Policy.RECORD_NOOP,
    changes.StopArray: Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT,
    changes.SetExclusive: Policy.RECORD_NOOP | Policy.SAVES_CHECKPOINT,
    changes.SetReadonly: _readonly,
    changes.SetPaused: _pause,
    changes.FailMember: _fail,
    changes.RemoveMember: Policy.NONE,
    changes.AddMember: Policy.NONE,
    changes.ReAddMember: Policy.CAUSES_SYNC,
    changes.ReplaceMember: Policy.CAUSES_SYNC,
    changes.AddRunningNode: Policy.NONE,
    changes.RemoveRunningNode: Policy.ALLOWED_IF_RELEASED,
    changes.EndIncarnation: Policy.ALLOWED_IF_RELEASED | Policy.SAVES_CHECKPOINT,
    changes.BeginSync: Policy.CAUSES_SYNC | Policy.NEEDS_SETTLED_SIZE | Policy.NEEDS_IDLE,
    changes.Checkpoint: Policy.NO_RETRY_RECORD,
    changes.EndSync: Policy.NONE,
    changes.CancelScrub: Policy.RECORD_NOOP,
    changes.BumpEventCount: Policy.RECORD_NOOP | Policy.NO_RETRY_RECORD,
    changes.SetRaidDisks: _RESHAPE,
    changes.SetSize: _RESHAPE | Policy.NEEDS_SETTLED_SIZE,
    changes.CompleteResize: Policy.NEEDS_APPLIED,
    changes.SetBitmap: _RESHAPE | Policy.NEEDS_SETTLED_SIZE,
    changes.TrustBitmap: Policy.NEEDS_APPLIED,
    changes.SplitMember: Policy.NEEDS_APPLIED | Policy.NEEDS_SETTLED_SIZE | Policy.NEEDS_IDLE,
    changes.CompleteSplit: Policy.NEEDS_APPLIED,
    changes.SetSnapshotReader: Policy.RECORD_NOOP,
    changes.ForgetSnapshot: Policy.NONE,
    changes.CancelRepair: Policy.NO_RETRY_RECORD,
    changes.RaiseBlockSize: Policy.NONE,
    changes.DeferFence: Policy.NO_RETRY_RECORD,
    changes.CompleteFence: Policy.NO_RETRY_RECORD | Policy.ALLOWED_IF_RELEASED,
    changes.CompactRoles: Policy.NO_RETRY_RECORD | Policy.NEEDS_APPLIED | Policy.CAUSES_SYNC,
    changes.SetSites: Policy.NO_RETRY_RECORD,
    changes.RestoreSuperblocks: Policy.RECORD_NOOP,
    changes.NoteBadSectors: Policy.NO_RETRY_RECORD,
    changes.BindVoter: Policy.CHANGES_VOTERS,
    changes.AddVoter: Policy.CHANGES_VOTERS,
    changes.RemoveVoter: Policy.CHANGES_VOTERS,
    changes.SetWitness: Policy.CHANGES_VOTERS | Policy.NO_RETRY_RECORD,
    changes.ForgetArray: Policy.NONE,
    changes.EraseDevice: Policy.RECORD_NOOP,
    changes.Reconfigure: Policy.NO_RETRY_RECORD,
    changes.ForgetWriter: Policy.NO_RETRY_RECORD,
    changes.SetRestart: Policy.NO_RETRY_RECORD,
    changes.TransferWriter: Policy.NONE,
}


def policy_of(change: changes.Change) -> Policy:
    row = POLICIES[type(change)]
    return row if isinstance(row, Policy) else row(change)
