"""Detection of forks (split brain: halves of an array used separately) from the commit rings."""

from collections.abc import Iterator, Sequence
from typing import Final

from mdcluster.members.forks import forked_commit
from mdcluster.members.records import last_commit
from mdcluster.metadata.errors import DeviceLocation, ForkedError
from mdcluster.metadata.scan import ScannedDevice, read_member
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES

FORK_ADVICE: Final = (
    "keep both, and choose one with mdcadm --resolve-fork (a disk that left the array before a "
    "--release can also look like this; then mdcadm --why reports no fork)"
)


def forks_in_array(members: Sequence[ScannedDevice]) -> dict[str, ForkedError]:
    """Map the path of each member in a split brain to an error.
    `members` must belong to one array, and their commit rings must have been read."""
    commits = [(device, commit) for device in members if (commit := last_commit(device))]
    if not commits:
        return {}
    newest = max((commit for _, commit in commits), key=lambda commit: commit.version)
    theirs = [device.path for device in members if forked_commit(device, newest)]
    used = {member.device for member in newest.state.writable if member.role >= 0}
    ours = [m.path for m in members if str(m.device_uuid) in used and m.path not in theirs]
    return {
        path: ForkedError(
            DeviceLocation(path, SUPER_OFFSET_BYTES),
            f"the array is forked: this member and {', '.join(other)} went separate ways, and "
            "each may hold writes that the other lacks",
            FORK_ADVICE,
        )
        for half, other in ((ours, theirs), (theirs, ours))
        for path in half
        if other
    }


def find_forks(members: Sequence[ScannedDevice]) -> Iterator[ForkedError]:
    """Yield each split brain among `members`. Commit rings are read only if `dev_roles` differ."""
    arrays: dict[object, list[ScannedDevice]] = {}
    for device in members:
        if device.superblock is not None and device.superblock.has_guard_bit:
            arrays.setdefault(device.array_uuid, []).append(device)
    for group in arrays.values():
        if len({device.superblock and device.superblock.dev_roles for device in group}) > 1:
            yield from forks_in_array(
                [m if m.rings else read_member(m.path) for m in group]
            ).values()
