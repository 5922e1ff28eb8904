"""Name lookups for logs and events, whose cost does not grow with the number of arrays."""

from mdcluster.core.model import NodeId
from mdcluster.core.node import Node
from mdcluster.members.registry import Registry
from mdcluster.requests.differences import Names
from mdcluster.runtime.loop import Runtime


def name_of(node: Node, uuid: str) -> str | None:
    """Return the name of the node or array with this UUID, or None if it is unknown."""
    state = node.replica.states.get(uuid) or node.ledger.array(uuid)
    return state.name if state else _node_names(node).get(NodeId(uuid))


def boots(node: Node, runtime: Runtime) -> dict[str, str]:
    """Return the names of this node and the connected nodes, by boot ID."""
    names = _node_names(node)
    lives = (runtime.me, *runtime.lives.values())
    return {life.boot_id: names.get(life.node, life.node) for life in lives}


def commit_names(node: Node, registry: Registry) -> Names:
    """Return the names needed to describe a commit. They are not enough for a dry run."""
    return Names("the writer", _node_names(node), registry.paths, ())


def _node_names(node: Node) -> dict[NodeId, str]:
    voters = node.ledger.cluster.voters
    return {v.node: v.name for v in voters if v.node is not None} | node.env.names
