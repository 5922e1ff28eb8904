"""State transitions of an array: each change gives a new state or a refusal.

* A change is atomic and idempotent. A change without effect returns the same state object.
* The last in-sync copy of any data is never failed or removed.
* A spare starts recovering in the commit that vacates a role, or that ends a bitmap resync (the
  resync of the chunks that dead nodes left dirty). After an I/O error, it waits until the writer
  has reached it (`copies/returns.py`).
* No recovery starts during a bitmap resync. The dead nodes' bits may then exist only in the
  writer's bitmap slot, which md clears as it recovers. `--pause` and `--readonly` also wait for
  that resync, because the state does not record where the bits are.
* In a paused or read-only array, no sync runs and spares wait. The checkpoint is kept, so the sync
  resumes there. A stop clears the read-only flag.
* `Member.bitmap_covered` on a faulty or removed member means that the bitmaps record every write
  that it has missed (`re_add.py`). `Member.version_at_failure` exposes an older image of the disk.
* While a re-add depends on the bitmaps, the slot of a cleanly stopped node is kept as dirty. The
  slot moves to a placeholder incarnation, so that the node can run the array again.
"""

from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, replace
from typing import Any

from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState, BitmapSlot, Member, MemberState, SyncKind
from mdcluster.core.model.cures import (
    DEVICE,
    Hint,
    mdcadm,
    run_first,
    start_arguments,
    stop_arguments,
)
from mdcluster.core.model.ids import (
    MEMBERS_MAX,
    NODES_MAX,
    ZERO_VERSION,
    CommitVersion,
    DeviceId,
    Incarnation,
)
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules import re_add, site_loss, site_placement, snapshots
from mdcluster.core.rules.adoption import adoption_problem, release_array, release_refusal
from mdcluster.core.rules.bitmaps import set_bitmap, trust_bitmap
from mdcluster.core.rules.copies import returns
from mdcluster.core.rules.copies.older import with_way_back
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.creation import create, creation_problem, device_problem, to_member
from mdcluster.core.rules.exclusive import keep_started_only_on_owners, nodes_to_stop
from mdcluster.core.rules.forks import keep_other_half, resolves_fork
from mdcluster.core.rules.geometry import (
    awaits_re_add,
    has_redundancy,
    shares_last_copy,
    survives_without,
)
from mdcluster.core.rules.hints import add_mirror_command, already_member_hint
from mdcluster.core.rules.placement import mark_started_on, mark_stopped_on
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.rules.protected_caches import set_protected_cache
from mdcluster.core.rules.renaming import rename
from mdcluster.core.rules.replacement import promote_replacement, replacement_for
from mdcluster.core.rules.reshape import compact_roles, complete_resize, set_raid_disks, set_size
from mdcluster.core.rules.statecheck import DEVICE_NUMBERS_MAX, SLOTS_MAX, validate
from mdcluster.core.rules.sync import bad_sectors, crash_repair, mismatches, scrubs, trust, unowned
from mdcluster.core.rules.sync.operations import (
    begin_sync,
    cancel_scrub,
    end_obsolete_sync,
    end_sync,
    note_checkpoint,
    rewind_recoveries,
    without_scrub,
)

INVALID_STATE_MESSAGE = (
    "internal error: the change would produce an invalid state (please report this)"
)
"""An invalid state is refused with this text. An exception would crash each writer in turn."""


@dataclass(frozen=True, slots=True)
class _ChangeContext:
    others: tuple[ArrayState, ...]  # the cluster's other arrays
    prepared: tuple[Incarnation, ...]  # the incarnations that are ready to run the array
    force: bool
    on_members: CommitVersion  # the version known to be on all members


