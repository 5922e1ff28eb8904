"""The changes that precede `--assemble --force` of overwritten or rolled-back members.

An overwritten member is trusted only if no better copy of its data is available. Otherwise it
returns as a new member, by a full recovery. This module does no I/O.
"""

from collections.abc import Mapping
from uuid import uuid4

from mdcluster.control.verbs import AssembleArgs
from mdcluster.core.model import (
    ZERO,
    AddMember,
    ArrayState,
    DeviceId,
    Member,
    NewMember,
    NoteBadSectors,
    RemoveMember,
    RestoreSuperblocks,
    Stamp,
)
from mdcluster.core.ranges import difference, union
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules.bad_sectors import that_fit
from mdcluster.core.rules.loss import is_dispensable
from mdcluster.members.look import Look
from mdcluster.requests.errors import RequestError
from mdcluster.requests.wish import Looks, Wish


def before_start(
    args: AssembleArgs, state: ArrayState, named: Looks, visible: Looks
) -> tuple[Wish, ...]:
    """Return the changes that precede the start. `visible` has all members found on this node."""
    given = _by_device(state, named)
    looks = _by_device(state, visible) | given
    damaged = [m for m in state.writable if m.device in given and given[m.device].overwritten]
    if damaged and not args.force:
        cause = f"the superblock on {given[damaged[0].device].path} was overwritten"
        hint = "use --force to recover it from an intact member; a last copy is taken as it is"
        raise RequestError(Reason(Code.NEEDS_FORCE, cause, hint))
    if not args.force:
        return ()
    recover = [m for m in damaged if _has_better_copy(state, m, looks)]
    for member in recover:
        if not _has_better_copy(state, member, given):
            cause = f"{given[member.device].path} was overwritten, and an intact copy was not named"
            hint = f"name all members (see mdcadm --detail {state.name})"
            raise RequestError(Reason(Code.CONFLICT, cause, hint))
    wishes = list(_list_filler(state, looks))
    if kept := tuple(_as_new(m, m.device, given[m.device]) for m in damaged if m not in recover):
        wishes.append(Wish(RestoreSuperblocks(state.uuid, kept), force=True))
    for member in recover:
        new = _as_new(member, DeviceId(str(uuid4())), given[member.device])
        wishes.append(Wish(RemoveMember(state.uuid, member.device), force=True))
        wishes.append(Wish(AddMember(state.uuid, new), force=True))
    return tuple(wishes)


def _by_device(state: ArrayState, looks: Looks) -> dict[DeviceId, Look]:
    owners = ((seen.overwritten or (seen.array, seen.device), seen) for seen in looks.values())
    return {device: seen for (array, device), seen in owners if device and array == state.uuid}


def _as_new(member: Member, device: DeviceId, seen: Look) -> NewMember:
    room = member.data_offset_sectors, member.data_size_sectors
    path = seen.everywhere or seen.path
    return NewMember(device, path, *room, site=member.site, write_mostly=member.write_mostly)


def _rank(seen: Look) -> tuple[bool, Stamp, bool, bool]:
    """Rank a copy by preference: current, then least outdated, intact, and free of signatures."""
    age = seen.last_commit.stamp if seen.outdated and seen.last_commit else ZERO
    return not seen.outdated, age, not seen.overwritten, seen.tail_signature_bytes is None


def _has_better_copy(state: ArrayState, member: Member, looks: Mapping[DeviceId, Look]) -> bool:
    rank = _rank(looks[member.device])
    better = {device for device, seen in looks.items() if _rank(seen) > rank}
    return is_dispensable(state, member.device, {m.device for m in state.in_sync} - better)


def _list_filler(state: ArrayState, looks: Mapping[DeviceId, Look]) -> tuple[Wish, ...]:
    """Mark as unreadable the ranges that were unreadable in an old copy which stays in use."""
    used = (m for m in state.in_sync if m.device in looks and not _has_better_copy(state, m, looks))
    old = (looks[m.device] for m in used if looks[m.device].outdated)
    new = that_fit(state, difference(union(*(seen.unreadable for seen in old)), state.unreadable))
    changes = NoteBadSectors(state.uuid, new, unreadable=True), NoteBadSectors(state.uuid, new)
    return tuple(Wish(change, force=True) for change in changes if new and not state.running)
