"""State transitions for `--grow --raid-devices` and `--grow --size`.

* No data is moved. A reshape that would move data is refused.
* When the number of raid1 roles changes, the members in use take the lowest roles in their current
  order, as in the kernel (drivers/md/raid1.c, `raid1_reshape`). To give the same result on every
  node, this needs a state that all nodes have applied, with no sync and no faulty member.
* A resize takes two commits. Until `CompleteResize`, applications see the smaller size and md uses
  the larger. So no node writes to a range that another node could not suspend.
* New space is always resynced. A shrink erases nothing, so growing again brings back the data that
  the first member still has.
* The bitmap slots do not move, so their size limits the growth.
"""

from dataclasses import replace

from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, Member, MemberState
from mdcluster.core.model.changes import SetRaidDisks, SetSize
from mdcluster.core.model.cures import DEVICE, Hint, mdcadm, run_first
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules.geometry import (
    SLOT_HEADER_BITS,
    growth_resync_start,
    needs_sync,
    size_limit_sectors,
)
from mdcluster.core.rules.hints import wait_for_sync_hint
from mdcluster.core.rules.statecheck import SECTORS_MAX, level_problem
from mdcluster.core.rules.sync.bad_sectors import retry_unreadable


def set_raid_disks(state: ArrayState, change: SetRaidDisks, force: bool) -> ArrayState | Refusal:
    wanted = change.raid_disks
    if wanted == state.raid_disks:
        return state
    problem = _raid_disks_problem(state, wanted, force)
    if problem:
        return problem.prefixed(f"{state.name}: cannot change to {wanted} raid devices")
    return replace(compact_roles(state), raid_disks=wanted, removed=state.removed[-wanted:])


def compact_roles(state: ArrayState) -> ArrayState:
    ranks = {m.device: rank for rank, m in enumerate(_members_with_role(state))}
    members = tuple(replace(m, role=ranks.get(m.device, -1)) for m in state.members)
    return replace(state, members=members)


def _members_with_role(state: ArrayState) -> list[Member]:
    return sorted((m for m in state.members if m.role >= 0), key=lambda m: m.role)


def _raid_disks_problem(state: ArrayState, wanted: int, force: bool) -> Refusal | None:
    if state.level != 1:
        return conflict("raid10 cannot be reshaped; create a new array and copy the data")
    if problem := level_problem(state.level, state.layout, state.chunk_sectors, wanted):
        return conflict(problem)
    if wanted == 1 and not force:
        return Refusal(
            Code.NEEDS_FORCE, "1 is an unusual number of raid devices; use --force if you mean it"
        )
    if state.sync is not None:
        return _sync_running_refusal(state)
    if new := ", ".join(m.device for m in state.members if m.replacement):
        return Refusal(Code.BUSY, f"a member is being replaced by {new}", wait_for_sync_hint(state))
    faulty = [m.device for m in state.members if m.state is MemberState.FAULTY]
    if faulty:
        return conflict(
            Hint(f"{', '.join(faulty)} is faulty; ", run_first(state.name, "--remove", "failed"))
        )
    surplus = len(_members_with_role(state)) - wanted
    if surplus > 0:
        cure = mdcadm(state.name, "--fail", DEVICE, "--remove", DEVICE)
        cause = f"{wanted + surplus} members are in use"
        return conflict(Hint(cause, "; first run ", cure, f" for {surplus} of them"))
    return None


def _sync_running_refusal(state: ArrayState) -> Refusal:
    assert state.sync is not None
    doing = "compared" if state.sync.kind in SCRUB_KINDS else "copied"
    return Refusal(Code.BUSY, f"members are being {doing}", run_first("--wait", state.name))


def set_size(state: ArrayState, change: SetSize) -> ArrayState | Refusal:
    size = change.size_sectors
    if size == state.size_sectors:
        return state
    for device, room in change.data_sizes:
        if (member := state.member(device)) and member.data_size_sectors < room <= SECTORS_MAX:
            state = state.with_member(replace(member, data_size_sectors=room))
    if problem := _size_problem(state, size):
        return problem.prefixed(f"{state.name}: cannot use {size // 2}K of each member")
    changed = replace(state, size_sectors=size, old_size_sectors=state.size_sectors)
    return changed if size < state.size_sectors else _resync_new_space(changed, state)


def _resync_new_space(state: ArrayState, before: ArrayState) -> ArrayState:
    members = tuple(
        replace(m, bitmap_covered=m.bitmap_covered and m.state is not MemberState.FAULTY)
        for m in state.members
    )  # a faulty member lacks the new space, and no bitmap bit records that
    resync = growth_resync_start(before)
    return retry_unreadable(replace(state, resync_sectors=resync, members=members, removed=()))


def _size_problem(state: ArrayState, size: int) -> Refusal | None:
    if state.sync is not None:
        return _sync_running_refusal(state)
    if (due := needs_sync(state)) is not None:
        return Refusal(Code.BUSY, f"a {sync_label(due)} is pending", wait_for_sync_hint(state))
    if state.old_size_sectors is not None:
        return Refusal(Code.BUSY, "the previous resize has not reached every node yet; try again")
    unit_sectors = state.chunk_sectors or 8
    if not unit_sectors <= size <= SECTORS_MAX or size % unit_sectors:
        return Refusal(
            Code.INVALID,
            f"the size is out of range (minimum {unit_sectors // 2}K) "
            f"or not a multiple of {unit_sectors // 2}K",
        )
    if small := [m for m in state.members if m.data_size_sectors < size]:
        least = min(small, key=lambda m: (m.role < 0, m.data_size_sectors))
        cause = (
            f"{least.device} has room for "
            f"{least.data_size_sectors // unit_sectors * unit_sectors // 2}K"
        )
        hint = "enlarge it and rescan it on every host, or replace it with a larger device"
        if least.role < 0:
            cure = mdcadm(state.name, "--remove", *(m.device for m in small))
            hint = Hint(f"it is {least.state.label}, so first run ", cure)
        return Refusal(Code.CONFLICT, cause, hint)
    limit = size_limit_sectors(state, header_bits=SLOT_HEADER_BITS)
    if size > limit:
        chunk_kib = state.bitmap_chunk_sectors // 2
        cause = f"the bitmaps cover at most {limit // 2}K (bitmap chunk {chunk_kib}K)"
        needed_kib = chunk_kib << ((size - 1) // max(limit, 1)).bit_length()
        hint = run_first("--grow", state.name, f"--bitmap-chunk={needed_kib}K")
        return Refusal(Code.LIMIT, cause, hint)
    return None


def complete_resize(state: ArrayState) -> ArrayState:
    return state if state.old_size_sectors is None else replace(state, old_size_sectors=None)
