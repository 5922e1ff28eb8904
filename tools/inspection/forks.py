"""Detection of forked arrays from the commits on their members."""

from collections.abc import Iterator, Sequence
from typing import Final

from mdcluster.core.model import ArrayState
from mdcluster.members.forks import forked_commit
from mdcluster.members.records import last_commit
from mdcluster.metadata.errors import ForkedError, Where
from mdcluster.metadata.scan import Member, read_member
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES

ADVICE: Final = (
    "keep both, and choose one with mdcadm --resolve-fork (a disk that left the array before a "
    "--release can also look like this; then mdcadm --why reports no fork)"
)


def forks_of(members: Sequence[Member]) -> dict[str, ForkedError]:
    """Map each path in a fork to its error. `members` are of one array and include their rings."""
    commits = [(member, commit) for member in members if (commit := last_commit(member))]
    if not commits:
        return {}
    newest = max((commit for _, commit in commits), key=lambda commit: commit.stamp)
    assert isinstance(newest.state, ArrayState)
    theirs = [member.path for member in members if forked_commit(member, newest)]
    used = {member.device for member in newest.state.writable if member.role >= 0}
    ours = [m.path for m in members if str(m.device_uuid) in used and m.path not in theirs]
    return {
        path: ForkedError(
            Where(path, SUPER_OFFSET_BYTES),
            f"the array is forked: this member and {', '.join(other)} went separate ways, and "
            "each may hold writes that the other lacks",
            ADVICE,
        )
        for half, other in ((ours, theirs), (theirs, ours))
        for path in half
        if other
    }


def forks_among(members: Sequence[Member]) -> Iterator[ForkedError]:
    """Yield the forks among members of any arrays. Rings are read only if role tables differ."""
    arrays: dict[object, list[Member]] = {}
    for member in members:
        if member.superblock is not None and member.superblock.guarded:
            arrays.setdefault(member.array_uuid, []).append(member)
    for group in arrays.values():
        if len({member.superblock and member.superblock.dev_roles for member in group}) > 1:
            yield from forks_of([m if m.rings else read_member(m.path) for m in group]).values()
