"""Names for logs and events, in a time that does not grow with the number of arrays."""

from mdcluster.core.model import NodeId
from mdcluster.core.node import Node
from mdcluster.members.registry import Registry
from mdcluster.requests.differences import Names
from mdcluster.runtime.loop import Runtime


def name_of(node: Node, uuid: str) -> str | None:
    """Of a node or an array that is known now."""
    state = node.replica.states.get(uuid) or node.ledger.array(uuid)
    return state.name if state else _node_names(node).get(NodeId(uuid))


def boots(node: Node, runtime: Runtime) -> dict[str, str]:
    """The names of the connected nodes, by boot id."""
    names = _node_names(node)
    lives = (runtime.me, *runtime.lives.values())
    return {life.boot_id: names.get(life.node, life.node) for life in lives}


def commit_names(node: Node, registry: Registry) -> Names:
    """Enough to describe a commit; a dry run needs more."""
    return Names("the writer", _node_names(node), registry.paths, ())


def _node_names(node: Node) -> dict[NodeId, str]:
    voters = node.ledger.cluster.voters
    return {v.node: v.name for v in voters if v.node is not None} | node.env.names
