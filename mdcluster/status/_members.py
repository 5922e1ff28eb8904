"""Names the members that an array is doing without."""

from collections.abc import Mapping
from typing import Final

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.ids import DeviceId

_NAMED_MAX: Final = 3


def absent_members_text(state: ArrayState, paths: Mapping[DeviceId, str]) -> str:
    """Return a text such as "member 1 (/dev/sdb) has failed", or '' if no such member is listed."""

    def describe(member: Member) -> str:
        path = f" ({paths[member.device]})" if member.device in paths else ""
        how = "has failed" if member.state is MemberState.FAULTY else "is being rebuilt"
        how = "is split off" if state.is_snapshot_member(member.device) else how
        return f"member {member.number}{path} {how}"

    absent = [m for m in state.members if m.state in (MemberState.FAULTY, MemberState.RECOVERING)]
    more = f", and {len(absent) - _NAMED_MAX} more" if len(absent) > _NAMED_MAX else ""
    return ", ".join(map(describe, absent[:_NAMED_MAX])) + more
