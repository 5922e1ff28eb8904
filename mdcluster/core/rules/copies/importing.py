"""Which storage snapshots supply the data of an imported array (`--import-clone`).

Each snapshot is judged by the last commit on it, since the original array has moved on. Equal
commits prove equal data only if the array was stopped and clean. Otherwise as few snapshots as
possible supply the data, and the others are recovered from them, so that no read mixes two moments.

The members of a lost cluster's array (`--adopt --force`) are judged by their last commit too.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.syncs import LastingTrust
from mdcluster.core.rules.copies.records import Content, Copies, Copy, trusted_number
from mdcluster.core.rules.geometry import mirror_sets, ordered_mirror_sets


class Image(NamedTuple):
    """A snapshot of one member, as its own last commit describes it."""

    path: str
    version: CommitVersion
    state: ArrayState
    copy: Copy


class ImportPlan(NamedTuple):
    sources: tuple[Image, ...]  # all of one commit
    are_equal: bool  # the sources need no resync
    risks: tuple[str, ...]  # the administrator must accept these


def plan_import(images: Sequence[Image]) -> ImportPlan | Refusal:
    """Of equally good snapshots, the first supplies the data."""
    whole = [one for one in images if one.copy.content is Content.CURRENT]
    if not whole:
        cause = "no device is a snapshot of a member in sync"
        return Refusal(Code.INVALID, cause, "spares and recovering members lack data")
    newest = max(whole, key=lambda one: one.version)
    state, by_role = newest.state, dict[int, Image]()
    for one in sorted((one for one in whole if one.version == newest.version), key=_rank):
        by_role.setdefault(one.copy.member.role, one)
    if not _is_complete(state, set(by_role)):
        cause = f"the snapshots from the same moment as {newest.path} hold only part of the data"
        return Refusal(Code.INVALID, cause, "name snapshots of all members, taken together")
    are_equal = _was_clean(state)
    overruling = _roles_before_trusted(state, by_role.values())
    best_first = sorted(by_role, key=overruling.__contains__)
    for role in () if are_equal else reversed(best_first):
        if _is_complete(state, by_role.keys() - {role}):
            del by_role[role]
    sources = tuple(by_role.values())
    return ImportPlan(sources, are_equal, tuple(_risks(sources, whole)))


def with_disputes(adopted: ArrayState, last: ArrayState) -> ArrayState:
    """Add the damage and the trust of the last commit, or the adoption's resync would copy the
    first member blindly. That resync makes the copies equal, so the trust ends with it."""
    trusted = (m for m in adopted.in_sync if m.number == trusted_number(last))
    trusts = (LastingTrust(m.number, adopted.size_sectors, is_withdrawn=True) for m in trusted)
    return replace(
        adopted,
        mismatches=last.mismatches,
        mismatched_sectors=last.mismatched_sectors if last.mismatches else 0,
        lasting_trust=next(trusts, None),
    )


def _rank(image: Image) -> tuple[bool, bool, int]:
    """Sort known damage last. During a resync, the array's data is that of the lowest role."""
    was_resyncing = image.state.resync_sectors is not None
    copy = image.copy
    return not copy.is_trusted, bool(copy.outvoted), copy.member.role if was_resyncing else 0


def _roles_before_trusted(state: ArrayState, images: Iterable[Image]) -> set[int]:
    """Return the roles that the new array's resync would copy over a trusted snapshot.

    Sources mirror each other in a raid10 whose disk count is no multiple of its copies.
    """
    trusted = {one.copy.member.role for one in images if one.copy.is_trusted}
    orders = ordered_mirror_sets(state.level, state.layout, state.raid_disks)
    return {
        x for order in orders for role in trusted & {*order} for x in order[: order.index(role)]
    }


def _is_complete(state: ArrayState, roles: set[int]) -> bool:
    return all(roles & one for one in mirror_sets(state.level, state.layout, state.raid_disks))


def _was_clean(state: ArrayState) -> bool:
    was_written = state.running or any(slot.dirty for slot in state.slots)
    was_synced = state.resync_sectors is None and state.repair_sectors is None
    return was_synced and not (was_written or _may_differ(state))


def _may_differ(state: ArrayState) -> bool:
    return bool(state.mismatches or state.suspect_ranges or Copies(state).unrepaired)


def _risks(sources: Sequence[Image], whole: Sequence[Image]) -> Iterator[str]:
    first = sources[0]
    if len(sources) > 1 and first.state.running:
        yield "the array was running, so its stripes match only in snapshots of a consistency group"
    overruling = _roles_before_trusted(first.state, sources) if _may_differ(first.state) else ()
    for one in (one for one in sources if one.copy.member.role in overruling):
        yield f"{one.path} would overwrite a part of the snapshot that a repair trusts"
    for one in (one for one in whole if one not in sources):
        if one.version != first.version:
            yield f"{one.path} is older than {first.path}, and would be overwritten"
        elif _may_differ(one.state):
            yield f"{one.path} may have the only good copy of a sector, and would be overwritten"
