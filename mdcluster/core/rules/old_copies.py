"""Detection of old copies of members, and the record of those that `--assemble --force` accepted.

An accepted copy stays on record until a commit has reached every member. Until then, the disk must
show at least the accepted version, so that an even older copy is refused.
"""

from dataclasses import replace

from mdcluster.core.model import ZERO, ArrayState, DeviceId, Member, MemberState, Stamp

Accepted = tuple[tuple[DeviceId, Stamp], ...]


def least_stamp(state: ArrayState, member: Member, projected: Stamp) -> Stamp:
    """Return the lowest commit version that a current copy of the member can show.

    A member that has just begun to recover may still have the superblock from before its failure.
    """
    if member.state is not MemberState.IN_SYNC and not member.recovery_sectors:
        return member.left_at
    accepted = dict(state.old_copies) if projected < state.forced_at else {}
    return accepted.get(member.device, projected)


def accept_old_copies(state: ArrayState, accepted: Accepted, stamp: Stamp) -> ArrayState:
    return replace(state, old_copies=accepted, forced_at=stamp)


def settle_old_copies(state: ArrayState, projected: Stamp) -> ArrayState:
    if not state.old_copies or projected < state.forced_at:
        return state
    return replace(state, old_copies=(), forced_at=ZERO)
