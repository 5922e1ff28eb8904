"""Which of several disks with one device UUID is the member.

A storage snapshot has the UUIDs of its origin, so a path in a command is never resolved by UUID
alone. The disk that md has attached is the member, so the nodes that run an array say which disks
are its members, until those disks record the stop.

* Another node asks them before it names, opens or writes a member.
* Without their answer, it chooses between no twins for a command. It still writes commits, because
  a failover must not wait for a dead node, but never to a disk that it has found to be a clone.
* A writer that has only a clone hands its role to one of them (`cloned_members`). The commit then
  reaches the member, and every node can see that the clone is old.

Of a stopped array's twins, the member has the newest commit, and must be the disk that this node
knew before, if it still sees that disk.

A second path to the member looks like a clone. Only a write can tell them apart, so a clone is
overwritten only after the member has failed to show a nonce that was written to the clone.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, assert_never

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import CommitVersion, DeviceId, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.verdicts import FailedWrites, OnlyClone


class Answer(NamedTuple):
    """The word of the nodes that run an array on some paths. It is empty if none was needed."""

    members: tuple[str, ...] = ()
    clones: tuple[str, ...] = ()
    is_missing: bool = False  # they did not answer, so `clones` comes from earlier findings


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
    is_unanswered: bool = False  # the nodes that run the array have not said which disk they use


Twin = Original | Clone | Undecided


def nodes_to_ask(state: ArrayState, recorded: Sequence[NodeId], me: NodeId) -> tuple[NodeId, ...]:
    """`recorded` has the nodes that run the array according to the disks, which may lag behind."""
    running = [one.node for one in state.running]
    is_starting = me in running and not recorded  # This node has asked in the start's round.
    return () if is_starting else tuple(dict.fromkeys((*running, *recorded)))


def cloned_members(state: ArrayState, failed: FailedWrites) -> tuple[Member, ...]:
    """Return the current members of which the writer has found only a clone."""
    cloned = {device for device, verdict in failed if isinstance(verdict, OnlyClone)}
    return tuple(member for member in state.in_sync if member.device in cloned)


def identify(
    named: Sighting, others: Sequence[Sighting], answer: Answer, *, is_in_use: bool
) -> Twin | None:
    """Return None if no other disk competes. `is_in_use` means that a node writes the member."""
    if not others:
        is_old = is_in_use and named.is_outdated and not named.is_attached
        return Undecided(()) if is_old or named.path in answer.clones else None
    member = _member_among((named, *others), answer)
    if member is None:
        return Undecided(tuple(one.path for one in others), answer.is_missing)
    return Original() if member is named else Clone(member.path)


def _member_among(disks: Sequence[Sighting], answer: Answer) -> Sighting | None:
    if attached := [one for one in disks if one.is_attached]:
        return attached[0]
    if answer != Answer():
        marked = (one for one in disks if one.path in answer.members)
        return max(marked, key=lambda one: one.is_known, default=None)
    newest = max(one.version for one in disks)
    known = [one for one in disks if one.is_known] or disks
    found = [one for one in known if one.version == newest and not one.is_outdated]
    return found[0] if len(found) == 1 else None


def re_add_refusal(state: ArrayState, device: DeviceId, path: str) -> Refusal | None:
    """Refuse a known clone of a failed member. The bitmaps lack the writes since it was taken."""
    member = state.member(device) or state.removed_member(device)
    if member is None or member in state.writable:
        return None
    removal = ("--remove", device) if member in state.members else ()
    cause = f"{path} is a clone from before the member failed, and may lack its last writes"
    cure = mdcadm(state.name, *removal, "--add-spare", path)
    return Refusal(Code.CONFLICT, cause, Hint("to overwrite it by a full recovery, run ", cure))


def naming_refusal(path: str, twin: Twin | None) -> Refusal | None:
    """Refuse a path that has a member's UUID, unless it leads to that member."""
    match twin:
        case None | Original():
            return None
        case Clone(original):
            cause = f"{path} is a copy of member {original}, or another path to it"
            return Refusal(Code.NOT_FOUND, cause, "it is not in the array")
        case Undecided(others, is_unanswered) if others:
            cause = f"{path} has the same UUID as {', '.join(others)}, and either may be the member"
            hint = "unmap the clone first"
            if is_unanswered:
                cause += ": no node that runs the array has said which disk it uses"
                hint = "try again with such a node as the writer, and run the command there"
            return Refusal(Code.CONFLICT, cause, hint)
        case Undecided():
            cause = f"{path} is an old copy of a member that is in use"
            return Refusal(Code.CONFLICT, cause, "run the command on a node that sees that member")
    assert_never(twin)
