"""The table that maps each kind of `mdcadm` request (verb) to its handler and its dry run."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from mdcluster.control import verbs
from mdcluster.control.dry_run import DryRunData
from mdcluster.control.history import HistoryData
from mdcluster.control.protocol import Request
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import Args, ContinueWithoutArgs, Verb
from mdcluster.core.effects import ClientReply
from mdcluster.core.model.reasons import Code, Refusal, ReplyState
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.handlers.continue_without import ContinueWithoutRequest
from mdcluster.handlers.failover.commands import FailoverCommands
from mdcluster.handlers.failover.evacuation import Evacuation
from mdcluster.handlers.failover.guest_power import GUEST_VERBS, GuestPower
from mdcluster.handlers.fence_ack import confirm_fencing, nodes_to_confirm
from mdcluster.handlers.forecast.lookout import Lookout
from mdcluster.handlers.health_monitor import HealthMonitor
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.proposals import Proposals
from mdcluster.handlers.queries import Queries
from mdcluster.handlers.shutdown import Shutdown
from mdcluster.requests.failover import FAILOVER_VERBS
from mdcluster.requests.requests import BUILDERS
from mdcluster.runtime import attribution, observe
from mdcluster.status import dry_run


class VerbHandlers(NamedTuple):
    """The handlers of one kind of request. `dry_run` returns None if it has sent a refusal."""

    answer: Callable[[Any, ReplySink], Awaitable[None]]
    dry_run: Callable[[Any, ReplySink], Awaitable[DryRunData | None]] | None = None


class PerNodeRequestHandler(Protocol):
    """The handler of requests that address individual daemons instead of the cluster's state."""

    async def answer(self, args: Args, sink: ReplySink) -> None: ...

    def plan(self, args: Args) -> DryRunData: ...


class Reloader(Protocol):
    async def prepare_reload(self) -> None:
        """Wait until a reload cannot get this node fenced, or raise MdclusterError."""

    def reload(self) -> str:
        """Reread the configuration, and return a note for the user."""


