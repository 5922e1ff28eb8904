"""Consistency checks for array states, whether from a disk, a peer or a change."""

from collections.abc import Iterable, Iterator

from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.ids import MEMBERS_MAX, NODES_MAX, ZERO_VERSION
from mdcluster.core.rules.geometry import (
    NEAR_LAYOUT_BASE,
    may_scrub,
    mirror_sets,
    size_limit_sectors,
    sync_end_sectors,
    vacant_roles,
)
from mdcluster.core.rules.replacement import replacement_problem
from mdcluster.core.rules.sync import bad_sectors
from mdcluster.core.rules.sync.mismatches import MISMATCHES_MAX

SLOTS_MAX = NODES_MAX + 8
"""Limit on assigned bitmap slots: one per running node, plus eight for slots awaiting a resync."""

CLUSTER_AREA_SLOTS_MAX = 64
"""Number of bitmap slots that fit into the largest cluster area."""

DEVICE_NUMBERS_MAX = 1920
"""Entries in `dev_roles` of a v1.2 superblock: (4096 - 256) / 2 (md.c, `super_1_load`)."""

CHUNK_MIN_SECTORS = 8
NAME_MAX = 32
"""Size of `set_name` in a v1.2 superblock, in bytes."""

SECTORS_MAX = 1 << 55
MISMATCHED_SECTORS_MAX = SECTORS_MAX * MEMBERS_MAX
_NAME_PUNCTUATION = frozenset("._-+:")


def name_problem(name: str) -> str | None:
    """Return why the name is invalid, or None. An array's name is also used as a file name."""
    if not name or len(name) > NAME_MAX:
        return f"an array name must have 1 to {NAME_MAX} characters, not {len(name)}"
    if not all(c.isascii() and (c.isalnum() or c in _NAME_PUNCTUATION) for c in name):
        return "an array name may contain only letters, digits and . _ - + :"
    if name[0] in ".-":
        return "an array name must not begin with '.' or '-'"
    return None


def level_problem(level: int, layout: int, chunk_sectors: int, raid_disks: int) -> str | None:
    if level not in (1, 10):
        return f"level {level} is not supported: use raid1 or raid10"
    least = 1 if level == 1 else 2
    if not least <= raid_disks <= MEMBERS_MAX:
        return f"level {level} takes {least} to {MEMBERS_MAX} raid devices, not {raid_disks}"
    if level == 1:
        return "raid1 has neither layout nor chunk size" if layout or chunk_sectors else None
    if layout - NEAR_LAYOUT_BASE not in range(2, raid_disks + 1):
        return _layout_problem(layout, raid_disks)
    if not _is_power_of_two(chunk_sectors, CHUNK_MIN_SECTORS):
        return f"chunk size {chunk_sectors // 2}K: raid10 takes a power of two of 4K or more"
    return None


def _layout_problem(layout: int, raid_disks: int) -> str:
    if layout >> 17 == 0 and (layout >> 8 & 0xFF) > 1:
        kind = "offset" if layout >> 16 & 1 else "far"
        return f"raid10 layout {kind} is not supported in a cluster; use near=2"
    if layout >> 8 != 1:
        return f"raid10 layout {layout:#x} is not supported: use near=2 (n2)"
    return f"raid10 layout near={layout & 0xFF}: {raid_disks} devices take 2 to {raid_disks} copies"


def _is_power_of_two(value: int, least: int) -> bool:
    return value >= least and value & (value - 1) == 0


def bitmap_problem(bitmap_chunk_sectors: int) -> str | None:
    if _is_power_of_two(bitmap_chunk_sectors, CHUNK_MIN_SECTORS):
        return None
    return f"bitmap chunk of {bitmap_chunk_sectors} sectors: must be a power of two of 4K or more"


def validate(state: ArrayState) -> list[str]:
    problems = [
        name_problem(state.name) or name_problem(state.set_name or state.name),
        level_problem(state.level, state.layout, state.chunk_sectors, state.raid_disks),
        bitmap_problem(state.bitmap_chunk_sectors),
    ]
    found = [problem for problem in problems if problem]
    if found:
        return found  # the remaining checks need a valid geometry
    return [*_size_problems(state), *_member_problems(state), *_running_node_problems(state)]


