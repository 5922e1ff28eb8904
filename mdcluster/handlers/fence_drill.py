"""`mdcadm --fence-drill`: a node stops answering on request, and the cluster must fence it.

The node only drops the core's messages, as a broken network would, and its bids on the witness. So
the drill takes the same path as a real failure, and needs no rule of its own.
"""

import asyncio
import time
from collections.abc import Callable

from mdcluster.control.dry_run import ChangePlan, DryRunData, NodePlan
from mdcluster.core.model.cures import NODE, Hint, run_first
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.runtime import observe
from mdcluster.runtime.calls import FALL_SILENT
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.status import views

CALL_TIMEOUT_S = 5.0
POLL_S = 0.2
SILENCE_MAX_S = 3600


class FenceDrill:
    """Tests fencing by making a node stop answering. `limit_ms` returns a node's time, or None
    without fencing. `drop_messages_for` drops this node's protocol messages for some seconds."""

    def __init__(
        self,
        remote_calls: RemoteCalls,
        view: Callable[[], NodeView],
        limit_ms: Callable[[NodeId], int | None],
        drop_messages_for: Callable[[float], None],
    ) -> None:
        self._remote_calls = remote_calls
        self._view = view
        self._limit_ms = limit_ms
        self._drop_messages_for = drop_messages_for
        remote_calls.serve(FALL_SILENT, self._on_request)

    async def _on_request(self, caller: NodeId, seconds: int) -> None:
        view = self._view()
        if view.cluster.voter(caller) is None:
            raise MdclusterError("only a voter may start a drill")
        if view.role == views.WRITER_ROLE:  # With a witness, a silent writer would fence its peers.
            raise MdclusterError(Hint("it is the writer; ", run_first("--transfer", NODE)))
        observe.notify("drill_started", {"by": views.node_names(view)[caller]})
        self._drop_messages_for(min(seconds, SILENCE_MAX_S))

    def plan(self, node: NodeId) -> DryRunData:
        name, limit_s = self._validated_name_and_limit_s(view := self._view(), node)
        steps = (NodePlan(name, ("stops answering, and its I/O waits",)),)
        end = f"{name} is fenced, and may lose its power; if not, it resumes after {limit_s} s"
        change = ChangePlan("FenceDrill", steps, afterwards=(end,))
        return DryRunData(view.name, (change,), risks=(end,))

    async def run(self, node: NodeId, progress: Callable[[str], None]) -> str:
        name, limit_s = self._validated_name_and_limit_s(view := self._view(), node)
        incarnations, began_s, reason = _incarnations(view, node), time.monotonic(), ""
        try:
            await self._remote_calls.call(node, FALL_SILENT, limit_s, CALL_TIMEOUT_S)
        except MdclusterError as error:
            raise RequestError(f"{name} did not begin the drill: {error}") from None
        progress(f"{name} has fallen silent; fencing has {limit_s} s to stop it")
        while incarnations & _incarnations(view := self._view(), node):
            waits = (w for w in view.waiting if w.cause is WaitCause.FENCING)
            reason = next((w.text for w in waits if name in w.blocked_by), reason)
            if time.monotonic() - began_s > limit_s:
                cause = f"{name} was not fenced within {limit_s} s"
                if reason:
                    cause += f": {reason}"
                raise RequestError(Refusal(Code.PREPARE_FAILED, cause, "run mdcadm --doctor"))
            await asyncio.sleep(POLL_S)
        return f"{name} was fenced after {time.monotonic() - began_s:.0f} s"

    def _validated_name_and_limit_s(self, view: NodeView, node: NodeId) -> tuple[str, int]:
        name, quorum = views.node_names(view)[node], views.quorum_of(view)
        voters = {voter.node for voter in view.cluster.voters}
        answering = (view.up | {None, view.me.node}) - view.suspects
        if node == view.me.node or view.me.node not in voters:
            cause, cure = "this node cannot watch the drill", "run it on another voter"
        elif (limit_ms := self._limit_ms(node)) is None:
            cause = "a drill needs a fence agent, reservations or a watchdog, and there is none"
            cure = "configure one in [fence], or in a sandbox kill the node's daemon instead"
        elif node not in voters or not _incarnations(view, node):
            cause, cure = f"{name} writes to no array, so it is never fenced", "start one there"
        elif silent := [voter.name for voter in view.cluster.voters if voter.node not in answering]:
            cause, cure = f"a voter does not answer: {', '.join(silent)}", "see mdcadm --cluster"
        elif quorum.alive <= quorum.needed:
            cause, cure = f"there would be no quorum without {name}", "add a witness or a node"
        else:
            return name, -(-limit_ms // 1000)
        raise RequestError(Refusal(Code.CONFLICT, cause, cure))


def _incarnations(view: NodeView, node: NodeId) -> set[Incarnation]:
    states = views.array_states(view)
    listed = (x for s in states for x in (*s.running, *(y for y, _ in s.deferred_fences)))
    return {incarnation for incarnation in listed if incarnation.node == node}
