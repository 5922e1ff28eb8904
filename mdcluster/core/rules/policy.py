"""The policy for committing each kind of change: one row per class of `changes.Change`.

A row says when a change may run and how it is recorded. `arrays.py` and `cluster/voters.py` compute
the new state, and `writer/commit/round_planner.py` chooses the round before the commit.
"""

from collections.abc import Callable
from enum import Flag, auto
from typing import Any, Final

from mdcluster.core.model import changes


class Policy(Flag):
    NONE = 0
    COMMIT_EVEN_IF_NOOP = auto()
    """Even a no-op is committed, so that a late retry cannot undo a later command."""
    SAFE_TO_REPEAT = auto()
    """The change is safe to repeat, so its ID takes no room in `Entry.recent_proposals`."""
    PROBE_FIRST = auto()
    """All nodes test the member before validation, since the fault may be the reporter's own."""
    WAITS_FOR_APPLY = auto()
    """The change waits until every node has applied the array's earlier commits."""
    WAITS_FOR_UNBLOCK = auto()
    """The change waits for earlier commits that block writes, since md drains them to apply it."""
    WAITS_FOR_GROW = auto()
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
    REFUSED_DURING_SYNC = auto()
    """The change interrupts an automatic or resumed scrub, and is refused during any other sync."""


def _pause_policy(change: changes.SetPaused) -> Policy:
    on = Policy.STOPS_SYNC if change.on else Policy.NONE
    return on | Policy.COMMIT_EVEN_IF_NOOP | Policy.SAVES_CHECKPOINT


def _readonly_policy(change: changes.SetReadonly) -> Policy:
    on = Policy.STOPS_SYNC | Policy.WAITS_FOR_GROW if change.on else Policy.NONE
    return on | Policy.COMMIT_EVEN_IF_NOOP | Policy.SAVES_CHECKPOINT


def _fail_policy(change: changes.FailMember) -> Policy:
    origin = Policy.COMMIT_EVEN_IF_NOOP if change.seen_by is None else Policy.PROBE_FIRST
    return origin | Policy.ALLOWED_IF_RELEASED


_RESHAPE_POLICY: Final = (
    Policy.COMMIT_EVEN_IF_NOOP
    | Policy.WAITS_FOR_APPLY
    | Policy.CAUSES_SYNC
    | Policy.REFUSED_DURING_SYNC
)

