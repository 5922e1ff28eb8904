"""The list of sectors whose copies differ, and the choice of the copy that a repair keeps.

A check fills the list, and a repair empties it. The list is bounded but always covers every
difference: once it is full, its last entry grows, and no longer says which members agree.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState, Mismatch, RepairPolicy, SyncKind
from mdcluster.core.rules import geometry

MISMATCHES_FEATURE_LEVEL: Final = 6
MISMATCHES_MAX: Final = 32
MEMBER_NUMBERS_MAX: Final = 128
"""The limit on the member numbers in all entries together, which keeps a commit small."""


def merged(found: Iterable[Mismatch]) -> tuple[Mismatch, ...]:
    """Sort the mismatches, join neighbours in which the same members agree, and bound the list."""
    kept: list[Mismatch] = []
    for one in sorted(found, key=lambda one: (one.lo_sectors, one.hi_sectors)):
        last = kept[-1] if kept else None
        if last and last.groups == one.groups and one.lo_sectors <= last.hi_sectors:
            kept[-1] = replace(last, hi_sectors=max(last.hi_sectors, one.hi_sectors))
        else:
            kept.append(one)
    numbers = 0
    for index, one in enumerate(kept):
        numbers += sum(map(len, one.groups))
        if numbers > MEMBER_NUMBERS_MAX or (index == MISMATCHES_MAX - 1 < len(kept) - 1):
            end = max(rest.hi_sectors for rest in kept[index:])
            return (*kept[:index], Mismatch(one.lo_sectors, end))
    return tuple(kept)


def advance(state: ArrayState, position_sectors: int, found: Iterable[Mismatch]) -> ArrayState:
    """Update the list for a sync that has reached this position. A check has `found` these."""
    sync = state.sync
    if sync is None or sync.span or sync.kind not in (SyncKind.CHECK, SyncKind.REPAIR):
        return state
    if sync.kind is SyncKind.CHECK:
        return replace(state, mismatches=merged(found))
    end = geometry.sync_end_sectors(state)
    lo, hi = geometry.range_to_suspend(state, position_sectors, end)
    return replace(state, mismatches=_within(state.mismatches, lo, hi))


def clip_to_array(state: ArrayState, level: int) -> ArrayState:
    """Cut the list to the array's size, and forget who agreed where a member has left since."""
    if not state.mismatches:
        return state
    end = geometry.array_size_sectors(state) if level >= MISMATCHES_FEATURE_LEVEL else 0
    present = {member.number for member in state.in_sync}
    listed = (
        one if all(map(present.issuperset, one.groups)) else replace(one, groups=())
        for one in state.mismatches
    )
    return replace(state, mismatches=_within(listed, 0, end))


def _within(found: Iterable[Mismatch], lo: int, hi: int) -> tuple[Mismatch, ...]:
    cut = (Mismatch(max(x.lo_sectors, lo), min(x.hi_sectors, hi), x.groups) for x in found)
    return tuple(one for one in cut if one.lo_sectors < one.hi_sectors)


def listed_positions(state: ArrayState) -> ranges.Ranges:
    """Return the sync positions that cover all listed mismatches."""
    spans = ((one.lo_sectors, one.hi_sectors) for one in state.mismatches)
    return ranges.union(geometry.sync_positions_of(state, span) for span in spans)


def repair_policy(state: ArrayState) -> RepairPolicy:
    """Return how the array's sync resolves differences.

    After a crash, copies may differ by a write that was cut short. Applications then read the first
    copy until the repair has passed, so a majority that lacks the write must not take it back.
    """
    sync = state.sync
    if sync is None or sync.kind is not SyncKind.REPAIR:
        return RepairPolicy()
    saves = not sync.background or bool(state.mismatches)
    return RepairPolicy(state.repair_sectors is None, sync.trusted, saves)
