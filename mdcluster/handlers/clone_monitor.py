"""Reports of visible clones of members, in `--why`, `--doctor` and the log.

A clone does not lower the array's health: I/O and redundancy are intact, and hosts map snapshots
for their backups. But it will keep this node from starting the array or re-adding the member.
"""

import logging
from collections.abc import Iterator
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.waits import WaitCause
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.scheduling.tasks import every

log = logging.getLogger(__name__)

INTERVAL_S: Final = 30


def clone_waits(disks: MemberDisks, node: str) -> Iterator[WaitInfo]:
    registry = disks.registry
    for device, found in registry.twins.items():
        # Since the scan, a clone may have become a member in its own right.
        members = (member.device for state in disks.access.arrays() for member in state.writable)
        reused = {registry.path_of(other) for other in members if other != device}
        paths = sorted(set(found) - reused)
        state = next((state for state in disks.access.arrays() if state.member(device)), None)
        if state is None or len(paths) < 2:
            continue
        member = registry.path_of(device)
        others = " and ".join(path for path in paths if path != member)
        whose = f"member {member}" if member else "one member"
        text = (
            f"{node} sees the UUID of {whose} on {others}, which prevents that member's re-add "
            "and the array's next start there"
        )
        ends = "you unmap or import the clone; if both are paths to one disk, set up multipath"
        yield WaitInfo(state.name, text, 0, WaitCause.CLONE.value, (node, device), ends)


def clone_warnings(disks: MemberDisks, node: str) -> set[str]:
    return {f"{x.subject}: {x.reason}; this ends when {x.ends}" for x in clone_waits(disks, node)}


async def log_clones(disks: MemberDisks, node: str) -> None:
    logged: set[str] = set()
    async for _ in every(INTERVAL_S):
        if clone_warnings(disks, node):
            await disks.registry.scan(only=())
        elif disks.access.arrays():
            await disks.registry.scan_if_disks_changed()
        found = clone_warnings(disks, node)
        for text in sorted(found - logged):
            log.warning("%s", text)
        logged = found
