"""The nodes as `--cluster` and `--watch` show them."""

from mdcluster.control.status import ClusterStatus, NodeInfo
from mdcluster.core.model.waits import WaitCause


def shown_nodes(status: ClusterStatus) -> list[NodeInfo]:
    """Call a node that awaits `--admit` "new", unless its old identity may still write."""
    new = {name for wait in status.waiting if wait.cause == WaitCause.VOTE for name in wait.by}
    return [
        node._replace(state="new")
        if node.name in new and node.state in ("stopped", "fenced")
        else node
        for node in status.nodes
    ]
