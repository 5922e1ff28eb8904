"""The third question: whether a survivor can use a copy of all of an array's data."""

from collections.abc import Collection, Set

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules._forecast.facts import Flaw, MemberDefect
from mdcluster.core.rules._forecast.index import Index
from mdcluster.core.rules._forecast.outcomes import Cause, Obstacle
from mdcluster.core.rules.geometry import mirror_sets, survives_without


def devices_left(state: ArrayState, gone: Collection[DeviceId]) -> list[DeviceId]:
    return [member.device for member in state.writable if member.device not in gone]


def count(state: ArrayState, gone: Collection[DeviceId]) -> int:
    """Return the fewest in-sync copies that any data has without the members in `gone`."""
    left = {member.role for member in state.in_sync if member.device not in gone}
    return min(len(left & x) for x in mirror_sets(state.level, state.layout, state.raid_disks))


def has_copy(state: ArrayState, gone: Set[DeviceId]) -> bool:
    return survives_without(state, *(m.device for m in state.members if m.device in gone))


def unreachable(index: Index, node: str, state: ArrayState, gone: Set[DeviceId]) -> Cause | None:
    """Return the further members that would fail if the node used the array."""
    flaws = Flaw.UNREACHABLE, Flaw.OLD_COPY
    return _cause(node, index.defects(node, devices_left(state, gone), *flaws))


def start_refusal(index: Index, node: str, state: ArrayState, gone: Set[DeviceId]) -> Cause | None:
    """Return why the node could not start the array, not even degraded."""
    if clones := index.defects(node, devices_left(state, gone), Flaw.TWIN, Flaw.OLD_COPY):
        return _cause(node, clones)
    missing = unreachable(index, node, state, gone)
    return missing if missing and not has_copy(state, {*gone, *missing.devices}) else None


def _cause(node: str, defects: list[MemberDefect]) -> Cause | None:
    if not defects:
        return None
    devices = tuple(dict.fromkeys(one.device for one in defects))
    return Cause(Obstacle.UNUSABLE_COPY, (node,), devices, defects[0].detail)
