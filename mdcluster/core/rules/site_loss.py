"""The state after a node and some members are lost together (docs/adr/0027-site-loss.md).

The survivors continue once the node can complete no write, although its writes may still reach the
lost members. `ArrayState.unfenced` lists each such pair of node and device. A listed device cannot
be re-added, erased or reused.
"""

from collections.abc import Container
from dataclasses import replace

from mdcluster.core.model import ArrayState, DeferFence, DeviceId, Life, SettleFence


def deferred_for(state: ArrayState, life: Life) -> frozenset[DeviceId]:
    return frozenset(device for one, device in state.unfenced if one == life)


def defer_fence(state: ArrayState, change: DeferFence) -> ArrayState:
    pairs = {*state.unfenced, *((change.life, device) for device in change.devices)}
    same = len(pairs) == len(state.unfenced)
    return state if same else replace(state, unfenced=tuple(sorted(pairs)))


def settle_fence(state: ArrayState, change: SettleFence) -> ArrayState:
    left = tuple(pair for pair in state.unfenced if pair[0] != change.life)
    return state if left == state.unfenced else replace(state, unfenced=left)


def unfenced_problem(state: ArrayState, device: DeviceId) -> str:
    """Return a refusal if a lost node may still write to the device, else ''."""
    if any(one == device for _, one in state.unfenced):
        return "a lost node may still write to it; see mdcadm --why"
    return ""


def lost_with_node(state: ArrayState, devices: Container[DeviceId]) -> ArrayState:
    for member in state.members:
        if member.device in devices and member.io_error:
            state = state.with_member(replace(member, site_loss=True))
    return state