def _size_problems(state: ArrayState) -> Iterator[str]:
    if not 0 < state.size_sectors <= SECTORS_MAX:
        yield f"component size {state.size_sectors} sectors is out of range"
    if state.chunk_sectors and state.size_sectors % state.chunk_sectors:
        yield f"component size {state.size_sectors} is not a multiple of the chunk size"
    if state.resync_sectors is not None and not 0 <= state.resync_sectors <= sync_end_sectors(
        state
    ):
        yield f"resync position {state.resync_sectors} lies outside of the array"
    if state.repair_sectors is not None and not 0 <= state.repair_sectors < sync_end_sectors(state):
        yield f"repair position {state.repair_sectors} lies outside of the array"
    if len(
        state.suspect_ranges
    ) > bad_sectors.SUSPECT_RANGES_MAX or bad_sectors.unreadable_limit_problem(state.unreadable):
        yield "too many bad sectors"
    elif not _is_sorted_and_disjoint(state.suspect_ranges) or not _is_sorted_and_disjoint(
        state.unreadable
    ):
        yield "the ranges of bad sectors are invalid"
    if not _is_power_of_two(state.block_bytes, 512):
        yield f"a block size of {state.block_bytes} bytes"
    if state.old_size_sectors is not None and not (
        0 < state.old_size_sectors <= SECTORS_MAX and state.old_size_sectors != state.size_sectors
    ):
        yield (
            f"previous component size {state.old_size_sectors} is inconsistent with "
            f"{state.size_sectors}"
        )
    if state.used_sectors > size_limit_sectors(state):
        yield f"the bitmaps cover at most {size_limit_sectors(state)} sectors of each member"
    if not 0 <= state.mismatched_sectors <= MISMATCHED_SECTORS_MAX:
        yield f"{state.mismatched_sectors} mismatched sectors are out of range"
    listed = state.mismatches
    if len(listed) > MISMATCHES_MAX or any(not 0 <= x.lo_sectors < x.hi_sectors for x in listed):
        yield "the list of mismatches is too long, or has an empty range"


def _is_sorted_and_disjoint(found: ranges.Ranges) -> bool:
    return found == ranges.intersection(found, ((0, SECTORS_MAX),))


def _member_problems(state: ArrayState) -> Iterator[str]:
    members = state.members
    if not 1 <= len(members) <= MEMBERS_MAX:
        yield f"{len(members)} members: an array has 1 to {MEMBERS_MAX}"
    known = (*members, *state.removed)
    yield from _duplicates("device", (m.device for m in known))
    yield from _duplicates("device number", (m.number for m in known))
    yield from _duplicates("role", (m.role for m in members if m.role >= 0 and not m.replacement))
    if not 0 <= state.next_dev_number <= DEVICE_NUMBERS_MAX:
        yield f"next device number {state.next_dev_number} is out of range"
    for member in members:
        if member.replacement and (problem := replacement_problem(state, member)):
            yield f"member {member.device}: {problem}"
        yield from (
            f"member {member.device}: {why}" for why in _single_member_problems(state, member)
        )
    if len(state.removed) > state.raid_disks:
        yield f"{len(state.removed)} removed members that may be re-added"
    for member in state.removed:
        if member.state is not MemberState.FAULTY or not member.bitmap_covered:
            yield f"removed member {member.device}: no bitmap covers the writes it missed"
        yield from (
            f"removed {member.device}: {why}" for why in _single_member_problems(state, member)
        )
    yield from _snapshot_problems(state)
    in_sync_roles = frozenset(m.role for m in state.in_sync)
    for roles in mirror_sets(state.level, state.layout, state.raid_disks):
        if not in_sync_roles & roles:
            yield f"no member in sync for the data of roles {sorted(roles)}"


def _snapshot_problems(state: ArrayState) -> Iterator[str]:
    if (snapshot := state.snapshot) is None:
        return
    if problem := name_problem(snapshot.name):
        yield f"snapshot: {problem}"
    member = state.member(snapshot.device)
    if member is None or member.state is not MemberState.FAULTY:
        yield "the snapshot's member is missing or in use"
    if state.level != 1 or snapshot.role not in vacant_roles(state):
        yield "the snapshot has no vacant raid1 role to return to"


def _single_member_problems(state: ArrayState, member: Member) -> Iterator[str]:
    in_role = member.state in (MemberState.IN_SYNC, MemberState.RECOVERING)
    if not 0 <= member.number < state.next_dev_number:
        yield f"device number {member.number} has not been allocated"
    if in_role != (0 <= member.role < state.raid_disks) or member.role < -1:
        yield f"role {member.role} does not fit a member that is {member.state}"
    if member.data_size_sectors < state.used_sectors:
        yield f"{member.data_size_sectors} sectors are less than the component size"
    if not 0 <= member.data_offset_sectors <= SECTORS_MAX:
        yield f"data offset {member.data_offset_sectors} is out of range"
    if member.data_size_sectors > SECTORS_MAX:
        yield f"data size {member.data_size_sectors} is out of range"
    recovering = member.state is MemberState.RECOVERING
    if not 0 <= member.recovery_sectors <= (sync_end_sectors(state) if recovering else 0):
        yield f"recovery position {member.recovery_sectors} does not fit its state"
    if member.bitmap_covered and not (recovering or member.state is MemberState.FAULTY):
        yield f"marked as covered by bitmaps, but it is {member.state}"
    if member.resume_sectors < 0 or not -1 <= member.last_role < state.raid_disks:
        yield "its position or role before the failure is out of range"


