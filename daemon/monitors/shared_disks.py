"""Detection of the disks that hold members of several arrays, whose syncs then take turns."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Mapping

from mdcluster.core.events import Event, SharedDisksFound
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.host.blockdev import disks_below, sysfs_dir
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.scheduling.tasks import every

POLL_S = 2.0
_KEEP_FINDINGS_S = 60.0
"""The disks below a path can change, as when those of a multipath map return under new names."""
_Members = Mapping[DeviceId, tuple[ArrayId, str]]
"""The array and the path of each member."""
_DisksByMember = dict[tuple[DeviceId, str], list[str]]


async def report_shared_disks(disks: MemberDisks, feed: Callable[[Event], None]) -> None:
    """Tell the core which members share a disk, whenever members or their paths change."""
    known: _Members = {}
    disks_of: _DisksByMember = {}
    forget_at_s = 0.0
    reported: SharedDisksFound | None = None  # After a crash, the core has an earlier report.
    async for _ in every(POLL_S, at_once=True):
        paths = disks.registry.paths
        listed = ((state.uuid, m.device) for state in disks.access.arrays() for m in state.members)
        members = {device: (array, paths[device]) for array, device in listed if device in paths}
        if members != known:
            known = members
            if time.monotonic() >= forget_at_s:
                disks_of, forget_at_s = {}, time.monotonic() + _KEEP_FINDINGS_S
            if (found := await asyncio.to_thread(_find_shared, members, disks_of)) != reported:
                feed(reported := found)


def _find_shared(members: _Members, disks_of: _DisksByMember) -> SharedDisksFound:
    """`disks_of` keeps the findings, so that a new array costs a look at its own members only."""
    for device, path in [*disks_of]:
        if device not in members or members[device][1] != path:
            del disks_of[device, path]
    users: defaultdict[str, list[DeviceId]] = defaultdict(list)
    for device, (_, path) in sorted(members.items()):
        if (device, path) not in disks_of:
            folder = sysfs_dir(path)  # An image file counts as a disk of its own.
            disks_of[device, path] = [disk.name for disk in disks_below(folder)] if folder else []
        for name in disks_of[device, path]:
            users[name].append(device)
    shared = (x for x in sorted(users.items()) if len({members[d][0] for d in x[1]}) > 1)
    return SharedDisksFound(tuple((device, disk) for disk, devices in shared for device in devices))