def apply_change(
    state: ArrayState | None,
    change: changes.ArrayChange,
    *,
    others: Iterable[ArrayState],
    prepared: tuple[Incarnation, ...] = (),
    force: bool = False,
    on_members: CommitVersion = ZERO_VERSION,
    now_s: int = 0,
) -> ArrayState | Refusal:
    """Return the new state, the same object if nothing changes, or a refusal.

    `others` are the cluster's other arrays, across which names and devices must be unique.
    `prepared` are the incarnations that are ready to run a new or starting array. Every non-faulty
    member's superblock has at least version `on_members`. `now_s` is the Unix time for
    `updated_s`.
    """
    context = _ChangeContext(tuple(others), prepared, force, on_members)
    result: ArrayState | Refusal
    if isinstance(change, changes.CreateArray):
        result = _create(state, change, context)
    elif isinstance(change, changes.AdoptArray):
        result = _adopt(state, change, context)
    elif state is None:
        result = Refusal(
            Code.NOT_FOUND, f"there is no array with UUID {change.array} in this cluster"
        )
    elif why := release_refusal(state, change) or _paused_or_readonly_refusal(state, change):
        result = why
    elif state.sync_only and unowned.needs_stopped_array(change):
        result = Refusal(Code.BUSY, f"{state.name} is being synced without an owner; try again")
    else:
        refusal = snapshots.snapshot_refusal(state, change, force)
        # Some changes interrupt an automatic repair. Outside a dry run, it has already stopped.
        interrupts = Policy.REFUSED_DURING_SYNC in policy_of(change)
        idle = scrubs.give_way(state) if interrupts else state
        result = refusal or _HANDLERS[type(change)](idle, change, context)
    if isinstance(result, Refusal):
        return result
    if result is state:
        return state
    result = scrubs.follow(state, _apply_consequences(result), change)
    result = trust.follow(state, result, change)
    if problems := validate(result):
        return conflict(f"{result.name}: {INVALID_STATE_MESSAGE}: {'; '.join(problems)}")
    return replace(result, updated_s=now_s) if now_s else result


# --- creating, starting and stopping ---------------------------------------------------------


def _create(
    state: ArrayState | None, change: changes.CreateArray, context: _ChangeContext
) -> ArrayState | Refusal:
    if state is not None:
        return conflict(
            f"cannot create {change.name!r}: UUID {change.array} belongs to array {state.name}"
        )
    problem = creation_problem(change, context.others, context.force)
    return problem or _with_running_nodes(create(change), context.prepared)


def _adopt(
    state: ArrayState | None, change: changes.AdoptArray, context: _ChangeContext
) -> ArrayState | Refusal:
    if state is not None and resolves_fork(change):
        return keep_other_half(state, change, context.others)
    known = context.others if state is None else (*context.others, state)
    problem = adoption_problem(change, known)
    return problem or _with_running_nodes(change.state, context.prepared)


def _start(
    state: ArrayState, change: changes.StartArray, context: _ChangeContext
) -> ArrayState | Refusal:
    if change.readonly and state.running and not state.readonly:
        return conflict(
            Hint(f"{state.name} is already running; run ", mdcadm("--readonly", state.name))
        )
    if change.sync_only and (state.active or not unowned.is_unowned(state)):
        return conflict(f"{state.name} has an owner, is shared, or was stopped")
    started = mark_started_on(state, change.node)
    if change.sync_only or state.kept_stopped:
        started = replace(started, sync_only=change.sync_only, kept_stopped=False)
    if change.readonly and not state.readonly:
        started = replace(started, readonly=True)
    if context.force and not state.running:
        # A forced start may use an outdated disk, which lacks bits and data that others have.
        started = _require_full_recovery(_restart_recoveries(started))
        if shares_last_copy(started):
            started = _resync_all(started)
    return _with_running_nodes(started, context.prepared)


def _stop(
    state: ArrayState, change: changes.StopArray, context: _ChangeContext
) -> ArrayState | Refusal:
    if change.node is None and state.exclusive and not state.kept_stopped:
        state = replace(state, kept_stopped=True)
    if not state.active:
        return state
    for incarnation in state.running:
        if change.node in (None, incarnation.node):
            state = _without_running_node(state, incarnation)
    return mark_stopped_on(state, change.node)


def _set_exclusive(
    state: ArrayState, change: changes.SetExclusive, context: _ChangeContext
) -> ArrayState:
    for incarnation in nodes_to_stop(state, change):
        state = _without_running_node(state, incarnation)
    return state if change.on == state.exclusive else replace(state, exclusive=change.on)


