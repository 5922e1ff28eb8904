"""State transitions of sync operations: start, checkpoint, end and cancellation.

* A sync ends as soon as it has nothing left to copy.
* A sync also ends when a member starts recovering, because md then recovers that member first. One
  recovery serves all such members, from the lowest position that any of them needs. An interrupted
  resync stays in `resync_sectors`, and continues afterwards.
* A node's death interrupts a recovery, since its dirty chunks are resynced first.
* A check or repair is interrupted when a member fails, another sync is needed, or no node runs the
  array. It stays due (`scrubs.py`, `crash_repair.py`), and its mismatch count is kept.
"""

from dataclasses import replace

from mdcluster.core.model.array import (
    SCRUB_KINDS,
    ActiveSync,
    ArrayState,
    CheckResult,
    Member,
    MemberState,
    SyncKind,
)
from mdcluster.core.model.changes import BeginSync, Checkpoint, EndSync
from mdcluster.core.model.cures import Hint, mdcadm, run_first, start_arguments
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules.geometry import (
    has_redundancy,
    may_scrub,
    needs_sync,
    sync_end_sectors,
    sync_positions_of,
)
from mdcluster.core.rules.hints import restore_mirror_hint, wait_for_sync_hint
from mdcluster.core.rules.replacement import fail_replaced_member
from mdcluster.core.rules.statecheck import MISMATCHED_SECTORS_MAX
from mdcluster.core.rules.sync import bad_sectors, mismatches, scrubs, trust
from mdcluster.core.rules.sync.crash_repair import advance_repair


def begin_sync(state: ArrayState, change: BeginSync) -> ArrayState | Refusal:
    if change.ranged and state.sync is not None and state.sync.kind is SyncKind.RECOVER:
        return _begin_range_repair(state)  # the interrupted recovery resumes afterwards
    refused = f"{state.name}: cannot start {sync_label(change.kind)}"
    if state.sync is not None:
        cause = f"{refused}: a {sync_label(state.sync.kind)} is running"
        return Refusal(Code.BUSY, cause, wait_for_sync_hint(state))
    if not state.active:
        hint = run_first(*start_arguments(state.name, exclusive=state.exclusive))
        return conflict(Hint(f"{refused}: the array is stopped; ", hint))
    if state.old_size_sectors is not None:
        return Refusal(Code.BUSY, f"{refused}: a resize has not reached every node yet; try again")
    recovering = _recovering_members(state)
    if recovering and change.kind not in (SyncKind.RECOVER, SyncKind.BITMAP):
        return Refusal(
            Code.BUSY,
            f"{refused}: {recovering[0].device} is still recovering",
            wait_for_sync_hint(state),
        )
    if change.ranged:
        return _begin_range_repair(state)
    first = state.repair_sectors if change.background else 0
    scrub_start = first if may_scrub(state) else None
    starts = {
        SyncKind.BITMAP: 0 if any(slot.dirty for slot in state.slots) else None,
        SyncKind.RESYNC: state.resync_sectors,
        SyncKind.RECOVER: min((m.recovery_sectors for m in recovering), default=None),
        SyncKind.CHECK: scrub_start,
        SyncKind.REPAIR: scrub_start,
    }
    start = starts[change.kind]
    if start is None:
        return _why_no_sync(state, change).prefixed(refused)
    if why := _why_invalid_repair(state, change):
        return why
    serial = state.last_sync_serial + 1
    if change.kind in SCRUB_KINDS and not change.background:
        state = replace(state, mismatched_sectors=0)
        state = bad_sectors.retry_unreadable(state)
    sync = ActiveSync(serial, change.kind, start, change.now_s, change.background)
    sync = replace(sync, trusted=change.trusted, listed_only=change.listed_only)
    return replace(state, sync=sync, last_sync_serial=serial)


