"""Splitting a raid1 member off as a snapshot: `--split` and `--rejoin`.

A split is committed as a member failure. A node that drops a member completes no write until all
nodes have dropped it, so the member shows one point in time. The member stays in
the array as faulty, which protects it from other arrays and from `--zero-superblock`.
"""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState, BitmapMode, MemberState, Snapshot
from mdcluster.core.model.cures import NODE, Hint, run_first
from mdcluster.core.model.ids import NODES_MAX, ArrayId
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules.copies.records import trusted_number
from mdcluster.core.rules.creation import name_conflict
from mdcluster.core.rules.geometry import needs_sync, vacant_roles
from mdcluster.core.rules.hints import (
    add_mirror_command,
    end_snapshot_hint,
    restore_mirror_hint,
    wait_for_sync_hint,
)
from mdcluster.core.rules.statecheck import name_problem

_NO_SUCH_SNAPSHOT = Refusal(Code.NOT_FOUND, "the snapshot no longer exists")


def new_snapshot(
    state: ArrayState, change: changes.SplitMember, others: Iterable[ArrayState], force: bool
) -> Snapshot | Refusal:
    member, context = state.member(change.device), f"cannot split {state.name}"
    if problem := name_problem(change.name):
        return Refusal(Code.INVALID, problem).prefixed(context)
    if refusal := _why_not_split(state) or name_conflict(change.name, (state, *others)):
        return refusal.prefixed(context)
    if member is None or member.state is not MemberState.IN_SYNC:
        return conflict(
            f"{context}: {change.device} is not an active member; name one that is in sync"
        )
    if state.scrub and state.scrub.is_open and state.scrub.trusts(member.number):
        cause = f"{context}: an unfinished repair needs the data of {change.device}"
        return Refusal(Code.BUSY, cause, wait_for_sync_hint(state))
    if member.number == trusted_number(state):
        cause = f"{context}: {change.device} is trusted, and the other members may be damaged"
        repair = run_first("--action=repair", f"--trust={change.device}", state.name)
        return Refusal(Code.CONFLICT, cause, repair)
    if state.raid_disks == 2 and not force:
        cause = f"{context}: it would have no redundancy until the rejoin is complete"
        hint = Hint("add a third mirror with ", add_mirror_command(state), ", or use --force")
        return Refusal(Code.NEEDS_FORCE, cause, hint)
    return Snapshot(change.snapshot, change.name, member.device, member.role, change.now_s)


def _why_not_split(state: ArrayState) -> Refusal | None:
    if state.level != 1:
        return Refusal(Code.INVALID, "only a member of a raid1 holds a complete copy")
    if state.snapshot is not None:
        return snapshot_conflict(state.snapshot)
    if kind := state.sync.kind if state.sync else needs_sync(state):
        return Refusal(Code.BUSY, f"a {sync_label(kind)} is unfinished", wait_for_sync_hint(state))
    if state.degraded:
        return Refusal(Code.CONFLICT, "it is degraded", Hint("first ", restore_mirror_hint(state)))
    if state.raid_disks == 1:
        return Refusal(
            Code.LAST_COPY, "it has only one member", Hint("run ", add_mirror_command(state))
        )
    if not state.trusts_bitmap:
        return Refusal(
            Code.CONFLICT, "it has no bitmap", run_first("--grow", state.name, "--bitmap=internal")
        )
    return None


def snapshot_conflict(snapshot: Snapshot) -> Refusal:
    cause = f"{snapshot.device} is split off as snapshot {snapshot.name}"
    return Refusal(Code.CONFLICT, cause, end_snapshot_hint(snapshot))


def snapshot_refusal(state: ArrayState, change: changes.ArrayChange, force: bool) -> Refusal | None:
    if (
        isinstance(change, changes.ReAddMember | changes.ForgetSnapshot)
        and change.snapshot is not None
    ):
        return _snapshot_end_problem(state, change.snapshot, force)
    takes = isinstance(
        change, changes.ReAddMember | changes.RemoveMember
    ) and state.is_snapshot_member(change.device)
    reshapes = isinstance(
        change, changes.ReleaseArray | changes.SetSize | changes.SetRaidDisks | changes.SetBitmap
    )
    if state.snapshot is not None and (takes or reshapes):
        return snapshot_conflict(state.snapshot).prefixed(state.name)
    return None


def _snapshot_end_problem(state: ArrayState, uuid: ArrayId, force: bool) -> Refusal | None:
    snapshot = state.snapshot
    if snapshot is None or snapshot.uuid != uuid:
        return _NO_SUCH_SNAPSHOT
    if snapshot.readers and not force:
        hint = run_first("--stop", snapshot.name, node=NODE)
        return Refusal(Code.BUSY, f"snapshot {snapshot.name} is in use", hint)
    return None


def assignable_roles(state: ArrayState) -> tuple[int, ...]:
    """Return the vacant roles except a snapshot's. If that were filled, md would clear bits."""
    reserved = state.snapshot.role if state.snapshot else None
    return tuple(role for role in vacant_roles(state) if role != reserved)


def complete_split(state: ArrayState, change: changes.CompleteSplit) -> ArrayState:
    snapshot = state.snapshot
    if snapshot is None or snapshot.uuid != change.snapshot or snapshot.ready:
        return state
    return replace(state, snapshot=replace(snapshot, ready=True, pause_ms=change.pause_ms))


def set_snapshot_reader(
    state: ArrayState, change: changes.SetSnapshotReader
) -> ArrayState | Refusal:
    snapshot = state.snapshot
    if snapshot is None or snapshot.uuid != change.snapshot:
        return _NO_SUCH_SNAPSHOT if change.on else state
    if change.on and not snapshot.ready:
        cause = f"not every node has confirmed the split of {snapshot.name}"
        return Refusal(Code.BUSY, cause, "see mdcadm --why, and try again")
    if change.on == (change.node in snapshot.readers):
        return state
    readers = tuple(sorted({*snapshot.readers} ^ {change.node}))
    if len(readers) > NODES_MAX:
        return Refusal(Code.LIMIT, f"{snapshot.name} is already assembled on {NODES_MAX} nodes")
    return replace(state, snapshot=replace(snapshot, readers=readers))


def without_snapshot(state: ArrayState, *, by_bitmap: bool = False) -> ArrayState:
    """End the snapshot, and keep its disk as an ordinary faulty member."""
    member = state.member(state.snapshot.device) if state.snapshot else None
    assert member is not None
    member = replace(member, bitmap_covered=by_bitmap and member.bitmap_covered)
    return replace(state, snapshot=None).with_member(member)


def snapshot_array(state: ArrayState) -> ArrayState:
    """Return the snapshot as a one-member array for drivers and reports. It is never committed."""
    snapshot = state.snapshot
    member = state.member(snapshot.device) if snapshot else None
    assert snapshot is not None and member is not None
    return ArrayState(
        uuid=snapshot.uuid,
        name=snapshot.name,
        level=1,
        layout=0,
        chunk_sectors=0,
        raid_disks=1,
        size_sectors=state.size_sectors,
        bitmap_chunk_sectors=state.bitmap_chunk_sectors,
        members=(replace(member, role=0, state=MemberState.IN_SYNC, bitmap_covered=False),),
        resync_sectors=None,
        sync=None,
        last_sync_serial=0,
        slots=(),
        running=(),
        active=True,
        created_s=snapshot.created_s,
        updated_s=snapshot.created_s,
        next_dev_number=state.next_dev_number,
        slot_pages=state.slot_pages,
        bitmap=BitmapMode.NONE,
        block_bytes=state.block_bytes,
        unreadable=state.unreadable,
    )
