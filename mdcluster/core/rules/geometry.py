"""Where the copies of an array's data lie, and what follows from it. Pure.

Sync positions (checkpoints, windows) are sectors of the component for every level; for raid1
these are the array's sectors as well. raid10 near-N lays N copies of each chunk next to
each other, row by row over the disks (drivers/md/raid10.c, __raid10_find_phys): chunk c has
its copies at the places Nc to Nc+N-1 of the sequence disk 0..n-1 of row 0, of row 1, ...
"""

from dataclasses import replace
from math import gcd

from mdcluster.core.model import ArrayState, DeviceId, MemberState, SyncKind

NEAR = 0x100
"""md's raid10 layout: near copies | far copies << 8 (offset: bit 16)."""

SLOT_PAGE_BITS = 8 * 4096
"""A bitmap slot is a number of pages of 4 KiB (mdcluster.metadata.bitmap.slot_bytes)."""
SLOT_HEAD_BITS = 8 * 256
"""The room in it that md since Linux 6.18 takes for itself."""


def copies_of(layout: int) -> int:
    """How many copies of its data a raid10 of this near layout has (1 where it makes no sense)."""
    return max(layout & 0xFF, 1)


def array_size_sectors(state: ArrayState) -> int:
    """The capacity of the array in sectors (raid10_size of drivers/md/raid10.c)."""
    if state.level == 1:
        return state.size_sectors
    rows = state.size_sectors // state.chunk_sectors
    return rows * state.raid_disks // copies_of(state.layout) * state.chunk_sectors


def shown_array_sectors(state: ArrayState) -> int:
    """What applications see of it: less than its capacity until every node has a larger size."""
    return array_size_sectors(replace(state, size_sectors=state.shown_sectors))