def _restore_superblocks(
    state: ArrayState, change: changes.RestoreSuperblocks, context: _ChangeContext
) -> ArrayState | Refusal:
    if state.running:
        return Refusal(
            Code.CONFLICT, f"{state.name} is running", run_first(*stop_arguments(state.name))
        )
    for named in change.members:
        if state.member(named.device) not in state.writable:
            return _no_such_device(state, named.device, "restore the superblock of")
    return state


def _raise_block_size(
    state: ArrayState, change: changes.RaiseBlockSize, context: _ChangeContext
) -> ArrayState:
    larger = change.block_bytes > state.block_bytes
    return replace(state, block_bytes=change.block_bytes) if larger else state


# --- read-only and paused arrays -----------------------------------------------------------------

_BITMAP_RESYNC_REFUSAL = (
    "a bitmap resync is running after a node failure; try again when it is done"
)


def _paused_or_readonly_refusal(state: ArrayState, change: changes.ArrayChange) -> Refusal | None:
    if not (state.sync_blocked and Policy.CAUSES_SYNC in policy_of(change)):
        return None
    if state.readonly:
        return conflict(Hint(f"{state.name} is read-only; ", run_first("--readwrite", state.name)))
    return conflict(Hint(f"{state.name} is paused; ", run_first("--resume", state.name)))


def _set_readonly(
    state: ArrayState, change: changes.SetReadonly, context: _ChangeContext
) -> ArrayState | Refusal:
    if change.on == state.readonly:
        return state
    if not state.active or state.sync_only:
        start = start_arguments(state.name, exclusive=state.exclusive)
        if change.on and not state.exclusive:
            return conflict(
                Hint(f"{state.name} is stopped; start it with ", mdcadm(*start, "--readonly"))
            )
        return conflict(Hint(f"{state.name} is stopped; ", run_first(*start)))
    if change.on and state.old_size_sectors is not None:
        return Refusal(
            Code.BUSY, f"{state.name}: a resize has not reached every node yet; try again"
        )
    if change.on and is_resyncing_dead_nodes(state):
        return Refusal(
            Code.BUSY, f"{state.name}: cannot be made read-only now: {_BITMAP_RESYNC_REFUSAL}"
        )
    return replace(state, readonly=change.on)


def _set_paused(
    state: ArrayState, change: changes.SetPaused, context: _ChangeContext
) -> ArrayState | Refusal:
    if change.on == (state.paused_since_s > 0):
        return state
    if change.on and is_resyncing_dead_nodes(state):
        return Refusal(Code.BUSY, f"{state.name}: cannot be paused now: {_BITMAP_RESYNC_REFUSAL}")
    return replace(state, paused_since_s=max(change.now_s, 1) if change.on else 0)


# --- running nodes and their bitmap slots ------------------------------------------------------


def _with_running_nodes(
    state: ArrayState, incarnations: Iterable[Incarnation]
) -> ArrayState | Refusal:
    """Add `incarnations` to `running` until bitmap slots run out. Refuse only if none is added."""
    new = [incarnation for incarnation in incarnations if incarnation not in state.running]
    if new and state.active and not unused_slot_indexes(state):
        state = _without_reserved_slots(state)
    if new and state.active and not state.running and not unused_slot_indexes(state):
        state = _free_slots_by_full_resync(state)
    refusals = []
    for incarnation in new:
        joined = _with_running_node(state, incarnation)
        if isinstance(joined, Refusal):
            refusals.append(joined)
        else:
            state = joined
    return refusals[0] if refusals and len(refusals) == len(new) else state


def _with_running_node(state: ArrayState, incarnation: Incarnation) -> ArrayState | Refusal:
    if not state.is_started_on(incarnation.node):
        return conflict(f"{state.name}: {incarnation.node} cannot join a stopped array")
    if state.slot_of(incarnation) is not None and _rejoin_awaits_resync(state):
        return Refusal(
            Code.BUSY,
            f"{state.name}: {incarnation.node} cannot rejoin until its previous bitmap has been "
            "resynced",
        )
    state = replace(
        state,
        slots=tuple(
            _as_orphaned_slot(s) if s.incarnation == incarnation else s for s in state.slots
        ),
    )
    free = unused_slot_indexes(state)
    if not free or len(state.running) >= NODES_MAX:
        return Refusal(
            Code.LIMIT,
            f"{state.name}: no bitmap slot is free for {incarnation.node}: all {_slots_max(state)} "
            "are in use or awaiting a resync",
        )
    join_epoch = state.last_join_epoch + 1
    slots = sorted(
        (*state.slots, BitmapSlot(free[0], incarnation, join_epoch=join_epoch)),
        key=lambda slot: slot.index,
    )
    return replace(
        state, slots=tuple(slots), running=(*state.running, incarnation), last_join_epoch=join_epoch
    )