def _running_node_problems(state: ArrayState) -> Iterator[str]:
    yield from _duplicates("running incarnation", state.running)
    if len(state.running) > NODES_MAX:
        yield f"{len(state.running)} nodes run it, more than {NODES_MAX}"
    if state.readonly and not state.active:
        yield "it is stopped, yet read-only"
    if state.paused_since_s < 0:
        yield f"paused since {state.paused_since_s} s"
    if state.running and not state.active:
        yield "it is stopped, yet some nodes run it"
    if state.sync_only and not (state.exclusive and len(state.running) == 1):
        yield "it runs only for a sync, but not exclusively on one node"
    if state.released_at != ZERO_VERSION and not state.released:
        yield "it is not released, yet has a release version"
    if state.released and (state.active or state.slots):
        yield "it is released, yet the cluster uses it"
    yield from _slot_problems(state)
    yield from _placement_problems(state)
    owners = {slot.incarnation for slot in state.slots}
    for incarnation in state.running:
        if incarnation not in owners:
            yield f"{incarnation.node} runs it without a bitmap slot"
    yield from _sync_problems(state)


def _placement_problems(state: ArrayState) -> Iterator[str]:
    if state.started_on and (state.stopped_on or not state.active):
        yield "it is both started and stopped on single nodes"
    for incarnation in state.running if state.active else ():
        if not state.is_started_on(incarnation.node):
            yield f"{incarnation.node} runs it, but it is stopped there"


def _slot_problems(state: ArrayState) -> Iterator[str]:
    relied_on = any(s.dirty for s in state.slots) or any(m.bitmap_covered for m in state.members)
    if relied_on and not state.trusts_bitmap:
        yield "a resync or re-add relies on bitmaps, but it has none"
    yield from _duplicates("slot index", (slot.index for slot in state.slots))
    yield from _duplicates("slot of incarnation", (slot.incarnation for slot in state.slots))
    yield from _duplicates("kept slot", state.reserved_slots)
    if not 1 <= state.slot_count <= CLUSTER_AREA_SLOTS_MAX:
        yield f"{state.slot_count} bitmap slots: there are 1 to {CLUSTER_AREA_SLOTS_MAX}"
    for slot in state.slots:
        if not 0 <= slot.index < min(SLOTS_MAX, state.slot_count):
            yield f"slot index {slot.index} is out of range"
        if slot.dirty == (slot.incarnation in state.running):
            yield (
                f"slot {slot.index} is {'dirty' if slot.dirty else 'in use'}, which contradicts "
                "the list of running nodes"
            )
    for index in state.reserved_slots:
        if not 0 <= index < min(SLOTS_MAX, state.slot_count):
            yield f"kept slot {index} is out of range"
        if any(slot.index == index and not slot.dirty for slot in state.slots):
            yield f"slot {index} is in use, but is reserved for the re-add of a failed member"


def _sync_problems(state: ArrayState) -> Iterator[str]:
    sync = state.sync
    if sync is None:
        return
    if state.old_size_sectors is not None:
        yield f"sync {sync.serial} runs during a resize"
    if state.sync_blocked:
        yield f"sync {sync.serial} runs while the array is paused or read-only"
    if sync.serial != state.last_sync_serial:
        yield f"sync {sync.serial} is not the latest, {state.last_sync_serial}"
    if not 0 <= sync.position_sectors <= sync_end_sectors(state):
        yield f"checkpoint {sync.position_sectors} lies outside of the array"
    ranged = bad_sectors.may_repair_range(state, during_recovery=True)
    has_work = {
        SyncKind.RESYNC: state.resync_sectors is not None,
        SyncKind.RECOVER: any(m.state is MemberState.RECOVERING for m in state.members),
        SyncKind.BITMAP: any(slot.dirty for slot in state.slots),
        SyncKind.CHECK: may_scrub(state),
        SyncKind.REPAIR: ranged if sync.span else may_scrub(state),
    }
    beside_recovery = sync.span or sync.kind in (SyncKind.RECOVER, SyncKind.BITMAP)
    if has_work[SyncKind.RECOVER] and not beside_recovery:
        yield f"a sync of kind {sync.kind} while a member recovers"
    due = state.repair_sectors is not None or sync.span
    if sync.background and (sync.kind is not SyncKind.REPAIR or not due):
        yield f"a background sync of kind {sync.kind} that no crash has made due"
    if sync.span and (
        not sync.background or len(sync.span) > 1 or not _is_sorted_and_disjoint(sync.span)
    ):
        yield f"sync {sync.serial} has an invalid range"
    if not has_work[sync.kind]:
        yield f"a sync of kind {sync.kind} that has nothing to do"


def _duplicates[T](what: str, values: Iterable[T]) -> Iterator[str]:
    seen: set[T] = set()
    for value in values:
        if value in seen:
            yield f"{what} {value} occurs twice"
        seen.add(value)
