"""The placement of an array's data copies, and the properties that follow from it.

Sync positions (checkpoints, windows) count sectors of each member. For raid1 they equal array
sectors. raid10 near-N puts the N copies of each chunk side by side, filling the disks row by row
(drivers/md/raid10.c, `__raid10_find_phys`). So chunk c takes places Nc to Nc+N-1 in that order.
"""

from dataclasses import replace
from math import gcd

from mdcluster.core.model.array import ArrayState, MemberState, SyncKind
from mdcluster.core.model.ids import DeviceId

NEAR_LAYOUT_BASE = 0x100
"""Base of the near layouts. md encodes a raid10 layout as `near | far << 8 | offset << 16`."""

BITS_PER_BITMAP_PAGE = 8 * 4096
"""Bits in a 4 KiB page. Bitmap slots consist of whole pages (`metadata.bitmap.slot_bytes`)."""
SLOT_HEADER_BITS = 8 * 256
"""The bits at the start of each bitmap slot that md takes for a header since Linux 6.18."""


def copies_of(layout: int) -> int:
    return max(layout & 0xFF, 1)


def array_size_sectors(state: ArrayState) -> int:
    """Return the array's capacity, as `raid10_size` in drivers/md/raid10.c computes it."""
    if state.level == 1:
        return state.size_sectors
    rows = state.size_sectors // state.chunk_sectors
    return rows * state.raid_disks // copies_of(state.layout) * state.chunk_sectors


def visible_array_sectors(state: ArrayState) -> int:
    """Return the capacity that applications see. During a resize it is the smaller size."""
    return array_size_sectors(replace(state, size_sectors=state.visible_sectors))


