"""Which of several disks with one device UUID is the member.

A storage snapshot has the UUIDs of its origin, so a path in a command is never resolved by UUID
alone. The disk that md has attached is the member. Otherwise the member has the newest commit,
and must be the disk that this node knew before, if it still sees that disk.

A second path to the member looks like a clone. Only a write can tell them apart, so a clone is
overwritten only after the member has failed to show a nonce that was written to the clone.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, assert_never

from mdcluster.core.model.ids import CommitVersion
from mdcluster.core.model.reasons import Code, Reason


class Sighting(NamedTuple):
    """One disk that shows the device UUID."""

    path: str
    version: CommitVersion
    is_attached: bool = False  # to md on this node
    is_known: bool = False  # this node has taken it for the member so far
    is_outdated: bool = False  # it lacks a commit that the member has


@dataclass(frozen=True, slots=True)
class Original:
    """The disk is the member, and has clones."""


@dataclass(frozen=True, slots=True)
class Clone:
    original: str  # the member's path


@dataclass(frozen=True, slots=True)
class Undecided:
    others: tuple[str, ...]  # empty for an old copy of a member that only other nodes see


Twin = Original | Clone | Undecided


def identify(named: Sighting, others: Sequence[Sighting], *, is_in_use: bool) -> Twin | None:
    """Return None if no other disk competes. `is_in_use` means that a node writes the member."""
    if not others:
        return Undecided(()) if is_in_use and named.is_outdated and not named.is_attached else None
    member = _member_among((named, *others))
    if member is None:
        return Undecided(tuple(one.path for one in others))
    return Original() if member is named else Clone(member.path)


def _member_among(disks: Sequence[Sighting]) -> Sighting | None:
    if attached := [one for one in disks if one.is_attached]:
        return attached[0]
    newest = max(one.version for one in disks)
    known = [one for one in disks if one.is_known] or disks
    found = [one for one in known if one.version == newest and not one.is_outdated]
    return found[0] if len(found) == 1 else None


def naming_refusal(path: str, twin: Twin | None) -> Reason | None:
    """Refuse a path that has a member's UUID, unless it leads to that member."""
    match twin:
        case None | Original():
            return None
        case Clone(original):
            cause = f"{path} is a copy of member {original}, or another path to it"
            return Reason(Code.NOT_FOUND, cause, "it is not in the array")
        case Undecided(others) if others:
            cause = f"{path} has the same UUID as {', '.join(others)}, and either may be the member"
            return Reason(Code.CONFLICT, cause, "unmap the clone first")
        case Undecided():
            cause = f"{path} is an old copy of a member that is in use"
            return Reason(Code.CONFLICT, cause, "run the command on a node that sees that member")
    assert_never(twin)