def _rejoin_awaits_resync(state: ArrayState) -> bool:
    """A sync names the slots by their owners, so a slot gets no placeholder while one can run.
    Half of the slots stay free, in case a node keeps leaving."""
    has_room = 2 * len(unused_slot_indexes(state)) > _slots_max(state)
    return bool(state.running) and not (state.sync_blocked and state.sync is None and has_room)


def _slots_max(state: ArrayState) -> int:
    return min(SLOTS_MAX, state.slot_count)


def unused_slot_indexes(state: ArrayState) -> list[int]:
    used = {*state.reserved_slots, *(slot.index for slot in state.slots)}
    return [index for index in range(_slots_max(state)) if index not in used]


def _without_reserved_slots(state: ArrayState) -> ArrayState:
    """Free the slots that are reserved for re-adds. Absent members then need a full recovery."""
    recovering = any(m.bitmap_covered and m.state is MemberState.RECOVERING for m in state.members)
    return state if recovering or not state.reserved_slots else _require_full_recovery(state)


def _free_slots_by_full_resync(state: ArrayState) -> ArrayState:
    return _resync_all(replace(state, slots=()))


def _resync_all(state: ArrayState) -> ArrayState:
    """Schedule a full resync and restart all recoveries, because members may differ anywhere."""
    resync = 0 if has_redundancy(state) else None
    return _require_full_recovery(
        replace(_restart_recoveries(state), sync=None, resync_sectors=resync)
    )


def _restart_recoveries(state: ArrayState) -> ArrayState:
    members = tuple(
        replace(m, bitmap_covered=False, recovery_sectors=0)
        if m.state is MemberState.RECOVERING
        else m
        for m in state.members
    )
    recovers = state.sync is not None and state.sync.kind is SyncKind.RECOVER
    return replace(state, members=members, sync=None if recovers else state.sync)


def _remove_running_node(
    state: ArrayState, change: changes.RemoveRunningNode, context: _ChangeContext
) -> ArrayState | Refusal:
    return (
        _without_running_node(state, change.incarnation)
        if _matches_join_epoch(state, change)
        else state
    )


def _matches_join_epoch(
    state: ArrayState, change: changes.RemoveRunningNode | changes.EndIncarnation
) -> bool:
    """Return whether the incarnation runs the array and has not restarted it since the proposal."""
    slot = state.slot_of(change.incarnation)
    same_epoch = not change.join_epoch or (
        slot is not None and slot.join_epoch == change.join_epoch
    )
    return change.incarnation in state.running and same_epoch


def _without_running_node(state: ArrayState, incarnation: Incarnation) -> ArrayState:
    """Remove a cleanly stopped incarnation, and free its bitmap slot unless the bits are needed.

    A re-add may need the bits. So may a running sync, if the slot holds copies of dead nodes' bits.
    """
    merged = state.sync is not None and any(slot.dirty for slot in state.slots)
    keep = merged or any(member.bitmap_covered for member in (*state.members, *state.removed))
    slots: list[BitmapSlot] = []
    for slot in state.slots:
        if slot.incarnation != incarnation or slot.dirty:
            slots.append(slot)
        elif keep:
            slots.append(_as_orphaned_slot(slot))
    stopped = replace(
        state, slots=tuple(slots), running=_without_incarnation(state.running, incarnation)
    )
    # A failed member that lost its write cache may still have bits that other members cleared.
    lost = any(m.bitmap_covered and m.io_error for m in (*state.members, *state.removed))
    return _reserve_dirty_slots(stopped) if lost else stopped


