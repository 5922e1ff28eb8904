"""`mdcadm --fence-ack`, which declares a node fenced and waits for the writer to commit that."""

import asyncio
import time
from collections.abc import Callable

from mdcluster.core.events import FenceAcked
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.requests.names import find_nodes
from mdcluster.status import views

CONFIRM_TIMEOUT_S = 20.0
RESEND_INTERVAL_S = 0.1


async def confirm_fencing(
    node_name: str, get_view: Callable[[], NodeView], feed: Callable[[FenceAcked], None]
) -> str:
    """Send `FenceAcked` until the node is dropped. The writer ignores it before the eviction."""
    view = get_view()
    nodes, name = nodes_to_confirm(node_name, view)
    known, end_s = _writing_incarnations(view, nodes), time.monotonic() + CONFIRM_TIMEOUT_S
    awaited = known & view.silent or known  # Do not wait for an incarnation that is answering.
    listed = known
    while True:
        # The administrator's confirmation does not cover an incarnation that appeared later.
        for node in nodes if listed <= known else ():
            feed(FenceAcked(node))
        if not awaited:
            return f"{name} runs no array, so it needs no fencing"
        await asyncio.sleep(RESEND_INTERVAL_S)
        if not awaited & (listed := _writing_incarnations(get_view(), nodes)):
            return f"{name} is declared fenced"
        if time.monotonic() > end_s:
            cause = f"{name} has not been dropped: the writer still hears it, or cannot commit"
            raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))


def nodes_to_confirm(node_name: str, view: NodeView) -> tuple[list[NodeId], str]:
    """Return the node UUIDs seen under this name (several for a replaced host), and the name."""
    names = views.node_names(view)
    found = find_nodes(names, node_name)
    nodes, name = [node for node in found if node != view.me.node], names[found[0]]
    if not nodes:
        raise RequestError("a node cannot declare itself fenced; run --fence-ack on another node")
    # A node may answer while an earlier incarnation awaits fencing, as the writer's waits show.
    awaited = any(w.cause is WaitCause.FENCING and name in w.blocked_by for w in view.waiting)
    # A new writer has no such wait until it has evicted that incarnation.
    awaited = awaited or any(one.node in nodes for one in view.replaced)
    answers = any(node in view.up and node not in view.suspects for node in nodes)
    # Refuse a live node. On a follower, `suspects` includes every node that awaits fencing.
    if (view.role == views.WRITER_ROLE or view.writer is not None) and answers and not awaited:
        drill = mdcadm("--fence-drill", name, risky=True)
        hint = Hint("stop it first; to have the cluster fence it as a test, run ", drill)
        raise RequestError(Refusal(Code.CONFLICT, f"{name} is alive and responding", hint))
    if view.writer is None and view.role != views.WRITER_ROLE:
        cause = "there is no writer to accept --fence-ack; see --why"
        raise RequestError(Refusal(Code.NO_WRITER, cause))
    return nodes, name


def _writing_incarnations(view: NodeView, nodes: list[NodeId]) -> set[Incarnation]:
    return {x for x in views.writing_incarnations(view) if x.node in nodes}