def pages_needed(state: ArrayState) -> int:
    """By each bitmap slot."""
    bits = SLOT_HEAD_BITS - (-array_size_sectors(state) // state.bitmap_chunk_sectors)
    return -(-bits // SLOT_PAGE_BITS)


def size_limit_sectors(state: ArrayState, *, head_bits: int = 0) -> int:
    """The component size up to which the bitmap slots reach, as they were laid out at first.

    They stand one behind the other on the members, each in whole pages of bits (the slots of
    mdcluster.members.slots): beyond that the next slot begins. head_bits: what is to be left free.
    """
    bits = state.slot_pages * SLOT_PAGE_BITS - head_bits
    array_limit = bits * state.bitmap_chunk_sectors
    if state.level == 1:
        return array_limit
    chunks = array_limit // state.chunk_sectors
    rows = (copies_of(state.layout) * (chunks + 1) - 1) // state.raid_disks
    return rows * state.chunk_sectors


def unequal_from_sectors(state: ArrayState) -> int:
    """From which position on what is added behind its present end is not equal: there a resync
    begins. The last row of a raid10 may have copies of a chunk whose others would come next."""
    cut = state.level == 10 and state.raid_disks % copies_of(state.layout)
    return state.size_sectors - (state.chunk_sectors if cut else 0)


def end_sectors(state: ArrayState) -> int:
    """The end of sync positions: the component's size, for raid1 and raid10 alike."""
    return state.size_sectors


def hold_range(state: ArrayState, lo_sectors: int, hi_sectors: int) -> tuple[int, int]:
    """The array sectors that cover every chunk with a copy at positions [lo, hi).

    Mapped outward to whole rows of chunks; (0, 0) for an empty range.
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


def positions_of(state: ArrayState, span: tuple[int, int]) -> tuple[int, int]:
    """The sync positions whose windows copy these array sectors, in md's steps of 64 KiB."""
    lo, hi = span
    if state.level == 10:
        chunk, disks, copies = state.chunk_sectors, state.raid_disks, copies_of(state.layout)
        lo, last = (copies * (sector // chunk) // disks * chunk for sector in (lo, hi - 1))
        hi = last + chunk
    return lo // 128 * 128, min(-(-hi // 128) * 128, end_sectors(state))


def data_sets(level: int, layout: int, raid_disks: int) -> tuple[frozenset[int], ...]:
    """The sets of roles that carry copies of the same data; the array needs one of each."""
    return tuple(frozenset(roles) for roles in copy_orders(level, layout, raid_disks))


def copy_orders(level: int, layout: int, raid_disks: int) -> tuple[tuple[int, ...], ...]:
    """These sets, each with the role of the first copy first: while copies may differ the first one
    there is is read, and copied to the others."""
    if level == 1:
        return (tuple(range(raid_disks)),)
    copies = copies_of(layout)
    firsts = sorted(copies * chunk % raid_disks for chunk in range(_cycle(copies, raid_disks)))
    return tuple(tuple((one + n) % raid_disks for n in range(copies)) for one in firsts)


def resync_sources(state: ArrayState) -> frozenset[DeviceId]:
    """The members that hold the first in-sync copy of some data."""
    by_role = {m.role: m.device for m in state.in_sync}
    orders = copy_orders(state.level, state.layout, state.raid_disks)
    copies = ([by_role[role] for role in roles if role in by_role] for roles in orders)
    return frozenset(devices[0] for devices in copies if devices)


def _cycle(copies: int, raid_disks: int) -> int:
    """After how many chunks the next one begins on the first disk again."""
    return raid_disks // gcd(copies, raid_disks)


def survives_without(state: ArrayState, *devices: DeviceId) -> bool:
    """Whether all data is still there, in sync, without these members."""
    left = frozenset(m.role for m in state.in_sync if m.device not in devices)
    return all(left & roles for roles in data_sets(state.level, state.layout, state.raid_disks))


def redundant(state: ArrayState) -> bool:
    """Whether any data has two copies in sync: only then can copies differ."""
    held = frozenset(m.role for m in state.in_sync)
    return any(
        len(held & roles) > 1 for roles in data_sets(state.level, state.layout, state.raid_disks)
    )


def shares_last_copy(state: ArrayState) -> bool:
    """Whether a member has the last copy of some data, and mirrors other data.

    That takes a degraded raid10 whose disks are not a multiple of its copies.
    """
    held = frozenset(m.role for m in state.in_sync)
    sets = [held & roles for roles in data_sets(state.level, state.layout, state.raid_disks)]
    return any(last < other for last in sets if len(last) == 1 for other in sets)


def vacant_roles(state: ArrayState) -> tuple[int, ...]:
    """Roles that no member holds, in sync or recovering; lowest first."""
    held = {m.role for m in state.members}
    return tuple(role for role in range(state.raid_disks) if role not in held)


def awaits_re_add(state: ArrayState) -> bool:
    """Whether a faulty, split or removed member may return by the bitmaps."""
    known = (*state.members, *state.removed)
    return any(m.by_bitmap and m.state is MemberState.FAULTY for m in known)


def chunk_start(state: ArrayState, position_sectors: int) -> int:
    """The position, this one or below it, where the chunk of the bitmap begins that lies there.

    A copying that was interrupted in the middle of a bitmap chunk goes on at the start of that
    chunk, which is needed as a whole again (drivers/md/md-bitmap.c, md_bitmap_end_sync).
    """
    bits = state.bitmap_chunk_sectors
    if state.level == 1:
        return position_sectors // bits * bits
    chunk, disks, copies = state.chunk_sectors, state.raid_disks, copies_of(state.layout)
    first = -(-(position_sectors // chunk) * disks // copies) * chunk // bits * bits
    return copies * (first // chunk) // disks * chunk


def chunk_grain(state: ArrayState) -> int:
    """The distance of positions, from 0 on, at which chunks of the bitmap end."""
    if state.level == 1:
        return state.bitmap_chunk_sectors
    copies = copies_of(state.layout)
    rows = max(copies * state.bitmap_chunk_sectors // state.chunk_sectors, 1)
    return rows // gcd(rows, state.raid_disks) * state.chunk_sectors


def needs_sync(state: ArrayState) -> SyncKind | None:
    """The pass to begin next.

    While a member that is attached is not in sync, md recovers it, whatever it is asked for
    (drivers/md/md.c, md_check_recovery). But what dead lives were writing comes before that: else
    reads could go to the recovered member next, where such a write may be missing that was read
    elsewhere. A resync takes their bits along.
    """
    dirty = any(slot.dirty for slot in state.slots)
    if any(m.state is MemberState.RECOVERING for m in state.members):
        return SyncKind.BITMAP if dirty else SyncKind.RECOVER
    if state.resync_sectors is not None:
        return SyncKind.RESYNC
    return SyncKind.BITMAP if dirty else None


def unequal_to_sectors(state: ArrayState) -> int:
    """Up to where writes of dead lives may have left copies different: to the end, or as far as
    members have recovered if nothing else has two copies; what lies behind is copied anyway."""
    if redundant(state):
        return end_sectors(state)
    return max((m.recovery_sectors for m in state.members), default=0)


def may_look(state: ArrayState) -> bool:
    """Whether a check or a repair makes sense: members that should be equal, nothing else due."""
    due = state.still or needs_sync(state) is not None
    return bool(state.running) and redundant(state) and not due