def _as_orphaned_slot(slot: BitmapSlot) -> BitmapSlot:
    """Mark the slot dirty and give it a placeholder owner, so the node can get a new slot."""
    former = Incarnation(slot.incarnation.node, f"{slot.incarnation.boot_id}~{slot.index}")
    return replace(slot, incarnation=former, dirty=True)


def _end_incarnation(
    state: ArrayState, change: changes.EndIncarnation, context: _ChangeContext
) -> ArrayState | Refusal:
    if not _matches_join_epoch(state, change):
        return state
    if not state.trusts_bitmap:
        return _resync_all(_without_running_node(state, change.incarnation))
    slots = tuple(
        replace(s, dirty=True) if s.incarnation == change.incarnation else s for s in state.slots
    )
    ended = replace(
        state, slots=slots, running=_without_incarnation(state.running, change.incarnation)
    )
    if state.sync is not None and state.sync.kind is SyncKind.RECOVER:
        ended = replace(ended, sync=None)  # the dead node's dirty chunks are resynced first
    if awaits_re_add(state):  # the node's last writes may have reached only the failed member
        ended = _reserve_dirty_slots(ended)
    if change.lost_bits:
        ended = crash_repair.after_bitmap_loss(ended, change.unsent_failures)
    return site_loss.mark_site_loss(ended, change.unsent_failures)


def _without_incarnation(
    incarnations: tuple[Incarnation, ...], gone: Incarnation
) -> tuple[Incarnation, ...]:
    return tuple(incarnation for incarnation in incarnations if incarnation != gone)


# --- members -----------------------------------------------------------------------------------


def _recover_first_hint(state: ArrayState) -> Hint:
    cure = add_mirror_command(state).then("--wait", state.name)
    return Hint("let another member recover first: ", cure)


def _fail_member(
    state: ArrayState, change: changes.FailMember, context: _ChangeContext
) -> ArrayState | Refusal:
    member = state.member(change.device)
    if member is None:
        return _no_such_device(state, change.device, "set faulty")
    # While the split is in progress, the snapshot may be incomplete.
    if state.is_splitting and state.is_snapshot_member(change.device):
        return snapshots.without_snapshot(state, by_bitmap=not change.rewritten)
    if member.state is MemberState.FAULTY:
        overrules = member.io_error and not change.io_error  # `--fail` disables automatic re-adds
        return state.with_member(replace(member, io_error=False)) if overrules else state
    if change.bad_sectors:
        member = bad_sectors.with_bad_sectors(state, member, change.bad_sectors)
    if not survives_without(state, change.device):
        return Refusal(
            Code.LAST_COPY,
            f"{state.name}: cannot set {change.device} faulty: it has the last copy in sync "
            "of some data",
            with_way_back(_recover_first_hint(state), state),
        )
    failed = replace(
        re_add.with_re_add_fields(state, member, change),
        role=-1,
        state=MemberState.FAULTY,
        recovery_sectors=0,
        replacement=False,
        version_at_failure=re_add.version_at_failure(member, context.on_members),
        version_at_re_add=ZERO_VERSION,
        io_error=change.io_error,
    )
    may_return = change.io_error and not change.rewritten
    if member.role < 0 and may_return:
        failed = returns.as_failed_spare(failed)
    if failed.bitmap_covered:  # a dead node's last bits may have reached only this member
        state = _reserve_dirty_slots(state)
    if member.state is MemberState.IN_SYNC:
        state = rewind_recoveries(promote_replacement(state, member))
    return without_scrub(state).with_member(failed)


def _defer_fence(
    state: ArrayState, change: changes.DeferFence, context: _ChangeContext
) -> ArrayState | Refusal:
    if change.incarnation not in state.running:
        return state
    for member in (m for m in state.writable if m.device in change.devices):
        failure = changes.FailMember(state.uuid, member.device, "", io_error=True, site_loss=True)
        failed = _fail_member(state, failure, context)
        if isinstance(failed, Refusal):
            return failed
        state = failed
    return site_loss.defer_fence(state, change)


