"""The administrator's declaration that a member's write cache survives a power cut.

It is part of the member's record, so every host leaves that cache on, and a replacement lacks it.
"""

from collections.abc import Container
from dataclasses import replace

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.changes import (
    AddMember,
    AdoptArray,
    Change,
    CreateArray,
    SetProtectedCache,
)
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.reasons import Code, Refusal


def with_protected_caches(change: Change, devices: Container[DeviceId]) -> Change:
    """Return the change with the caches of these new members declared protected."""
    if isinstance(change, CreateArray):
        new = tuple(replace(m, protected_cache=m.device in devices) for m in change.members)
        return replace(change, members=new)
    if isinstance(change, AddMember) and change.member.device in devices:
        return replace(change, member=replace(change.member, protected_cache=True))
    if isinstance(change, AdoptArray):
        old = tuple(replace(m, protected_cache=m.device in devices) for m in change.state.members)
        return replace(change, state=replace(change.state, members=old))
    return change


def set_protected_cache(state: ArrayState, change: SetProtectedCache) -> ArrayState | Refusal:
    """A removed member counts too, so that the declaration can precede its re-add."""
    if not (state.member(change.device) or state.removed_member(change.device)):
        return Refusal(Code.NOT_FOUND, f"{change.device} is not a member of array {state.name}")

    def declared(members: tuple[Member, ...]) -> tuple[Member, ...]:
        return tuple(
            replace(m, protected_cache=change.on) if m.device == change.device else m
            for m in members
        )

    after = replace(state, members=declared(state.members), removed=declared(state.removed))
    return state if after == state else after
