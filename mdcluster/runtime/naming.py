"""Lookups of node and array names for logs and events, at a cost independent of the array count."""

from mdcluster.core.model.ids import NodeId
from mdcluster.core.node import Node
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.runtime.loop import Runtime
from mdcluster.status.differences import DisplayNames


def name_of(node: Node, uuid: str) -> str | None:
    state = node.replica.states.get(uuid) or node.stable_state.array(uuid)
    return state.name if state else _node_names(node).get(NodeId(uuid))


def names_by_boot_id(node: Node, runtime: Runtime) -> dict[str, str]:
    names = _node_names(node)
    incarnations = (runtime.me, *runtime.incarnations.values())
    return {
        incarnation.boot_id: names.get(incarnation.node, incarnation.node)
        for incarnation in incarnations
    }


def display_names(node: Node, registry: DeviceRegistry) -> DisplayNames:
    """Return the node names and device paths that are needed to describe a commit."""
    return DisplayNames("the writer", _node_names(node), registry.paths, ())


def _node_names(node: Node) -> dict[NodeId, str]:
    voters = node.stable_state.cluster.voters
    return {v.node: v.name for v in voters if v.node is not None} | node.env.names
