"""The changes that precede `--assemble --force` of overwritten or rolled-back members.

An overwritten member is trusted only if no better copy of its data is available. Otherwise it
returns as a new member, by a full recovery. This module does no I/O.
"""

from collections.abc import Mapping
from dataclasses import replace
from uuid import uuid4

from mdcluster.control.verbs import AssembleArgs
from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.changes import (
    AddMember,
    NewMember,
    NoteBadSectors,
    RemoveMember,
    RestoreSuperblocks,
)
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, DeviceId
from mdcluster.core.model.ranges import difference, union
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.data_loss import is_dispensable
from mdcluster.core.rules.sync.bad_sectors import ranges_within_limit
from mdcluster.errors import RequestError
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.requests.change_request import ChangeRequest, Changes, DeviceScans


def changes_before_start(
    args: AssembleArgs, state: ArrayState, named: DeviceScans, visible: DeviceScans
) -> Changes:
    """Return the changes that must precede a forced start. `named` has scans of the devices on the
    command line, and `visible` has scans of all members found."""
    given = _scans_by_device(state, named)
    scans = _scans_by_device(state, visible) | given
    listed = (m for m in state.writable if m.device in given)
    damaged = [m for m in listed if given[m.device].ids_if_overwritten]
    if damaged and not args.force:
        cause = f"the superblock on {given[damaged[0].device].path} was overwritten"
        hint = "use --force to recover it from an intact member; a last copy is taken as it is"
        raise RequestError(Refusal(Code.NEEDS_FORCE, cause, hint))
    if not args.force:
        return ()
    recover = [m for m in damaged if _has_better_copy(state, m, scans)]
    for member in recover:
        if not _has_better_copy(state, member, given):
            cause = f"{given[member.device].path} was overwritten, and an intact copy was not named"
            hint = f"name all members (see mdcadm --detail {state.name})"
            raise RequestError(Refusal(Code.CONFLICT, cause, hint))
    requests = list(_mark_unreadable(state, scans))
    if kept := tuple(
        _as_new_member(m, m.device, given[m.device]) for m in damaged if m not in recover
    ):
        requests.append(ChangeRequest(RestoreSuperblocks(state.uuid, kept), force=True))
    for member in recover:
        new = _as_new_member(member, DeviceId(str(uuid4())), given[member.device])
        requests.append(ChangeRequest(RemoveMember(state.uuid, member.device), force=True))
        requests.append(ChangeRequest(AddMember(state.uuid, new), force=True))
    return tuple(requests)


def _scans_by_device(state: ArrayState, scans: DeviceScans) -> dict[DeviceId, DeviceScan]:
    owners = ((x.ids_if_overwritten or (x.array, x.device), x) for x in scans.values())
    return {device: seen for (array, device), seen in owners if device and array == state.uuid}


def _as_new_member(member: Member, device: DeviceId, seen: DeviceScan) -> NewMember:
    room = member.data_offset_sectors, member.data_size_sectors
    path = seen.stable_path or seen.path
    new = NewMember(device, path, *room, site=member.site, write_mostly=member.write_mostly)
    return replace(new, protected_cache=member.protected_cache)


def _trust_rank(seen: DeviceScan) -> tuple[bool, CommitVersion, bool, bool]:
    """Return a sort key that is higher for a member whose data is more trustworthy."""
    age = seen.last_commit.version if seen.is_old_copy and seen.last_commit else ZERO_VERSION
    return (
        not seen.is_old_copy,
        age,
        not seen.ids_if_overwritten,
        seen.tail_signature_offset is None,
    )


def _has_better_copy(
    state: ArrayState, member: Member, scans: Mapping[DeviceId, DeviceScan]
) -> bool:
    rank = _trust_rank(scans[member.device])
    better = {device for device, seen in scans.items() if _trust_rank(seen) > rank}
    return is_dispensable(state, member.device, {m.device for m in state.in_sync} - better)


def _mark_unreadable(state: ArrayState, scans: Mapping[DeviceId, DeviceScan]) -> Changes:
    """Carry over the unreadable ranges of each outdated member that the array starts from."""
    used = (m for m in state.in_sync if m.device in scans and not _has_better_copy(state, m, scans))
    old = (scans[m.device] for m in used if scans[m.device].is_old_copy)
    lost = union(*(seen.unreadable for seen in old))
    new = ranges_within_limit(state, difference(lost, state.unreadable))
    changes = NoteBadSectors(state.uuid, new, unreadable=True), NoteBadSectors(state.uuid, new)
    return tuple(ChangeRequest(x, force=True) for x in changes if new and not state.running)
