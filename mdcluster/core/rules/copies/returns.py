"""The return of failed disks, and the choice of a spare.

* md stops recording an absent member's missed writes once a spare has its role. So a member that
  failed by an error, and can return by the bitmaps, *holds* its role. Only a spare that was reached
  after that failure may take it, since the same outage may have hit both disks.
* No spare takes the role of a member that failed for a bad sector (`sync/bad_sectors.py`).
* A spare that failed by an error returns as a spare. To mark it, its `version_at_re_add` equals its
  `version_at_failure`. Every other failure by an error clears the former.
"""

from collections.abc import Container, Iterable
from dataclasses import replace
from enum import Enum, auto

from mdcluster.core.model.array import Member, MemberState
from mdcluster.core.model.ids import ZERO_VERSION, DeviceId
from mdcluster.core.rules.copies.records import Content, Copies, Copy
from mdcluster.core.rules.site_placement import site_conflict
from mdcluster.core.rules.snapshots import assignable_roles
from mdcluster.core.rules.sync import bad_sectors


class Return(Enum):
    """The effect of a re-add, best first."""

    BY_BITMAP = auto()
    BY_FULL_RECOVERY = auto()
    AS_SPARE = auto()


class NoReturn(Enum):
    ROLE_TAKEN = "its role was taken over"
    NO_BITMAP = "the array has no bitmap"
    UNRECORDED_WRITES = "it may differ where the bitmaps show no writes"


def re_add_verdict(copies: Copies, member: Member) -> Return | NoReturn:
    """Judge the re-add of a faulty or removed member."""
    if is_failed_spare(member):
        return Return.AS_SPARE
    if not assignable_roles(copies.state):
        return NoReturn.ROLE_TAKEN
    if not copies.state.writes_bitmap:
        return NoReturn.NO_BITMAP
    if not member.bitmap_covered:
        return NoReturn.UNRECORDED_WRITES
    copy = copies.get(member.device)
    return Return.BY_BITMAP if copy and copy.content is Content.OLD else Return.BY_FULL_RECOVERY


def as_failed_spare(failed: Member) -> Member:
    return replace(failed, version_at_re_add=failed.version_at_failure)


def is_failed_spare(member: Member) -> bool:
    return member.io_error and member.version_at_re_add == member.version_at_failure != ZERO_VERSION


def failed_by_errors(copies: Copies) -> list[tuple[Member, Return | NoReturn]]:
    return best_first(copies, (member for member in copies.state.members if member.io_error))


def best_first(copies: Copies, failed: Iterable[Member]) -> list[tuple[Member, Return | NoReturn]]:
    """Return these members with the verdicts on their re-adds. The best copy is first."""
    newest_first = sorted(failed, key=lambda member: member.version_at_failure, reverse=True)
    judged = ((member, re_add_verdict(copies, member)) for member in newest_first)
    return sorted(judged, key=lambda pair: [*Return, *NoReturn].index(pair[1]))


def role_holders(copies: Copies) -> list[Member]:
    returning = (m for m, verdict in failed_by_errors(copies) if verdict is Return.BY_BITMAP)
    return [member for member in returning if not bad_sectors.awaits_bad_sector_re_add(member)]


def next_spare(copies: Copies, reached: Container[DeviceId] = ()) -> tuple[Copy, int] | None:
    """Choose a spare and its role, unless that leaves a site without a copy.

    `reached` has the spares that have taken a write since the last failure was committed.
    """
    state = copies.state
    spares = [copy for copy in copies if copy.member.state is MemberState.SPARE]
    vacant = bad_sectors.roles_for_spares(state, assignable_roles(state))
    held = [member.last_role for member in role_holders(copies)]  # -1 stands for any role
    free = [role for role in vacant if role not in held][held.count(-1) :]
    for role in vacant:
        for spare in sorted(spares, key=lambda copy: copy.member.number):
            is_allowed = role in free or spare.device in reached
            if is_allowed and not site_conflict(state, replace(spare.member, role=role)):
                return spare, role
    return None
