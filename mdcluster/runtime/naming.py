"""Lookups of the names of nodes, arrays and members, for logs and events."""

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId, NodeId
from mdcluster.core.node import Node
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.runtime.loop import Runtime
from mdcluster.status.differences import DisplayNames


def name_of(node: Node, uuid: str) -> str | None:
    """Return the name of an array or a node, at a cost independent of the array count."""
    state = node.replica.states.get(uuid) or node.stable_state.array(uuid)
    return state.name if state else _node_names(node).get(NodeId(uuid))


def name_or_path(node: Node, registry: DeviceRegistry, uuid: str) -> str | None:
    """As `name_of`, but also return a member's last known path on this node, or its number."""
    device = DeviceId(uuid)
    if found := name_of(node, uuid) or registry.paths.get(device):
        return found
    states = (entry.state for entry in node.stable_state.entries.values())
    members = (state.member(device) for state in states if isinstance(state, ArrayState))
    return registry.former_paths.get(device) or next(
        (f"member {member.number}" for member in members if member), None
    )


def names_by_boot_id(node: Node, runtime: Runtime) -> dict[str, str]:
    names = _node_names(node)
    incarnations = (runtime.me, *runtime.incarnations.values())
    return {
        incarnation.boot_id: names.get(incarnation.node, incarnation.node)
        for incarnation in incarnations
    }


def display_names(node: Node, registry: DeviceRegistry) -> DisplayNames:
    """Return the node names and device paths that are needed to describe a commit."""
    return DisplayNames("the writer", _node_names(node), registry.former_paths | registry.paths, ())


def _node_names(node: Node) -> dict[NodeId, str]:
    voters = node.stable_state.cluster.voters
    return {v.node: v.name for v in voters if v.node is not None} | node.env.names
