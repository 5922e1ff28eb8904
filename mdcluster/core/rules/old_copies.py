"""Old copies of members, and those that `--assemble --force` has accepted. Pure.

An accepted copy stays on record until a commit has reached every member. Until then its own
version is expected of it, so that a still older copy is refused.
"""

from dataclasses import replace

from mdcluster.core.model import ZERO, ArrayState, DeviceId, Member, MemberState, Stamp

Accepted = tuple[tuple[DeviceId, Stamp], ...]


def least_stamp(state: ArrayState, member: Member, projected: Stamp) -> Stamp:
    """A disk that shows no commit as new as this is an old copy of the member.

    One that has just begun to recover may not have been written to since it failed.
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
