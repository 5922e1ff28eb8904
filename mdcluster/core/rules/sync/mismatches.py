"""The list of sectors whose copies differ, and the choice of the copy that a repair keeps.

An entry stays until a check or repair has passed it with all the members concerned. The list is
bounded but always covers every difference: once it is full, one entry spans all the rest,
and no longer says which members agree.

A *vote* is an entry in which a majority agrees. Votes also stand for the damage in that rest, so
the first vote with each grouping stays listed even inside it. If a sync passes the last vote
against a member before the rest, that vote moves to the rest's end.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.array import ActiveSync, ArrayState, Mismatch, RepairPolicy, SyncKind
from mdcluster.core.rules import geometry

MISMATCHES_MAX: Final = 32
MEMBER_NUMBERS_MAX: Final = 128
"""The limit on the member numbers in all entries together, which keeps a commit small."""
_ALL_SECTORS: Final = 1 << 64


def merged(found: Iterable[Mismatch]) -> tuple[Mismatch, ...]:
    """Sort the mismatches, join neighbours in which the same members agree, and bound the list."""
    kept: list[Mismatch] = []
    for one in sorted(found, key=_span):
        last = kept[-1] if kept else None
        if last and last.groups == one.groups and one.lo_sectors <= last.hi_sectors:
            kept[-1] = replace(last, hi_sectors=max(last.hi_sectors, one.hi_sectors))
        else:
            kept.append(one)
    return tuple(kept) if _fits(kept) else _shortened(kept)


def _span(one: Mismatch) -> tuple[int, int]:
    return one.lo_sectors, one.hi_sectors


def _fits(entries: Sequence[Mismatch]) -> bool:
    numbers = (len(group) for one in entries for group in one.groups)
    return len(entries) <= MISMATCHES_MAX and sum(numbers) <= MEMBER_NUMBERS_MAX


def _shortened(entries: Sequence[Mismatch]) -> tuple[Mismatch, ...]:
    """Replace as few of the last entries as possible by one range, and their new votes."""
    firsts = {one.groups: one for one in reversed(_votes(entries))}
    votes = sorted(firsts.values(), key=_span)[: MISMATCHES_MAX - 1]
    while not _fits(votes):
        votes.pop()
    for count in reversed(range(min(len(entries), MISMATCHES_MAX))):
        head, end = entries[:count], max(one.hi_sectors for one in entries[count:])
        rest = Mismatch(entries[count].lo_sectors, end)
        if _fits(listed := [*head, rest, *(one for one in votes if one not in head)]):
            break
    return tuple(sorted(listed, key=_span))


def advance(state: ArrayState, position_sectors: int, found: Iterable[Mismatch]) -> ArrayState:
    """Update the list for a sync that has reached this position. A check has `found` these."""
    sync = state.sync
    if sync is None or sync.span or sync.kind not in (SyncKind.CHECK, SyncKind.REPAIR):
        return state
    ahead = _within(state.mismatches, _passed_sectors(state, position_sectors), _ALL_SECTORS)
    if sync.kind is SyncKind.REPAIR:
        found = _kept_behind_repair(state, sync, position_sectors)
    else:
        found = [_with_former_votes(state, one) for one in found]
        state = _rewind_crash_repair(state, _deciding(found))
    listed = list(dict.fromkeys((*found, *ahead, *_of_absent_members(state))))
    return replace(state, mismatches=merged((*listed, *_moved_votes(state, listed, ahead))))


def _votes(entries: Iterable[Mismatch]) -> list[Mismatch]:
    return [x for x in entries if any(len(group) < len(x.groups[0]) for group in x.groups)]


def _deciding(entries: Sequence[Mismatch]) -> list[Mismatch]:
    """Return the entries that decide which member is read and copied (`copies/reads.py`)."""
    votes = _votes(entries)
    return [*votes, *(one for one in entries if not one.groups)] if votes else []


def _moved_votes(
    state: ArrayState, listed: Sequence[Mismatch], ahead: Sequence[Mismatch]
) -> list[Mismatch]:
    end = max((one.hi_sectors for one in ahead if not one.groups), default=0)
    passed = {one.groups for one in _votes(state.mismatches)} - {one.groups for one in listed}
    return [Mismatch(end - 1, end, groups) for groups in sorted(passed)] if end else []


def _kept_behind_repair(
    state: ArrayState, sync: ActiveSync, position_sectors: int
) -> tuple[Mismatch, ...]:
    """An entry that was behind the repair already is unrepaired: a check has found it since, or it
    was kept for an absent member. The repair after a crash also keeps the deciding entries until
    its end, because reads must stay with one member until the copies are equal again."""
    deciding = _deciding(state.mismatches) if sync.background else []
    others = (one for one in state.mismatches if one not in deciding)
    unrepaired = _within(others, 0, _passed_sectors(state, sync.position_sectors))
    if position_sectors >= geometry.sync_end_sectors(state):
        return unrepaired
    return *unrepaired, *_within(deciding, 0, _passed_sectors(state, position_sectors))


def _rewind_crash_repair(state: ArrayState, deciding: Sequence[Mismatch]) -> ArrayState:
    """The repair after a crash unlists these entries at its end, so it has to pass them."""
    if state.repair_sectors is None or not deciding:
        return state
    first = min(geometry.sync_positions_of(state, (x.lo_sectors, x.hi_sectors)) for x in deciding)
    return replace(state, repair_sectors=min(state.repair_sectors, first[0]))


def _with_former_votes(state: ArrayState, found: Mismatch) -> Mismatch:
    """A check without some members confirms an earlier majority if the others differ as before."""
    groups = {frozenset(group) for group in found.groups}
    compared = frozenset[int]().union(*groups)
    for old in state.mismatches if groups else ():
        covers = old.lo_sectors <= found.lo_sectors and found.hi_sectors <= old.hi_sectors
        if covers and {compared.intersection(group) for group in old.groups} == groups:
            return replace(found, groups=old.groups)
    return found


def _passed_sectors(state: ArrayState, position_sectors: int) -> int:
    return geometry.range_to_suspend(state, 0, position_sectors)[1]


def found_by_running_check(state: ArrayState) -> tuple[Mismatch, ...]:
    if state.sync is None or state.sync.kind is not SyncKind.CHECK:
        return ()
    return _within(state.mismatches, 0, _passed_sectors(state, state.sync.position_sectors))


def _of_absent_members(state: ArrayState) -> list[Mismatch]:
    """Return the entries that a member would bring back, since a re-add skips clean chunks."""
    absent = {m.number for m in (*state.members, *state.removed) if m.bitmap_covered}
    entries = state.mismatches if absent else ()
    if state.level == 1 or geometry.copies_of(state.layout) > 2:
        return list(entries)  # A member that the check has missed may be on either side.
    return [one for one in entries if not one.groups or any(map(absent.intersection, one.groups))]


def clip_to_array(state: ArrayState) -> ArrayState:
    if not state.mismatches:
        return state
    end = geometry.array_size_sectors(state)
    return replace(state, mismatches=_within(state.mismatches, 0, end))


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
