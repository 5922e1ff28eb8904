"""The state after a node and some members are lost together (docs/adr/fencing.md).

The other nodes continue once the lost node can complete no write, although its writes may still
reach the lost members. `ArrayState.deferred_fences` lists each such pair of node and device. A
listed device cannot be re-added, erased or reused.
"""

from collections.abc import Container
from dataclasses import replace

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import CompleteFence, DeferFence
from mdcluster.core.model.ids import DeviceId, Incarnation


def unfenced_devices(state: ArrayState, incarnation: Incarnation) -> frozenset[DeviceId]:
    return frozenset(device for one, device in state.deferred_fences if one == incarnation)


def defer_fence(state: ArrayState, change: DeferFence) -> ArrayState:
    pairs = {*state.deferred_fences, *((change.incarnation, device) for device in change.devices)}
    same = len(pairs) == len(state.deferred_fences)
    return state if same else replace(state, deferred_fences=tuple(sorted(pairs)))


def complete_fence(state: ArrayState, change: CompleteFence) -> ArrayState:
    left = tuple(pair for pair in state.deferred_fences if pair[0] != change.incarnation)
    return state if left == state.deferred_fences else replace(state, deferred_fences=left)


def unfenced_problem(state: ArrayState, device: DeviceId) -> str | None:
    if any(one == device for _, one in state.deferred_fences):
        return "a lost node may still write to it; see mdcadm --why"
    return None


def mark_site_loss(state: ArrayState, devices: Container[DeviceId]) -> ArrayState:
    for member in state.members:
        if member.device in devices and member.io_error:
            state = state.with_member(replace(member, site_loss=True))
    return state