def _split_member(
    state: ArrayState, change: changes.SplitMember, context: _ChangeContext
) -> ArrayState | Refusal:
    snapshot = snapshots.new_snapshot(state, change, context.others, context.force)
    if isinstance(snapshot, Refusal):
        return snapshot
    failed = _fail_member(state, changes.FailMember(state.uuid, change.device, "split"), context)
    return failed if isinstance(failed, Refusal) else replace(failed, snapshot=snapshot)


def _reserve_dirty_slots(state: ArrayState) -> ArrayState:
    dirty = {slot.index for slot in state.slots if slot.dirty}
    return replace(state, reserved_slots=tuple(sorted(dirty | {*state.reserved_slots})))


def _remove(
    state: ArrayState, change: changes.RemoveMember, context: _ChangeContext
) -> ArrayState | Refusal:
    member = state.member(change.device)
    if member is None:
        return _no_such_device(state, change.device, "remove")
    if member.state not in (MemberState.FAULTY, MemberState.SPARE):
        if state.active or state.running:
            return conflict(
                Hint(
                    f"{state.name}: hot remove failed for {change.device}: Device or resource busy "
                    f"(it is {member.state.label}); ",
                    run_first(state.name, "--fail", change.device)
                    if survives_without(state, change.device)
                    else Hint("it has the last copy of some data, so ", _recover_first_hint(state)),
                )
            )
        failed = _fail_member(
            state, changes.FailMember(state.uuid, change.device, "removed"), context
        )
        if isinstance(failed, Refusal):
            return failed
        state, member = failed, replace(member, bitmap_covered=False)
    left = tuple(m for m in state.members if m.device != change.device)
    removed = (*state.removed, member) if member.bitmap_covered else state.removed
    return replace(state, members=left, removed=removed[-state.raid_disks :])


def _add(
    state: ArrayState, change: changes.AddMember, context: _ChangeContext
) -> ArrayState | Refusal:
    new = change.member
    present = state.member(new.device)
    if present is not None:
        why = already_member_hint(state, present, new.path)
        return conflict(why).prefixed(f"{state.name}: cannot add the device")
    if len(state.members) >= MEMBERS_MAX:
        return Refusal(
            Code.LIMIT,
            f"{state.name}: cannot add {new.path}: the array has the maximum of {MEMBERS_MAX} "
            "members",
            run_first(state.name, "--remove", DEVICE),
        )
    if problem := device_problem(new, state.used_sectors, context.others):
        return problem.prefixed(f"{state.name}: cannot add the device")
    number = _unused_device_number(state)
    spare = to_member(new, number, -1, MemberState.SPARE)
    state = replace(
        state,
        members=(*state.members, spare),
        removed=tuple(m for m in state.removed if m.device != new.device),
        next_dev_number=min(max(state.next_dev_number, number + 1), DEVICE_NUMBERS_MAX),
    )
    return _activate_spares(state, reached={new.device})  # All nodes have just read its nonce.


def _unused_device_number(state: ArrayState) -> int:
    """Return a device number that was never used, or the lowest free number once those run out."""
    if state.next_dev_number < DEVICE_NUMBERS_MAX:
        return state.next_dev_number
    used = {m.number for m in (*state.members, *state.removed)}
    return next(number for number in range(DEVICE_NUMBERS_MAX) if number not in used)


def _re_add(
    state: ArrayState, change: changes.ReAddMember, context: _ChangeContext
) -> ArrayState | Refusal:
    former = state.removed_member(change.device)
    member = state.member(change.device) or former
    refused = f"{state.name}: --re-add of {change.path or change.device} is not possible"
    if member is None:
        hint = Hint("run ", mdcadm(state.name, "--add", change.path or DEVICE))
        return Refusal(Code.NOT_FOUND, f"{refused}: it is not a member", hint)
    if former is not None and len(state.members) >= MEMBERS_MAX:
        cause = f"{refused}: the array has {MEMBERS_MAX} members"
        return Refusal(Code.LIMIT, cause, run_first(state.name, "--remove", DEVICE))
    if member.state is not MemberState.FAULTY:
        return conflict(f"{refused}: it is already {member.state.label}")
    if change.automatic and not _is_failed_by_io_error(state, change.device):
        return Refusal(Code.CONFLICT, f"{refused} automatically: an administrator took it out")
    if _in_bitmap_resync(state):
        return Refusal(Code.BUSY, f"{refused} now: {_BITMAP_RESYNC_REFUSAL}")
    if state.snapshot is not None and state.is_snapshot_member(change.device):
        return _start_recovery(replace(state, snapshot=None), member, state.snapshot.role)
    role = re_add.role_for_re_add(state, member, refused)
    if isinstance(role, Refusal):
        return role
    if former is not None:
        removed = tuple(m for m in state.removed if m is not former)
        members = tuple(sorted((*state.members, former), key=lambda m: m.number))
        state = replace(state, members=members, removed=removed)
    if change.write_mostly is not None:
        member = replace(member, write_mostly=change.write_mostly)
    member = replace(member, version_at_re_add=context.on_members)
    if role < 0:
        return state.with_member(
            replace(member, state=MemberState.SPARE, io_error=False, site_loss=False)
        )
    return _start_recovery(state, member, role)