class Dispatcher:
    """Answers one daemon's control requests. `history` returns the events after a given number."""

    def __init__(
        self,
        node: NodeAccess,
        queries: Queries,
        monitor: HealthMonitor,
        proposals: Proposals,
        per_node_handler: PerNodeRequestHandler,
        history: Callable[[int], HistoryData],
        reloader: Reloader,
        shutdown: Shutdown,
        *,
        lookout: Lookout,
        evacuation: Evacuation,
    ) -> None:
        self._lookout = lookout
        self._node, self._proposals, self._per_node_handler = node, proposals, per_node_handler
        self._history, self._reloader, self._shutdown = history, reloader, shutdown
        self.handlers_by_verb = {
            Verb.STATUS: VerbHandlers(queries.status),
            Verb.ARRAYS: VerbHandlers(queries.arrays),
            Verb.DETAIL: VerbHandlers(queries.detail),
            Verb.MDSTAT: VerbHandlers(queries.mdstat),
            Verb.WAIT: VerbHandlers(queries.wait),
            Verb.WHY: VerbHandlers(monitor.why),
            Verb.WHAT_IF: VerbHandlers(lookout.monitor.what_if),
            Verb.EVENTS: VerbHandlers(self._refuse_event_stream),
            Verb.HISTORY: VerbHandlers(self._send_history),
            Verb.MEMBER_IO: VerbHandlers(per_node_handler.answer),
            Verb.CHECKUP: VerbHandlers(per_node_handler.answer),
            Verb.DIAGNOSTICS: VerbHandlers(per_node_handler.answer),
            Verb.STORAGE_TEST: VerbHandlers(per_node_handler.answer),
            Verb.MONITORS: VerbHandlers(per_node_handler.answer),
            Verb.FENCE_DRILL: VerbHandlers(per_node_handler.answer, self._plan_per_node_request),
            Verb.SYNC_SPEED: VerbHandlers(per_node_handler.answer, self._plan_per_node_request),
            Verb.FENCE_ACK: VerbHandlers(self._fence_ack, self._plan_fence_ack),
            Verb.CONTINUE_WITHOUT: VerbHandlers(
                self._continue_without, self._plan_continue_without
            ),
            Verb.EVACUATE: VerbHandlers(evacuation.answer),
            Verb.RELOAD: VerbHandlers(self._reload, self._plan_reload),
            Verb.SHUTDOWN: VerbHandlers(self._shut_down, lambda _args, _sink: shutdown.plan()),
        }
        for verb in BUILDERS:  # These requests become proposals to the writer.
            propose, plan = partial(proposals.propose, verb), partial(proposals.dry_run, verb)
            self.handlers_by_verb[verb] = VerbHandlers(propose, plan)
        failover = FailoverCommands(node, proposals)
        for verb in FAILOVER_VERBS:  # These also wait for the services.
            propose, plan = partial(failover.answer, verb), partial(failover.plan, verb)
            self.handlers_by_verb[verb] = VerbHandlers(propose, plan)
        power = GuestPower(node)
        for verb in GUEST_VERBS:
            self.handlers_by_verb[verb] = VerbHandlers(
                partial(power.answer, verb), partial(power.plan, verb)
            )

    async def handle(self, request: Request, sink: ReplySink) -> None:
        """Answer the request through `sink`. Raise MdclusterError to refuse it."""
        verb, args = Verb(request.verb), verbs.parse_args(request)
        handlers = self.handlers_by_verb[verb]
        if request.dry_run:
            if handlers.dry_run is None:
                raise RequestError(f"{verb} changes nothing, so it has no dry run")
            if plan := await handlers.dry_run(args, sink):
                sink.done("nothing was changed", plan)
        elif isinstance(args, verbs.ChangeArgs):
            await self._handle_change(verb, args, sink)
        else:
            await handlers.answer(args, sink)

    async def _handle_change(self, verb: Verb, args: verbs.ChangeArgs, sink: ReplySink) -> None:
        """Execute a change request, and emit events that name its user and its outcome."""
        facts = attribution.request_fields(verb, args, sink.caller)
        if sink.caller is not None:
            is_known = self._proposals.is_cached_or_stored
            proposal = attribution.verified_proposal_id(args.proposal, sink.caller, is_known)
            args = args._replace(proposal=proposal)
        is_new = not self._proposals.is_cached(args.proposal)  # A retry emits no second event.
        if is_new:
            observe.notify("asked", facts)
        try:
            await self.handlers_by_verb[verb].answer(args, sink)
        except MdclusterError as error:
            observe.notify("refused", {**facts, "why": str(error)})
            raise
        except asyncio.CancelledError:
            if submission := self._proposals.submissions.get(args.proposal):
                submission.add_done_callback(partial(_report_late_outcome, facts))
            else:
                observe.notify("interrupted", {**facts, "why": "its connection was closed"})
            raise
        finally:
            self._proposals.submissions.pop(args.proposal, None)
        if is_new:
            observe.notify("completed", facts)

    async def _refuse_event_stream(self, _args: Args, _sink: ReplySink) -> None:
        """Refuse `events`, which only `ControlServer` itself can answer."""
        raise RequestError(f"this daemon does not support {Verb.EVENTS}")

    async def _send_history(self, args: verbs.HistoryArgs, sink: ReplySink) -> None:
        sink.done("", self._history(args.after))

    async def _plan_per_node_request(self, args: Args, _sink: ReplySink) -> DryRunData:
        return self._per_node_handler.plan(args)

    async def _fence_ack(self, args: verbs.NodeArgs, sink: ReplySink) -> None:
        sink.done(await confirm_fencing(args.node, self._node.view, self._node.runtime.feed))

    async def _plan_fence_ack(self, args: verbs.NodeArgs, _sink: ReplySink) -> DryRunData:
        _, name = nodes_to_confirm(args.node, self._node.view())
        return dry_run.fence_ack_plan(name, self._node.names())

    async def _continue_without(self, args: ContinueWithoutArgs, sink: ReplySink) -> None:
        request = ContinueWithoutRequest(self._node.view(), self._node.registry, args)
        if self._node.view().waived != request.peer:
            self._node.runtime.feed(await request.declare_peer_dead())
        while (view := self._node.view()).waived and not view.ready:
            sink.waiting(self._node.runtime.persist_problem)
            await self._node.next_event()
        if not view.waived:
            cause = f"{args.node} has connected meanwhile"
            raise RequestError(Refusal(Code.CONFLICT, cause, "see mdcadm --cluster"))
        sink.done("")

    async def _plan_continue_without(self, args: ContinueWithoutArgs, _: ReplySink) -> DryRunData:
        return await ContinueWithoutRequest(self._node.view(), self._node.registry, args).plan()

    async def _reload(self, args: verbs.ReloadArgs, sink: ReplySink) -> None:
        try:
            if not args.force:
                await self._reloader.prepare_reload()
            warnings = await self._lookout.review_reload()
            sink.done("; ".join(filter(None, (self._reloader.reload(), *warnings))))
        except MdclusterError as error:
            raise RequestError(f"not reloaded: {error}") from None

    async def _plan_reload(self, _args: Args, _sink: ReplySink) -> DryRunData:
        risks = await self._lookout.review_reload()
        return dry_run.reload_plan(self._node.names())._replace(risks=tuple(risks))

    async def _shut_down(self, _args: Args, sink: ReplySink) -> None:
        planned = await self._shutdown.plan()
        names = ", ".join(one.node for one in planned.changes[0].first)
        try:
            await self._shutdown.stop_peers()
            sink.done("; ".join([f"stopping the daemons of {names}", *planned.risks]))
        finally:
            self._shutdown.stop_this_daemon()


def _report_late_outcome(
    facts: observe.EventFields, submission: asyncio.Task[ClientReply | None]
) -> None:
    """Emit the outcome of a request that went on after its client had disconnected."""
    if submission.cancelled():  # The daemon is stopping, and the writer may still commit it.
        return
    if error := submission.exception():
        observe.notify("refused", {**facts, "why": str(error)})
    elif (reply := submission.result()) and reply.state == ReplyState.REFUSED:
        observe.notify("refused", {**facts, "why": str(reply.text)})
    else:
        observe.notify("completed", facts)