POLICIES: Final[dict[type, Policy | Callable[[Any], Policy]]] = {
    changes.CreateArray: Policy.NONE,
    changes.AdoptArray: Policy.WAITS_FOR_APPLY,
    changes.ReleaseArray: Policy.ALLOWED_IF_RELEASED,
    changes.RenameArray: Policy.COMMIT_EVEN_IF_NOOP | Policy.WAITS_FOR_APPLY,
    changes.StartArray: Policy.COMMIT_EVEN_IF_NOOP,
    changes.StopArray: Policy.COMMIT_EVEN_IF_NOOP | Policy.SAVES_CHECKPOINT,
    changes.SetExclusive: Policy.COMMIT_EVEN_IF_NOOP | Policy.SAVES_CHECKPOINT,
    changes.SetReadonly: _readonly_policy,
    changes.SetPaused: _pause_policy,
    changes.FailMember: _fail_policy,
    changes.RemoveMember: Policy.NONE,
    changes.AddMember: Policy.WAITS_FOR_UNBLOCK,
    changes.ReAddMember: Policy.CAUSES_SYNC | Policy.WAITS_FOR_UNBLOCK,
    changes.ReplaceMember: Policy.CAUSES_SYNC,
    changes.AddRunningNode: Policy.NONE,
    changes.RemoveRunningNode: Policy.ALLOWED_IF_RELEASED,
    changes.EndIncarnation: Policy.ALLOWED_IF_RELEASED | Policy.SAVES_CHECKPOINT,
    changes.BeginSync: Policy.CAUSES_SYNC | Policy.WAITS_FOR_GROW | Policy.REFUSED_DURING_SYNC,
    changes.Checkpoint: Policy.SAFE_TO_REPEAT,
    changes.EndSync: Policy.NONE,
    changes.CancelScrub: Policy.COMMIT_EVEN_IF_NOOP,
    changes.ResumeScrub: Policy.SAFE_TO_REPEAT,
    changes.SetCheckWindow: Policy.COMMIT_EVEN_IF_NOOP | Policy.SAVES_CHECKPOINT,
    changes.MarkSyncStuck: Policy.SAFE_TO_REPEAT,
    changes.BumpEventCount: Policy.COMMIT_EVEN_IF_NOOP | Policy.SAFE_TO_REPEAT,
    changes.SetRaidDisks: _RESHAPE_POLICY,
    changes.SetSize: _RESHAPE_POLICY | Policy.WAITS_FOR_GROW,
    changes.CompleteResize: Policy.WAITS_FOR_APPLY,
    changes.SetBitmap: _RESHAPE_POLICY | Policy.WAITS_FOR_GROW,
    changes.TrustBitmap: Policy.WAITS_FOR_APPLY,
    changes.SplitMember: Policy.WAITS_FOR_APPLY
    | Policy.WAITS_FOR_GROW
    | Policy.REFUSED_DURING_SYNC,
    changes.CompleteSplit: Policy.WAITS_FOR_APPLY,
    changes.SetSnapshotReader: Policy.COMMIT_EVEN_IF_NOOP,
    changes.ForgetSnapshot: Policy.NONE,
    changes.CancelRepair: Policy.SAFE_TO_REPEAT,
    changes.RaiseBlockSize: Policy.NONE,
    changes.DeferFence: Policy.SAFE_TO_REPEAT,
    changes.CompleteFence: Policy.SAFE_TO_REPEAT | Policy.ALLOWED_IF_RELEASED,
    changes.CompactRoles: Policy.SAFE_TO_REPEAT | Policy.WAITS_FOR_APPLY | Policy.CAUSES_SYNC,
    changes.SetSites: Policy.SAFE_TO_REPEAT,
    changes.SetProtectedCache: Policy.COMMIT_EVEN_IF_NOOP,
    changes.RestoreSuperblocks: Policy.COMMIT_EVEN_IF_NOOP,
    changes.NoteBadSectors: Policy.SAFE_TO_REPEAT,
    changes.BindVoter: Policy.CHANGES_VOTERS,
    changes.AddVoter: Policy.CHANGES_VOTERS,
    changes.RemoveVoter: Policy.CHANGES_VOTERS,
    changes.SetWitness: Policy.CHANGES_VOTERS | Policy.SAFE_TO_REPEAT,
    changes.ForgetArray: Policy.NONE,
    changes.EraseDevice: Policy.COMMIT_EVEN_IF_NOOP,
    changes.Reconfigure: Policy.SAFE_TO_REPEAT,
    changes.ForgetWriter: Policy.SAFE_TO_REPEAT,
    changes.SetRestart: Policy.SAFE_TO_REPEAT,
    changes.SetSyncBudget: Policy.COMMIT_EVEN_IF_NOOP,
    changes.TransferWriter: Policy.NONE,
    changes.SetFailover: Policy.COMMIT_EVEN_IF_NOOP,
    changes.SetFailoverMode: Policy.COMMIT_EVEN_IF_NOOP,
    changes.MoveFailover: Policy.COMMIT_EVEN_IF_NOOP,
    changes.MoveGuests: Policy.COMMIT_EVEN_IF_NOOP,
    changes.Evacuate: Policy.COMMIT_EVEN_IF_NOOP,
    changes.SetDrained: Policy.COMMIT_EVEN_IF_NOOP,
    changes.AdvanceFailover: Policy.SAFE_TO_REPEAT,
    changes.RecordFence: Policy.SAFE_TO_REPEAT,
    changes.RecordHazards: Policy.SAFE_TO_REPEAT,
    changes.ClearFailures: Policy.COMMIT_EVEN_IF_NOOP,
}


def policy_of(change: changes.Change) -> Policy:
    row = POLICIES[type(change)]
    return row if isinstance(row, Policy) else row(change)