def _is_failed_by_io_error(state: ArrayState, device: DeviceId) -> bool:
    member = state.member(device)
    return member is not None and member.io_error


def _replace(
    state: ArrayState, change: changes.ReplaceMember, context: _ChangeContext
) -> ArrayState | Refusal:
    if change.by and state.member(change.device) in returns.role_holders(Copies(state)):
        taken = _activate_spares(state, reached={change.by})
        if taken is not state:
            return taken
    new = replacement_for(state, change)
    if isinstance(new, Refusal):
        return new
    if (
        new not in state.members
        and not context.force
        and (why := site_placement.site_conflict(state, new))
    ):
        return Refusal(Code.NEEDS_FORCE, f"{state.name}: {why}", "use --force to replace it anyway")
    if _in_bitmap_resync(state):
        return Refusal(
            Code.BUSY, f"{state.name}: cannot replace {change.device} now: {_BITMAP_RESYNC_REFUSAL}"
        )
    return state if new in state.members else _start_recovery(state, new, new.role)


def _start_recovery(state: ArrayState, member: Member, role: int) -> ArrayState:
    """Start the member's recovery in `role`, and end any sync that began without the member."""
    joined = replace(member, role=role, state=MemberState.RECOVERING, io_error=False)
    return re_add.begin_member_recovery(replace(state, sync=None), joined)


def _mark_sync_stuck(
    state: ArrayState, change: changes.MarkSyncStuck, context: _ChangeContext
) -> ArrayState:
    if state.sync is None or state.sync.serial != change.serial or state.sync.stuck:
        return state
    return replace(state, sync=replace(state.sync, stuck=True))


def _in_bitmap_resync(state: ArrayState) -> bool:
    return state.sync is not None and state.sync.kind is SyncKind.BITMAP


def is_resyncing_dead_nodes(state: ArrayState) -> bool:
    """Return whether a bitmap resync runs, so dead nodes' bits may be only in the writer's slot."""
    return bool(state.running) and _in_bitmap_resync(state)


def _no_such_device(state: ArrayState, device: DeviceId, verb: str) -> Refusal:
    return Refusal(
        Code.NOT_FOUND, f"{state.name}: cannot {verb} {device}: No such device in this array"
    )


# --- automatic consequences of every change ------------------------------------------------------


def _apply_consequences(state: ArrayState) -> ArrayState:
    state = keep_started_only_on_owners(state)
    if not state.running:
        state = trust_bitmap(complete_resize(state))  # no node can still use the old size or bitmap
    state = mismatches.clip_to_array(bad_sectors.clip_to_array(state))
    state = _activate_spares(_expire_bitmap_re_adds(state))  # An expired member holds no role.
    state = end_obsolete_sync(_free_unneeded_slots(_expire_bitmap_re_adds(state)))
    return crash_repair.clear_finished_repair(re_add.clear_re_add_fields(state))


def _activate_spares(state: ArrayState, reached: Container[DeviceId] = ()) -> ArrayState:
    if state.released or state.sync_blocked or _in_bitmap_resync(state):
        return state
    while state.degraded and (choice := returns.next_spare(Copies(state), reached)):
        spare, role = choice
        state = _start_recovery(state, spare.member, role)
    return state