def _why_invalid_repair(state: ArrayState, change: BeginSync) -> Refusal | None:
    if (change.trusted or change.listed_only) and change.kind is not SyncKind.REPAIR:
        return Refusal(Code.INVALID, f"{state.name}: only a repair takes --trust or --listed-only")
    if change.trusted and all(member.device != change.trusted for member in state.in_sync):
        cause = f"{state.name}: cannot trust {change.trusted}: it is not in sync"
        return Refusal(Code.CONFLICT, cause, "name a member that --detail shows as active")
    if change.trusted and state.repair_sectors is not None:
        cause = (
            f"{state.name}: --trust could undo writes until the repair after a crash has finished"
        )
        hint = "if a damaged member must not be copied meanwhile, set it faulty"
        return Refusal(Code.BUSY, cause, hint)
    if change.listed_only and not state.mismatches:
        hint = run_first("--action=check", state.name)
        return Refusal(Code.CONFLICT, f"{state.name}: no mismatches are listed", hint)
    return None


def _begin_range_repair(state: ArrayState) -> ArrayState | Refusal:
    if not bad_sectors.may_repair_range(state, during_recovery=state.sync is not None):
        return conflict(f"{state.name}: no repair of bad sectors is due")
    span, serial = bad_sectors.next_repair_range(state), state.last_sync_serial + 1
    start = sync_positions_of(state, span)[0]
    sync = ActiveSync(serial, SyncKind.REPAIR, start, background=True, span=(span,))
    return replace(state, sync=sync, last_sync_serial=serial)


def _why_no_sync(state: ArrayState, change: BeginSync) -> Refusal:
    due = needs_sync(state)
    if change.kind not in SCRUB_KINDS or not state.running:
        return (
            conflict("there is nothing to do")
            if state.running
            else conflict("no node runs the array")
        )
    if due is not None:
        return Refusal(Code.BUSY, f"a {sync_label(due)} is pending", wait_for_sync_hint(state))
    cause = "the array has no redundancy, so there is nothing to compare"
    return conflict(Hint(cause, "; first ", restore_mirror_hint(state)))


def cancel_scrub(state: ArrayState) -> ArrayState | Refusal:
    cancelled = scrubs.cancel(without_scrub(trust.withdraw(state)))
    if state.sync is None or cancelled is not state:
        return cancelled
    sync = sync_label(state.sync.kind)
    cause = f"{state.name}: cannot cancel {sync}: the members differ until it is complete"
    return conflict(Hint(cause, "; to suspend it, run ", mdcadm("--pause", state.name)))


def without_scrub(state: ArrayState) -> ArrayState:
    scrubbing = state.sync is not None and state.sync.kind in SCRUB_KINDS
    return replace(state, sync=None) if scrubbing else state


def note_checkpoint(state: ArrayState, change: Checkpoint) -> ArrayState | Refusal:
    sync, position = state.sync, change.position_sectors
    if sync is None or sync.serial != change.serial:
        return conflict(f"{state.name}: checkpoint for sync {change.serial}, which is not running")
    if not sync.position_sectors <= position <= sync_end_sectors(state):
        return conflict(
            f"{state.name}: checkpoint {position} is not within {sync.position_sectors} to "
            f"{sync_end_sectors(state)} sectors"
        )
    # A repair of bad sectors has no checkpoints, as its `EndSync` must report on its whole range.
    if position == sync.position_sectors or sync.span:
        return state
    state = mismatches.advance(advance_repair(state, position), position, change.mismatches)
    moved = replace(
        _with_mismatches(state, change.mismatched_sectors),
        sync=replace(sync, position_sectors=position, stuck=False),
    )
    if sync.kind is SyncKind.RESYNC:
        return replace(moved, resync_sectors=position)
    if sync.kind is not SyncKind.RECOVER:
        return moved
    for member in _recovering_members(state):
        valid = max(member.recovery_sectors, position)
        moved = moved.with_member(replace(member, recovery_sectors=valid))
    return moved


