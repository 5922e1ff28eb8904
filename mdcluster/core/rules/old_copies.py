"""Detection of outdated member disks, and the record of those that `--assemble --force` accepted.

An accepted disk stays on record until a commit has reached every member. Until then, the disk must
show at least the accepted commit version, so that an even older image of it is refused.
"""

from dataclasses import replace

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, DeviceId

AcceptedOldCopies = tuple[tuple[DeviceId, CommitVersion], ...]


def min_current_version(
    state: ArrayState, member: Member, on_members: CommitVersion
) -> CommitVersion:
    """Return the lowest commit version that the member can have without being outdated.

    A member that has just begun to recover may still have the superblock from before its failure.
    """
    if member.state is not MemberState.IN_SYNC and not member.recovery_sectors:
        return member.version_at_failure
    accepted = dict(state.old_copies) if on_members < state.forced_at else {}
    return accepted.get(member.device, on_members)


def accept_old_copies(
    state: ArrayState, accepted: AcceptedOldCopies, version: CommitVersion
) -> ArrayState:
    return replace(state, old_copies=accepted, forced_at=version)


def expire_old_copies(state: ArrayState, on_members: CommitVersion) -> ArrayState:
    if not state.old_copies or on_members < state.forced_at:
        return state
    return replace(state, old_copies=(), forced_at=ZERO_VERSION)