def _expire_bitmap_re_adds(state: ArrayState) -> ArrayState:
    """Require a full recovery for absent members that can no longer be re-added by the bitmaps."""
    absent = [m for m in (*state.members, *state.removed) if m.state is MemberState.FAULTY]
    covered = [m.device for m in absent if re_add.is_covered_by_bitmaps(state, m)]
    return state if len(covered) == len(absent) else _require_full_recovery(state, keep=covered)


def _require_full_recovery(state: ArrayState, keep: Container[DeviceId] = ()) -> ArrayState:
    members = tuple(
        replace(m, bitmap_covered=False)
        if m.state is MemberState.FAULTY and m.device not in keep
        else m
        for m in state.members
    )
    removed = tuple(m for m in state.removed if m.device in keep)
    return _free_unneeded_slots(replace(state, members=members, removed=removed))


def _free_unneeded_slots(state: ArrayState) -> ArrayState:
    needed = any(member.bitmap_covered for member in (*state.members, *state.removed))
    return state if needed or not state.reserved_slots else replace(state, reserved_slots=())


_HANDLERS: dict[type, Callable[[ArrayState, Any, _ChangeContext], ArrayState | Refusal]] = {
    changes.StartArray: _start,
    changes.StopArray: _stop,
    changes.SetExclusive: _set_exclusive,
    changes.SetReadonly: _set_readonly,
    changes.SetPaused: _set_paused,
    changes.ReleaseArray: lambda state, _, context: release_array(state, context.force),
    changes.RenameArray: lambda state, change, context: rename(state, change, context.others),
    changes.FailMember: _fail_member,
    changes.RemoveMember: _remove,
    changes.AddMember: _add,
    changes.ReAddMember: _re_add,
    changes.ReplaceMember: _replace,
    changes.SplitMember: _split_member,
    changes.CompleteSplit: lambda state, change, _: snapshots.complete_split(state, change),
    changes.SetSnapshotReader: lambda state, change, _: snapshots.set_snapshot_reader(
        state, change
    ),
    changes.ForgetSnapshot: lambda state, *_: snapshots.without_snapshot(state),
    changes.AddRunningNode: lambda state, change, _: _with_running_nodes(
        state, (change.incarnation,)
    ),
    changes.RemoveRunningNode: _remove_running_node,
    changes.EndIncarnation: _end_incarnation,
    changes.BeginSync: lambda state, change, _: begin_sync(state, change),
    changes.Checkpoint: lambda state, change, _: note_checkpoint(state, change),
    changes.EndSync: lambda state, change, _: end_sync(state, change),
    changes.CancelScrub: lambda state, change, _: (
        scrubs.give_way(state) if change.background else cancel_scrub(state)
    ),
    changes.ResumeScrub: lambda state, *_: scrubs.resume(state),
    changes.SetCheckWindow: lambda state, change, _: scrubs.set_window(state, change),
    changes.MarkSyncStuck: _mark_sync_stuck,
    changes.BumpEventCount: lambda state, *_: state,
    changes.RestoreSuperblocks: _restore_superblocks,
    changes.SetRaidDisks: lambda state, change, context: set_raid_disks(
        state, change, context.force
    ),
    changes.SetSize: lambda state, change, _: set_size(state, change),
    changes.CompleteResize: lambda state, *_: complete_resize(state),
    changes.SetBitmap: lambda state, change, _: set_bitmap(state, change),
    changes.TrustBitmap: lambda state, *_: trust_bitmap(state),
    changes.CancelRepair: lambda state, *_: crash_repair.cancel_repair(state),
    changes.NoteBadSectors: lambda state, change, _: bad_sectors.note_bad_sectors(state, change),
    changes.RaiseBlockSize: _raise_block_size,
    changes.SetProtectedCache: lambda state, change, _: set_protected_cache(state, change),
    changes.DeferFence: _defer_fence,
    changes.CompleteFence: lambda state, change, _: site_loss.complete_fence(state, change),
    changes.CompactRoles: lambda state, *_: (
        compact_roles(state) if re_add.may_compact_roles(state) else state
    ),
    changes.SetSites: lambda state, change, _: site_placement.set_sites(state, change),
}