def bitmap_pages_needed(state: ArrayState) -> int:
    bits = SLOT_HEADER_BITS - (-array_size_sectors(state) // state.bitmap_chunk_sectors)
    return -(-bits // BITS_PER_BITMAP_PAGE)


def size_limit_sectors(state: ArrayState, *, header_bits: int = 0) -> int:
    """Return the largest component size that the bitmap slots can cover.

    The slots are adjacent on disk, so they cannot grow. `header_bits` of each slot are left unused.
    """
    bits = state.slot_pages * BITS_PER_BITMAP_PAGE - header_bits
    array_limit = bits * state.bitmap_chunk_sectors
    if state.level == 1:
        return array_limit
    chunks = array_limit // state.chunk_sectors
    rows = (copies_of(state.layout) * (chunks + 1) - 1) // state.raid_disks
    return rows * state.chunk_sectors


def growth_resync_start(state: ArrayState) -> int:
    """Return the position from which to resync after the array grows beyond its current size.

    In a raid10, the old last row is included if its last chunk has copies in the new space.
    """
    cut = state.level == 10 and state.raid_disks % copies_of(state.layout)
    return state.size_sectors - (state.chunk_sectors if cut else 0)


def sync_end_sectors(state: ArrayState) -> int:
    """Return the position where a sync ends, which is the component size at every RAID level."""
    return state.size_sectors


def range_to_suspend(state: ArrayState, lo_sectors: int, hi_sectors: int) -> tuple[int, int]:
    """Return the array sectors to suspend while a sync copies this range of each member.

    For raid10 the range is widened to whole rows of chunks. An empty range gives (0, 0).
    """
    if lo_sectors >= hi_sectors:
        return 0, 0
    if state.level == 1:
        return lo_sectors, hi_sectors
    chunk, disks, copies = state.chunk_sectors, state.raid_disks, copies_of(state.layout)
    first_row, end_row = lo_sectors // chunk, -(-hi_sectors // chunk)
    lo, hi = first_row * disks // copies * chunk, -(-end_row * disks // copies) * chunk
    size_sectors = array_size_sectors(state)
    return min(lo, size_sectors), min(hi, size_sectors)


def sync_positions_of(state: ArrayState, span: tuple[int, int]) -> tuple[int, int]:
    """Convert array sectors to the offsets on each member that cover them, aligned to 64 KiB."""
    lo, hi = span
    if state.level == 10:
        chunk, disks, copies = state.chunk_sectors, state.raid_disks, copies_of(state.layout)
        lo, last = (copies * (sector // chunk) // disks * chunk for sector in (lo, hi - 1))
        hi = last + chunk
    return lo // 128 * 128, min(-(-hi // 128) * 128, sync_end_sectors(state))


def mirror_sets(level: int, layout: int, raid_disks: int) -> tuple[frozenset[int], ...]:
    """Return the sets of roles that mirror the same data. The array needs one role of each set."""
    return tuple(frozenset(roles) for roles in ordered_mirror_sets(level, layout, raid_disks))


def ordered_mirror_sets(level: int, layout: int, raid_disks: int) -> tuple[tuple[int, ...], ...]:
    """Return each group of roles that mirror the same data, with md's sync source first."""
    if level == 1:
        return (tuple(range(raid_disks)),)
    copies = copies_of(layout)
    firsts = sorted(
        copies * chunk % raid_disks for chunk in range(_layout_period_chunks(copies, raid_disks))
    )
    return tuple(tuple((one + n) % raid_disks for n in range(copies)) for one in firsts)


def resync_sources(state: ArrayState) -> frozenset[DeviceId]:
    """Return the members that md reads during a resync: the first in-sync copy of each block."""
    by_role = {m.role: m.device for m in state.in_sync}
    orders = ordered_mirror_sets(state.level, state.layout, state.raid_disks)
    copies = ([by_role[role] for role in roles if role in by_role] for roles in orders)
    return frozenset(devices[0] for devices in copies if devices)


def _layout_period_chunks(copies: int, raid_disks: int) -> int:
    return raid_disks // gcd(copies, raid_disks)


def survives_without(state: ArrayState, *devices: DeviceId) -> bool:
    left = frozenset(m.role for m in state.in_sync if m.device not in devices)
    return all(left & roles for roles in mirror_sets(state.level, state.layout, state.raid_disks))


def has_redundancy(state: ArrayState) -> bool:
    """Return whether any data has two in-sync copies, so that copies can differ at all."""
    in_sync_roles = frozenset(m.role for m in state.in_sync)
    return any(
        len(in_sync_roles & roles) > 1
        for roles in mirror_sets(state.level, state.layout, state.raid_disks)
    )


def shares_last_copy(state: ArrayState) -> bool:
    """Return whether a member has the last copy of some data and also mirrors other data.

    This happens only in a degraded raid10 whose disk count is not a multiple of its copy count.
    """
    in_sync_roles = frozenset(m.role for m in state.in_sync)
    sets = [
        in_sync_roles & roles for roles in mirror_sets(state.level, state.layout, state.raid_disks)
    ]
    return any(last < other for last in sets if len(last) == 1 for other in sets)


def vacant_roles(state: ArrayState) -> tuple[int, ...]:
    """Return the roles that have neither an in-sync nor a recovering member, lowest first."""
    filled = {m.role for m in state.members}
    return tuple(role for role in range(state.raid_disks) if role not in filled)


def awaits_re_add(state: ArrayState) -> bool:
    known = (*state.members, *state.removed)
    return any(m.bitmap_covered and m.state is MemberState.FAULTY for m in known)


def bitmap_chunk_start(state: ArrayState, position_sectors: int) -> int:
    """Round a sync position down to the start of its bitmap chunk.

    md copies an interrupted chunk again in full (drivers/md/md-bitmap.c, `md_bitmap_end_sync`).
    """
    bits = state.bitmap_chunk_sectors
    if state.level == 1:
        return position_sectors // bits * bits
    chunk, disks, copies = state.chunk_sectors, state.raid_disks, copies_of(state.layout)
    first = -(-(position_sectors // chunk) * disks // copies) * chunk // bits * bits
    return copies * (first // chunk) // disks * chunk


def bitmap_chunk_period_sectors(state: ArrayState) -> int:
    """Return the distance between consecutive sync positions that lie on a bitmap chunk border."""
    if state.level == 1:
        return state.bitmap_chunk_sectors
    copies = copies_of(state.layout)
    rows = max(copies * state.bitmap_chunk_sectors // state.chunk_sectors, 1)
    return rows // gcd(rows, state.raid_disks) * state.chunk_sectors


def needs_sync(state: ArrayState) -> SyncKind | None:
    """Return the kind of sync that must run next, or None.

    A recovery precedes a resync, because md always recovers an attached member first
    (drivers/md/md.c, `md_check_recovery`). Dead nodes' dirty chunks are copied before a recovery,
    or the new member could lack a write that was already read. A full resync includes those chunks.
    """
    dirty = any(slot.dirty for slot in state.slots)
    if any(m.state is MemberState.RECOVERING for m in state.members):
        return SyncKind.BITMAP if dirty else SyncKind.RECOVER
    if state.resync_sectors is not None:
        return SyncKind.RESYNC
    return SyncKind.BITMAP if dirty else None


def bitmap_resync_end(state: ArrayState) -> int:
    """Return the position up to which dead nodes' writes may have left copies different.

    With one in-sync copy, this is the recovery's position, as the recovery copies the rest anyway.
    """
    if has_redundancy(state):
        return sync_end_sectors(state)
    return max((m.recovery_sectors for m in state.members), default=0)


def may_scrub(state: ArrayState) -> bool:
    due = state.sync_blocked or needs_sync(state) is not None
    return bool(state.running) and has_redundancy(state) and not due
