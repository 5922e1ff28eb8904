"""Forks: two halves of one array that were each used without the other.

Every member stores the last commit that reached it. `Member.version_at_failure` grows with each
failure and survives a re-add, and device numbers are not reused. So a later state records every
failure and removal in an earlier state. Otherwise the two have diverged (docs/adr/members.md).
"""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import AdoptArray
from mdcluster.core.model.cluster import (
    ArrayEntry,
)
from mdcluster.core.model.cures import run_first, stop_arguments
from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.snapshots import snapshot_conflict
from mdcluster.core.rules.statecheck import DEVICE_NUMBERS_MAX, validate


def is_forked(other: ArrayEntry, current: ArrayEntry) -> bool:
    """Return whether neither commit descends from the other, so each may have unique writes."""
    theirs, ours = other.state, current.state
    if (theirs.uuid, theirs.created_s) != (ours.uuid, ours.created_s):
        return False
    if not _has_dropped_member_of(other, current):
        return False
    return other.version <= current.version or _has_dropped_member_of(current, other)


def _has_dropped_member_of(one: ArrayEntry, other: ArrayEntry) -> bool:
    """Return whether `one` has dropped a member, while `other` still lists it as in sync."""
    for member in other.state.in_sync:
        known = _member_or_removed(one.state, member)
        if known is None:
            dropped = member.number < one.state.next_dev_number < DEVICE_NUMBERS_MAX
        elif known.version_at_failure == member.version_at_failure == ZERO_VERSION:
            dropped = known.state is MemberState.FAULTY and not _descends_from(other, one)
        else:
            dropped = (
                known.state is not MemberState.IN_SYNC
                and known.version_at_failure > member.version_at_failure
            )
        if dropped:
            return True
    return False


def _descends_from(later: ArrayEntry, earlier: ArrayEntry) -> bool:
    """Return whether `later` comes after `earlier`, for when `version_at_failure` cannot tell.

    That field stays zero after a failure right after `--create`. The evidence is then that `later`
    lists `earlier`'s last proposal, or has a failure from `earlier`'s term or a higher one.
    """
    knows = any(proposal in later.recent_proposals for proposal in earlier.recent_proposals[-1:])
    listed = (_member_or_removed(later.state, member) for member in earlier.state.in_sync)
    return any(
        knows or m.version_at_failure.term >= earlier.version.term for m in listed if m is not None
    )


def _member_or_removed(state: ArrayState, member: Member) -> Member | None:
    return state.member(member.device) or state.removed_member(member.device)


def state_of_half(state: ArrayState, members: Iterable[Member]) -> ArrayState:
    """Return one side of a split brain: a stopped array of only `members`, with no bitmap slots."""
    may_differ = bool(state.slots) or state.resync_sectors is not None
    return replace(
        state,
        members=tuple(members),
        removed=(),
        resync_sectors=0 if may_differ else None,
        sync=None,
        slots=(),
        reserved_slots=(),
        running=(),
        active=False,
        readonly=False,
        started_on=(),
        stopped_on=(),
        snapshot=None,
        deferred_fences=(),
        sync_only=False,
    )


def resolves_fork(change: AdoptArray) -> bool:
    """Return whether this adoption resolves a split brain. Only then is `change.state` stopped."""
    return not change.state.active


def keep_other_half(
    state: ArrayState, change: AdoptArray, others: Iterable[ArrayState]
) -> ArrayState | Refusal:
    """Resolve a split brain by replacing the array with the half in `change`, or refuse."""
    half, refused = change.state, f"cannot keep the other half of {state.name}"
    if state.active or state.running:
        cause = f"{refused} while the array is started"
        return Refusal(Code.BUSY, cause, run_first(*stop_arguments(state.name)))
    if state.snapshot is not None:
        return snapshot_conflict(state.snapshot)
    fits = half.uuid == state.uuid and len(change.paths) == len(half.members)
    if state.released or not fits or validate(half) or half != state_of_half(half, half.in_sync):
        return Refusal(Code.INVALID, f"{refused}: the request does not describe one")
    if all(half.member(member.device) for member in state.in_sync):
        return Refusal(Code.CONFLICT, f"{refused}: the array already consists of those members")
    for other in others:
        if taken := next((m.device for m in half.members if other.member(m.device)), None):
            return Refusal(Code.CONFLICT, f"{refused}: {taken} is a member of {other.name}")
    return replace(
        half,
        name=state.name,
        set_name=state.set_name,
        exclusive=state.exclusive,
        kept_stopped=state.kept_stopped,
        paused_since_s=state.paused_since_s,
        deferred_fences=state.deferred_fences,
        last_sync_serial=state.last_sync_serial,
        last_join_epoch=max(state.last_join_epoch, half.last_join_epoch),
        next_dev_number=max(state.next_dev_number, half.next_dev_number),
    )
