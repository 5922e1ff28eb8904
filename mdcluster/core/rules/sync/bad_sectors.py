"""The state of bad sectors (docs/adr/resync.md).

* `suspect_ranges` lists where a read failed on some member. The writer repairs them one by one.
* `Member.bad_sectors` lists the ranges for which md failed that member. They are repaired after its
  re-add. No spare takes its role meanwhile, since it may have a sector that its mirror lacks.
* `unreadable` lists the ranges that no in-sync member can supply. A recovery writes poison there,
  but only after the range is committed, so that no node can mistake the poison for data.
* A range leaves `unreadable` only when a repair has read all of it on every member in use. It stays
  listed after a shrink, since growing the array would bring the poison back.
* Other hosts cannot read a rewritten range before that repair, so it interrupts a requested check
  or repair, which then continues from its checkpoint.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState, Member, MemberState, SyncKind
from mdcluster.core.model.changes import NoteBadSectors
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.geometry import array_size_sectors, needs_sync
from mdcluster.core.rules.sync import scrubs
from mdcluster.core.rules.sync.crash_repair import with_full_recovery

SUSPECT_RANGES_MAX: Final = 8
MEMBER_BAD_RANGES_MAX: Final = 2
UNREADABLE_RANGES_MAX: Final = 32
UNREADABLE_MAX_SECTORS: Final = 32 * 2048
"""The limits on unreadable ranges keep md's bad block list within one sysfs page."""
REPAIR_RANGE_MAX_SECTORS: Final = 1024 * 2048
"""Largest range for one repair of bad sectors, since an interrupted one starts over."""


def note_bad_sectors(state: ArrayState, change: NoteBadSectors) -> ArrayState | Refusal:
    found = ranges.intersection(change.ranges, ((0, array_size_sectors(state)),))
    if change.unreadable:
        listed = ranges.union(state.unreadable, found)
        if unreadable_limit_problem(listed):  # drop the ranges that a shrink cut off, to make room
            listed = ranges.union(unreadable_ranges(state), found)
        if why := unreadable_limit_problem(listed):
            return Refusal(Code.LIMIT, f"{state.name}: {why}")
        return state if listed == state.unreadable else replace(state, unreadable=listed)
    if ranges.intersection(ranges.intersection(found, range_in_repair(state)), state.unreadable):
        state = replace(state, sync=None)  # restart the repair, which may have missed this write
    elif ranges.intersection(found, state.unreadable) and scrub_gives_way(state):
        state = replace(state, sync=None)
    return _with_suspect_ranges(state, found)


def scrub_gives_way(state: ArrayState) -> bool:
    """Return whether a rewritten range would interrupt a requested check or repair. That needs a
    recorded request, by which it continues, and no snapshot, which would keep the range listed."""
    return bool(scrubs.running(state) and state.scrub and state.snapshot is None)


def ranges_to_retry(state: ArrayState) -> Ranges:
    """Return the listed ranges to read again unasked. A healed one costs an absent member its
    re-add by the bitmap, which might have restored the others."""
    listed = unreadable_ranges(state)
    absent = (m for m in (*state.members, *state.removed) if m.state is MemberState.FAULTY)
    may_return = any(m.bitmap_covered and not m.full_recovery for m in absent)
    return () if may_return and len(listed) > 1 else listed


def unreadable_ranges(state: ArrayState) -> Ranges:
    return ranges.intersection(state.unreadable, ((0, array_size_sectors(state)),))


def ranges_within_limit(state: ArrayState, new: Ranges) -> Ranges:
    """Return the longest prefix of `new` that fits into the list of unreadable ranges."""
    listed = unreadable_ranges(state)
    counts = range(min(len(new), UNREADABLE_RANGES_MAX), 0, -1)
    return next(
        (new[:n] for n in counts if not unreadable_limit_problem(ranges.union(listed, new[:n]))), ()
    )


