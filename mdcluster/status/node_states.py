"""The one word for a node's state, on which all connected nodes agree.

The committed state says that an absent node cannot write, but not whether it stopped or was
fenced. Only the writer that fenced it knows. That daemon therefore adds a notice to the waits that
it announces, until the node is back.
Nothing but reports depends on a notice.
"""

from collections.abc import Iterable
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.status import ClusterStatus, NodeInfo
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.view import NodeView
from mdcluster.status import views

FENCED_NOTICE: Final = "fenced"


class NodeStates:
    """Remembers the nodes that this daemon has fenced, also after it has lost the writer role."""

    def __init__(self) -> None:
        self._seen: set[Incarnation] = set()
        self._fenced_names: set[str] = set()

    def notices(self, view: NodeView) -> tuple[WaitInfo, ...]:
        """Return a notice for each node that this daemon has fenced, and that has not restarted."""
        names = views.node_names(view)
        self._fenced_names |= {names.get(x.node, x.node) for x in set(view.fenced) - self._seen}
        self._seen = set(view.fenced)
        self._fenced_names -= {names.get(node, node) for node in views.connected_nodes(view)}
        # The writer waits for another node's lease only if that node is connected, but fenced.
        denied = {wait.key for wait in view.waiting if wait.cause is WaitCause.LEASE}
        self._fenced_names |= {names[node] for node in view.up if node in denied}
        return tuple(WaitInfo(name, "", 0, FENCED_NOTICE) for name in sorted(self._fenced_names))

    def add_to(
        self, status: ClusterStatus, view: NodeView, announced: Iterable[WaitInfo]
    ) -> ClusterStatus:
        """Set each node's `state`. `announced` has the waits and notices of the other nodes."""
        notices = (*self.notices(view), *announced)
        fenced = {wait.subject for wait in notices if wait.cause == FENCED_NOTICE}
        writing = {incarnation.node for incarnation in views.writing_incarnations(view)}
        # Without a lease, this node may have missed the commit by which another joined an array.
        is_current = status.writer and (view.role == "spectator" or not view.all_suspended)
        idle = {x.node for x in view.cluster.voters} - writing if is_current else set()
        nodes = (
            node._replace(state=_state(node, node.name in fenced, node.uuid in idle))
            for node in status.nodes
        )
        return status._replace(nodes=tuple(nodes))


def _state(node: NodeInfo, was_fenced: bool, is_idle: bool) -> str:
    if node.alive and not node.suspect:
        return "alive"
    if node.alive:
        return "fenced" if was_fenced else "suspect"
    if not is_idle:
        return "silent"
    return "fenced" if was_fenced else "stopped"
