"""Gathers the evidence from which `twins.identify` tells a member from its clones."""

from collections.abc import Sequence
from dataclasses import replace

from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, DeviceId
from mdcluster.core.rules.copies import twins
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.disks.membership import Membership


async def with_twins(
    disks: DiskAccess, membership: Membership, named: Sequence[DeviceScan]
) -> list[DeviceScan]:
    """Set `twin` in these scans. A disk that md has attached needs no search."""
    blank = {x.path for x in named if not (x.device or x.problem or disks.attached_as(x))}
    if moved := [device for device, path in disks.registry.paths.items() if path in blank]:
        await disks.registry.scan(only=moved)  # A new disk may have a renamed member's old path.
    doubtful = {
        seen.path: seen.member_ids[1]
        for seen in named
        if seen.member_ids and disks.attached_as(seen) != seen.member_ids[1]
    }
    if not doubtful:
        return list(named)
    # The versions are noted before the disks are read, so that a commit outdates no member.
    least = {
        member.device: min_current_version(state, member, disks.version_on_members(state.uuid))
        for state in disks.arrays()
        for member in state.writable
    }
    scans = await disks.registry.scan(only=doubtful.values())
    visible = list({seen.identity: seen for seen in (*named, *scans) if not seen.problem}.values())
    return [
        replace(
            seen, twin=await _identify(disks, membership, seen, device, visible, least.get(device))
        )
        if (device := doubtful.get(seen.path))
        else seen
        for seen in named
    ]


async def _identify(
    disks: DiskAccess,
    membership: Membership,
    named: DeviceScan,
    device: DeviceId,
    visible: Sequence[DeviceScan],
    least: CommitVersion | None,
) -> twins.Twin | None:
    """`least` is the oldest commit that the member can have, or None if it gets no commits."""
    same = {named.path: named} | {
        seen.path: seen
        for seen in visible
        if seen.identity != named.identity
        and (seen.member_ids == named.member_ids or disks.attached_as(seen) == device)
    }
    if len(same) > 1 or _version(named) < (least or ZERO_VERSION):
        same = await disks.with_history(same)  # A deposed writer may have reverted a superblock.
    answer, runs = twins.Answer(), False
    for state in disks.arrays():
        if member := state.member(device):
            answer = await membership.ask(state, member, [*same.values()])
            runs = bool(state.running)
    known = {seen.identity for seen in visible if seen.path == disks.registry.path_of(device)}
    own, *others = (
        twins.Sighting(
            seen.path,
            _version(seen) if seen.superblock and not seen.other_cluster else ZERO_VERSION,
            is_attached=disks.attached_as(seen) == device,
            is_known=seen.identity in known,
            is_outdated=_version(seen) < (least or ZERO_VERSION),
        )
        for seen in same.values()
    )
    return twins.identify(own, others, answer, is_in_use=runs and named.superblock is not None)


def _version(seen: DeviceScan) -> CommitVersion:
    in_rings = seen.last_commit.version if seen.last_commit else ZERO_VERSION
    return max(seen.version or ZERO_VERSION, in_rings)
