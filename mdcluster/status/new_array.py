"""The description of an array in the first event that a node records of it."""

from collections.abc import Iterator

from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.labels import sync_label
from mdcluster.metadata.superblock import SECTOR
from mdcluster.status.differences import DisplayNames


def new_array_text(state: ArrayState, names: DisplayNames) -> str:
    """Name the array's shape, members and nodes. Other properties appear only if unusual."""
    return "; ".join(_parts(state, names.with_members(state)))


def _parts(state: ArrayState, names: DisplayNames) -> Iterator[str]:
    shape = f"{state.raid_disks} raid devices of {state.size_sectors * SECTOR // 1024}K"
    yield f"new array {state.name}: raid{state.level}, {shape}"
    yield f"members: {', '.join(_member_text(member, names) for member in state.members)}"
    yield f"runs on: {', '.join(sorted(map(names.node, state.running))) or 'no node'}"
    unusual = {
        "exclusive": state.exclusive,
        "read-only": state.readonly,
        "paused": bool(state.paused_since_s),
        "no bitmap": not state.writes_bitmap,
    }
    yield from (text for text, applies in unusual.items() if applies)
    if state.sync and not state.sync.background:
        yield f"sync: {sync_label(state.sync.kind)}"
    if state.snapshot:
        yield f"snapshot: {state.snapshot.name}"


def _member_text(member: Member, names: DisplayNames) -> str:
    notes = [] if member.state is MemberState.IN_SYNC else [member.state.label]
    notes += [f"site {member.site}"] if member.site else []
    return names.device(member.device) + (f" ({', '.join(notes)})" if notes else "")
