"""The third question: whether a survivor can use a copy of all of an array's data."""

from collections.abc import Collection, Set
from dataclasses import replace

from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, DeviceId, Incarnation
from mdcluster.core.rules.copies.views import misplaced_nodes
from mdcluster.core.rules.forecast.facts import Flaw, MemberDefect
from mdcluster.core.rules.forecast.index import Index
from mdcluster.core.rules.forecast.outcomes import Obstacle, OutcomeCause
from mdcluster.core.rules.geometry import mirror_sets, survives_without

_CURRENT = replace(ZERO_VERSION, term=1)


def devices_left(state: ArrayState, gone: Collection[DeviceId]) -> list[DeviceId]:
    return [member.device for member in state.writable if member.device not in gone]


def count(state: ArrayState, gone: Collection[DeviceId]) -> int:
    """Return the number of in-sync copies that the least protected data has without `gone`."""
    left = {member.role for member in state.in_sync if member.device not in gone}
    return min(len(left & x) for x in mirror_sets(state.level, state.layout, state.raid_disks))


def has_copy(state: ArrayState, gone: Set[DeviceId]) -> bool:
    return survives_without(state, *(m.device for m in state.members if m.device in gone))


def with_failed(state: ArrayState, failed: Set[DeviceId]) -> ArrayState:
    for member in (one for one in state.members if one.device in failed):
        state = state.with_member(replace(member, state=MemberState.FAULTY, role=-1))
    return state


def unreachable(
    index: Index, node: str, state: ArrayState, gone: Set[DeviceId]
) -> OutcomeCause | None:
    """Return a cause that names the members, apart from `gone`, that the node cannot read or sees
    only as an old copy (a clone in place of the member). They would fail if it used the array.
    Return None if there are none."""
    if not index.defective:
        return None
    flaws = Flaw.UNREACHABLE, Flaw.OLD_COPY
    return _cause(node, index.defects(node, devices_left(state, gone), *flaws))


def unwritable(
    index: Index, node: str, state: ArrayState, gone: Set[DeviceId]
) -> OutcomeCause | None:
    """Return a cause that names the in-sync members, apart from `gone`, if the node can write the
    superblock of none of them. Otherwise return None."""
    left = [member.device for member in state.in_sync if member.device not in gone]
    cause = _cause(node, index.defects(node, left, Flaw.UNREACHABLE, Flaw.OLD_COPY, Flaw.READ_ONLY))
    return cause if cause and len(cause.devices) == len(left) else None


def start_refusal(
    index: Index, node: str, state: ArrayState, gone: Set[DeviceId], peers: Set[str]
) -> OutcomeCause | None:
    """Return why the node could not start the array even degraded, or None if it could.
    `gone` has the members that are lost anyway, and `peers` the nodes that are still connected."""
    devices = devices_left(state, gone)
    for flaw in (Flaw.TWIN, Flaw.READ_ONLY):
        if fatal := index.defects(node, devices, flaw):
            return _cause(node, fatal)
    if clones := index.defects(node, devices, Flaw.OLD_COPY):
        seen = {Incarnation(index.ids[x], ""): _view(index, x, devices) for x in peers}
        if Incarnation(index.ids[node], "") in misplaced_nodes(seen, _CURRENT):
            return _cause(node, clones)
    return lack(index, node, state, gone)


def _view(index: Index, node: str, devices: list[DeviceId]) -> dict[DeviceId, CommitVersion]:
    """Return the commit version, which tells how recent a member's metadata is, that the node would
    report for each of `devices` at a start.

    An old copy (a clone in place of the member) has the zero version, and a member that the node
    cannot reach is left out. The result is empty if the node sees two disks with the identity of
    one member.
    """
    if index.defects(node, devices, Flaw.TWIN):
        return {}
    return {
        device: ZERO_VERSION if index.defects(node, [device], Flaw.OLD_COPY) else _CURRENT
        for device in devices
        if not index.defects(node, [device], Flaw.UNREACHABLE)
    }


def lack(index: Index, node: str, state: ArrayState, gone: Set[DeviceId]) -> OutcomeCause | None:
    """Return a cause that names the members, apart from `gone`, that the node cannot use, if no
    full copy is left without them and `gone`.

    Return None if a full copy is left, or if the node can use every member outside `gone`.
    """
    missing = unreachable(index, node, state, gone)
    return missing if missing and not has_copy(state, {*gone, *missing.devices}) else None


def _cause(node: str, defects: list[MemberDefect]) -> OutcomeCause | None:
    if not defects:
        return None
    devices = tuple(dict.fromkeys(one.device for one in defects))
    return OutcomeCause(Obstacle.UNUSABLE_COPY, (node,), devices, defects[0].detail)