def end_sync(state: ArrayState, change: EndSync) -> ArrayState | Refusal:
    sync = state.sync
    if sync is None and change.serial == state.last_sync_serial:
        return state
    if sync is None or sync.serial != change.serial:
        return conflict(f"{state.name}: cannot end sync {change.serial}, which is not running")
    if sync.span:
        return bad_sectors.range_repaired(replace(state, sync=None), sync.span, change.unreadable)
    end = sync_end_sectors(state)
    state = mismatches.advance(advance_repair(state, end), end, change.mismatches)
    ended = replace(_with_mismatches(state, change.mismatched_sectors), sync=None)
    if sync.kind in SCRUB_KINDS and sync.started_s:  # release 0.2 recorded no `started_s`
        # A partial repair must not postpone the next scheduled check.
        partial = sync.listed_only and state.last_check
        started_s = partial.started_s if partial else sync.started_s
        result = CheckResult(sync.kind, started_s, ended.mismatched_sectors)
        ended = replace(ended, last_check=result)
    if sync.kind is not SyncKind.RECOVER:
        kept = tuple(s for s in state.slots if not (s.dirty and s.incarnation in change.slots))
        resync = None if sync.kind is SyncKind.RESYNC else state.resync_sectors
        return replace(ended, slots=kept, resync_sectors=resync)
    # All recovering members are complete, since adding one midway would have ended this sync.
    for member in _recovering_members(state):
        if member.replacement:
            ended = fail_replaced_member(ended, member)
        done = replace(
            member,
            state=MemberState.IN_SYNC,
            recovery_sectors=0,
            bitmap_covered=False,
            replacement=False,
            full_recovery=False,
        )
        ended = ended.with_member(done)
    return bad_sectors.retry_unreadable(ended)


def _with_mismatches(state: ArrayState, found_sectors: int) -> ArrayState:
    """Raise the mismatch count. It never drops, although a new writer may report fewer."""
    if state.sync is None or state.sync.kind not in SCRUB_KINDS or state.sync.background:
        return state
    known = max(state.mismatched_sectors, min(found_sectors, MISMATCHED_SECTORS_MAX))
    return replace(state, mismatched_sectors=known)


def _recovering_members(state: ArrayState) -> tuple[Member, ...]:
    return tuple(m for m in state.members if m.state is MemberState.RECOVERING)


def end_obsolete_sync(state: ArrayState) -> ArrayState:
    """End a sync that has nothing left to do, or whose array is paused or read-only."""
    if state.resync_sectors is not None and not has_redundancy(state):
        state = replace(rewind_recoveries(state), resync_sectors=None)
    if state.sync is None:
        return state
    if state.sync_blocked:
        return replace(state, sync=None)
    obsolete = {
        SyncKind.RESYNC: state.resync_sectors is None,
        SyncKind.RECOVER: not _recovering_members(state),
        SyncKind.BITMAP: not any(slot.dirty for slot in state.slots),
        SyncKind.CHECK: not may_scrub(state),
        SyncKind.REPAIR: not (
            bad_sectors.may_repair_range(state, during_recovery=True)
            if state.sync.span
            else may_scrub(state)
        ),
    }
    return replace(state, sync=None) if obsolete[state.sync.kind] else state


def rewind_recoveries(state: ArrayState) -> ArrayState:
    """Rewind all recoveries to `resync_sectors`, after an in-sync member has failed.

    Beyond that position, they may have copied data that only the failed member had.
    """
    equal_sectors = state.resync_sectors
    if equal_sectors is None:
        return state
    for member in _recovering_members(state):
        valid = min(member.recovery_sectors, equal_sectors)
        resume = min(member.resume_sectors, equal_sectors)
        state = state.with_member(replace(member, recovery_sectors=valid, resume_sectors=resume))
    if state.sync is not None and state.sync.kind is SyncKind.RECOVER:
        return replace(state, sync=None)
    return state