def with_bad_sectors(state: ArrayState, member: Member, found: Ranges) -> Member:
    found = ranges.intersection(found, ((0, array_size_sectors(state)),))
    # Ranges over the limit are dropped, and later reads will find them again.
    marks = ranges.union(member.bad_sectors, found)[:MEMBER_BAD_RANGES_MAX]
    return replace(member, bad_sectors=marks)


def awaits_bad_sector_re_add(member: Member) -> bool:
    return bool(member.io_error and member.bad_sectors and member.bitmap_covered)


def roles_for_spares(state: ArrayState, free: Sequence[int]) -> list[int]:
    """Return the roles in `free`, less one for each member awaiting a re-add after a bad sector."""
    own = [m.last_role for m in state.members if awaits_bad_sector_re_add(m)]
    return [role for role in free if role not in own][own.count(-1) :]


def schedule_repair_after_re_add(state: ArrayState, member: Member) -> ArrayState:
    """Schedule a repair of a re-added member's bad sectors, to run after its recovery."""
    state = state.with_member(replace(member, bad_sectors=()))
    return _with_suspect_ranges(state, member.bad_sectors)


def unreadable_limit_problem(unreadable: Ranges) -> str | None:
    if (
        len(unreadable) <= UNREADABLE_RANGES_MAX
        and ranges.total_sectors(unreadable) <= UNREADABLE_MAX_SECTORS
    ):
        return None
    return (
        f"more than {UNREADABLE_RANGES_MAX} ranges or {UNREADABLE_MAX_SECTORS // 2048} MiB are "
        "unreadable on every member; overwrite those that --detail lists, or stop the array and "
        "copy the failing disk with ddrescue"
    )


def _with_suspect_ranges(state: ArrayState, more: Ranges) -> ArrayState:
    suspect = ranges.merged_to_count(ranges.union(state.suspect_ranges, more), SUSPECT_RANGES_MAX)
    return state if suspect == state.suspect_ranges else replace(state, suspect_ranges=suspect)


def retry_unreadable(state: ArrayState) -> ArrayState:
    return _with_suspect_ranges(state, state.unreadable)


def range_in_repair(state: ArrayState) -> Ranges:
    return state.sync.span if state.sync is not None else ()


def may_repair_range(state: ArrayState, *, during_recovery: bool = False) -> bool:
    """Return whether bad sectors await a repair that may start now, even with a single copy."""
    allowed = (None, SyncKind.RECOVER) if during_recovery else (None,)
    busy = (
        state.sync_blocked or needs_sync(state) not in allowed or state.old_size_sectors is not None
    )
    return bool(state.suspect_ranges and state.running) and not busy


def next_repair_range(state: ArrayState) -> Range:
    lo, hi = state.suspect_ranges[0]
    return lo, min(hi, lo + REPAIR_RANGE_MAX_SECTORS)


def range_repaired(state: ArrayState, span: Ranges, unreadable: Ranges) -> ArrayState:
    """Record the end of the repair of `span`, in which no member could supply `unreadable`."""
    suspect = ranges.merged_to_count(
        ranges.difference(state.suspect_ranges, span), SUSPECT_RANGES_MAX
    )
    state = replace(state, suspect_ranges=suspect)
    listed = ranges.difference(state.unreadable, ranges.difference(span, unreadable))
    if listed == state.unreadable or state.snapshot is not None or unreadable_limit_problem(listed):
        return state
    # An absent member may still have poison in the repaired range, and no bitmap bit shows that.
    return replace(
        state,
        unreadable=listed,
        members=tuple(
            with_full_recovery(m) if m.state is MemberState.FAULTY else m for m in state.members
        ),
        removed=tuple(map(with_full_recovery, state.removed)),
    )


def clip_to_array(state: ArrayState) -> ArrayState:
    """Clip `suspect_ranges` to the array's size. The list `unreadable` outlasts a shrink."""
    if not state.suspect_ranges:
        return state
    whole = ((0, array_size_sectors(replace(state, size_sectors=state.used_sectors))),)
    return replace(state, suspect_ranges=ranges.intersection(state.suspect_ranges, whole))


def format_ranges(found: Ranges) -> str:
    return ", ".join(f"{lo}-{hi - 1}" for lo, hi in found)
