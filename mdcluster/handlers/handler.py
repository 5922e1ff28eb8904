"""Control socket handlers: queries read local state, and changes become proposals.

Each change carries the client's proposal ID, so a retry never executes it twice. The handler
caches the changes that an ID stood for, and the commits record which IDs were executed.
"""

import asyncio
import time
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, Protocol
from uuid import uuid4

from mdcluster.control.arrays import ArrayDetail, Health, MdstatData, SyncInfo, WaitInfo, WaitResult
from mdcluster.control.dry_run import DryRunData
from mdcluster.control.history import HistoryData
from mdcluster.control.protocol import Request
from mdcluster.control.server import ReplySink
from mdcluster.control.status import ClusterStatus, LinkInfo, WhyData
from mdcluster.control.verbs import (
    Args,
    ArrayArgs,
    AssembleArgs,
    ChangeArgs,
    ContinueWithoutArgs,
    CreateArgs,
    EventsArgs,
    HistoryArgs,
    ManageArgs,
    ManageResult,
    NoArgs,
    NodeArgs,
    ReloadArgs,
    ShutdownArgs,
    Verb,
    parse_args,
)
from mdcluster.core.effects import ClientReply
from mdcluster.core.events import ChangeRequested, DryRunRequested
from mdcluster.core.model import refusal_texts
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AdoptArray, BumpEventCount, SetBitmap, SetSize, StartArray
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion, NodeId
from mdcluster.core.model.reasons import Code, Reason, reason_of
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError
from mdcluster.handlers.continue_without import ContinueWithoutRequest
from mdcluster.handlers.error_gate_waits import error_gate_waits
from mdcluster.handlers.fence_ack import confirm_fencing, nodes_to_confirm
from mdcluster.handlers.fork_monitor import ForkMonitor
from mdcluster.handlers.health_samples import HealthSampler
from mdcluster.handlers.shutdown import Shutdown
from mdcluster.md.driver import ArrayStatus, DriverError, MdDriver
from mdcluster.md.error_gate_driver import ErrorGateDriver
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.mesh.roster import LinkState, LinkStatus
from mdcluster.requests.build import KEYWORDS
from mdcluster.requests.change_request import ChangeRequest
from mdcluster.requests.errors import RequestError
from mdcluster.requests.exclusive import deactivation_note
from mdcluster.requests.names import find_array, find_snapshot, printable, with_paths
from mdcluster.requests.requests import RequestBuilder
from mdcluster.runtime import attribution, observe
from mdcluster.runtime.effects.snapshots import LocalSnapshots
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.wait_exchange import PEER_WAITS_EXPIRY_S, merge_waits, trim_to_fit_reply
from mdcluster.status import dry_run, health, views
from mdcluster.status.differences import DisplayNames
from mdcluster.status.mdstat_rows import MdstatRows
from mdcluster.status.measurements import merge_measured_waits
from mdcluster.status.speed import SyncSpeeds
from mdcluster.status.wait_ages import WaitAges
from mdcluster.status.write_caches import with_caches
from mdcluster.write_gate import boottime_ms

CACHED_REQUESTS_MAX: Final = 256
"""The number of recent requests whose changes are cached for retries."""
REFRESH_CPU_SHARE: Final = 0.02
"""The largest share of the event loop's time that status refreshes after events may take."""
REFRESH_DELAY_S: Final = 0.1
"""The minimum delay between an event and the status refresh that it triggers."""
HEALTH_INTERVAL_S: Final = 1.0
HEALTH_CPU_SHARE: Final = 0.002
"""The largest share of an idle daemon's time that the periodic health check may take."""
HEALTH_INTERVAL_MAX_S: Final = PEER_WAITS_EXPIRY_S / 3
"""The longest interval between health checks. Peers forget problems that are not repeated."""
STATUSES_AT_ONCE: Final = 32
"""Reading sysfs for hundreds of arrays in one go would delay heartbeats."""
FOLLOW_UP_S = 20.0
"""How long a command waits for a follow-up commit that the writer makes on its own."""
PROGRESS_S: Final = 0.25
"""The longest interval at which a waiting command rechecks the state and reports progress."""


_NODE_VERBS: Final = (
    Verb.MEMBER_IO,
    Verb.CHECKUP,
    Verb.DIAGNOSTICS,
    Verb.FENCE_DRILL,
    Verb.SYNC_SPEED,
)


class NodeVerbHandler(Protocol):
    """The handler of the verbs that address individual daemons instead of the cluster's state."""

    async def answer(self, args: Args, sink: ReplySink) -> None: ...

    def plan(self, args: Args) -> DryRunData: ...


@dataclass(frozen=True, slots=True)
class HandlerContext:
    """The parts of the daemon that the handler uses besides the core.

    `reload` rereads the configuration and returns a note for the user. `prepare_reload` waits until
    a reload cannot get this node fenced, or raises. `history` returns the events after a number.
    `flush_mdstat` waits until the mdstat copy shows the current state.
    """

    driver: MdDriver
    registry: DeviceRegistry
    links: Callable[[], list[LinkStatus]]
    spectators: Callable[[], frozenset[str]]
    reload: Callable[[], str]
    history: Callable[[int], HistoryData]
    flush_mdstat: Callable[[], Awaitable[None]]
    version: str = ""
    add_mesh_status: Callable[[ClusterStatus], ClusterStatus] = lambda status: status
    snapshots: LocalSnapshots | None = None
    forks: ForkMonitor | None = None
    prepare_reload: Callable[[], Awaitable[None]] | None = None
    shutdown: Shutdown | None = None
    health_sampler: HealthSampler | None = None


class Handler:
    """The handler of one daemon's control requests. `ControlServer` calls `handle`."""

    node_verbs: NodeVerbHandler

    def __init__(
        self,
        runtime: Runtime,
        view: Callable[[], NodeView],
        builder: RequestBuilder,
        context: HandlerContext,
        brief_view: Callable[[], NodeView] | None = None,
        disk_waits: Callable[[str], tuple[WaitInfo, ...]] = lambda _node: (),
    ) -> None:
        """`brief_view` is like `view`, but omits the waits, which are costly to compute."""
        self._runtime = runtime
        self._view = view
        self._brief_view = brief_view or view
        self._disk_waits = disk_waits
        self._refresh_delay_s = REFRESH_DELAY_S
        self._requests = builder
        self._context = context
        self._speeds = SyncSpeeds()
        self._mdstat_rows = MdstatRows(self._speeds)
        self._waits = WaitAges()
        self._last_conditions: dict[ArrayId, health.HealthReport] = {}
        self._left_idle: set[NodeId] = set()
        self._connected_since_s: dict[NodeId, int] = {}
        self._versions: dict[str, CommitVersion] = {}
        self._updated_s: dict[str, int] = {}
        self._cached_requests: OrderedDict[
            str, tuple[tuple[Verb, Args], tuple[ChangeRequest, ...]]
        ] = OrderedDict()
        self._request_tasks: set[asyncio.Task[ClientReply | None]] = set()
        self._changed = asyncio.Event()
        self._refresh_scheduled = False
        observe.notifications.connect(self._observe)

    async def handle(self, request: Request, sink: ReplySink) -> None:
        """Answer the request through `sink`. Raise MdclusterError to refuse it."""
        verb, args = Verb(request.verb), parse_args(request)
        if request.dry_run:
            await self._dry_run(verb, args, sink)
        elif verb in _NODE_VERBS and not isinstance(args, ChangeArgs):
            await self.node_verbs.answer(args, sink)
        elif isinstance(args, ArrayArgs):
            await self._query_array(verb, args, sink)
        elif isinstance(args, HistoryArgs):
            sink.done("", self._context.history(args.after))
        elif verb is Verb.WHY:
            sink.done("", await self._why_everywhere())
        elif verb is Verb.MDSTAT:
            sink.done("", await self._mdstat_with_statuses())
        elif isinstance(args, NoArgs | EventsArgs):
            sink.done("", self._query(verb))
        else:
            assert isinstance(args, ChangeArgs)
            await self._handle_change(verb, args, sink)

    # --- queries ---------------------------------------------------------------------------

    def _query(self, verb: Verb) -> Any:
        view = self._view() if verb is Verb.STATUS else self._brief_view()
        state = self._local_state(())
        views.record_progress(view, self._speeds, state.now_ms)
        match verb:
            case Verb.STATUS:
                status = views.status(view, state, self._context.version)
                status, waits = self._context.add_mesh_status(status), self._waiting(view)
                assessment, states = self._assess(view, waits), views.states_of(view)
                found = assessment.of_cluster(status, states)
                waits = assessment.with_slow_members(waits, states)
                return status._replace(
                    waiting=trim_to_fit_reply(waits), health=found.health, problems=found.problems
                )
            case Verb.ARRAYS:
                return views.arrays(view, self._requests.scope)
            case _:
                raise RequestError(f"this daemon does not support {verb}")

    async def _mdstat_with_statuses(self) -> MdstatData:
        arrays, statuses = self._context.driver.arrays(), dict[ArrayId, ArrayStatus]()
        for at in range(0, len(arrays), STATUSES_AT_ONCE):
            statuses |= self._statuses(arrays[at : at + STATUSES_AT_ONCE])
            await asyncio.sleep(0)
        view, state = self._brief_view(), replace(self._local_state(()), statuses=statuses)
        views.record_progress(view, self._speeds, state.now_ms)
        found, rows = self._refresh_health(), views.mdstat(view, state, self._speeds).arrays
        rated = ((row, found.get(ArrayId(row.uuid))) for row in rows)
        return MdstatData(
            tuple(
                health.mdstat_with_health(row, one)._replace(
                    serving=len(one.serving) if one else None
                )
                for row, one in rated
            )
        )

    def _assess(self, view: NodeView, waits: tuple[WaitInfo, ...]) -> health.Assessment:
        names, heard = views.names_of(view), self._runtime.wait_exchange.peer_waits(view.up)
        shared = {names[node]: health.waits_for_peers(theirs) for node, theirs in heard.items()}
        return health.Assessment(view, waits, shared, self._context.registry.absent)

    def _refresh_health(self) -> dict[ArrayId, health.HealthReport]:
        view = self._view()
        waits = self._waiting(view)
        self._runtime.wait_exchange.announce(view.up, health.waits_for_peers(waits))
        before = _ratings(self._last_conditions)
        self._last_conditions = self._assess(view, waits).of_arrays(views.states_of(view))
        if (ratings := _ratings(self._last_conditions)) != before:
            blocked = sum(rating is Health.BLOCKED for rating in ratings.values())
            observe.notify(
                "health_changed", {"blocked": blocked, "degraded": len(ratings) - blocked}
            )
        return self._last_conditions

    async def watch_health(self) -> None:
        """Reassess health periodically, because a wait can become a problem by its age alone."""
        cost_s = 0.0
        while True:
            await asyncio.sleep(
                min(HEALTH_INTERVAL_S + cost_s / HEALTH_CPU_SHARE, HEALTH_INTERVAL_MAX_S)
            )
            began_s = time.thread_time()
            self._refresh_health()
            cost_s = time.thread_time() - began_s

    def metrics_snapshot(self) -> tuple[ClusterStatus, list[ArrayDetail]]:
        """Return the cluster's and the arrays' status for metrics, without local device paths."""
        status, view, state = (
            self._query(Verb.STATUS),
            self._brief_view(),
            views.LocalState(boottime_ms()),
        )
        found, details = self._refresh_health(), views.details(view, state, self._speeds)
        return status, [health.detail_with_health(one, found[ArrayId(one.uuid)]) for one in details]

    def mdstat(self, unreported: Iterable[ArrayState] = ()) -> MdstatData:
        """Return the mdstat rows without querying the driver. `unreported` has the states that md
        has applied but the core does not know as applied yet."""
        view, registry = self._brief_view(), self._context.registry
        view = replace(view, states=(*view.states, *unreported))
        state = views.LocalState(boottime_ms(), registry.paths, registry.device_numbers)
        return self._mdstat_rows.refresh(view, state, self._requests.scope, self._last_conditions)

    def _stopped_here(self, state: ArrayState) -> bool:
        return views.is_stopped_here(self._brief_view(), state, self._requests.scope)

    def _waiting(self, view: NodeView) -> tuple[WaitInfo, ...]:
        return self._why(view).waiting

    def local_waits(self) -> tuple[WaitInfo, ...]:
        return self._waiting(self._view())

    async def _why_everywhere(self) -> WhyData:
        await self._context.registry.refresh()
        await self._scan_for_forks()
        view = self._brief_view()
        answers = await self._runtime.wait_exchange.ask(view.up - view.suspects)
        names = views.names_of(view)
        own = self._why(view := self._view())
        found = merge_waits(own, {names[node]: waits for node, waits in answers.items()})
        assessment, states = self._assess(view, own.waiting), views.states_of(view)
        found = found._replace(waiting=assessment.with_slow_members(found.waiting, states))
        told = {wait.key for wait in found.waiting}
        conditions = assessment.of_arrays(states).values()
        problems = (w for one in conditions for w in one.problems if w.key not in told)
        return found._replace(problems=tuple(dict.fromkeys(problems))[: health.PROBLEMS_MAX])

    async def _scan_for_forks(self) -> None:
        if self._context.forks:
            await self._context.forks.refresh()

    def _why(self, view: NodeView) -> WhyData:
        """Return all of this node's waits, each with its age."""
        around = self._context
        owned, strangers = around.registry.owned, around.driver.strangers
        found = views.why(
            view, self._runtime.persist_problem, owned, strangers, self._refused_links()
        )
        states = views.states_of(view)
        if isinstance(around.driver, ErrorGateDriver):
            gates = error_gate_waits(around.driver, states, view.name)
            found = found._replace(waiting=(*found.waiting, *gates))
        if around.health_sampler and (
            lacks := tuple(around.health_sampler.waiting(states, view.name))
        ):
            found = found._replace(waiting=merge_measured_waits(found.waiting, lacks))
        places = states, around.registry.paths, around.registry.former_paths
        reasons = {text: with_paths(text, *places) for text in {w.reason for w in found.waiting}}
        told = tuple(w._replace(reason=reasons[w.reason]) for w in found.waiting)
        if not self._runtime.persist_problem:
            told += self._disk_waits(view.name)
        if around.forks:
            told += tuple(around.forks.waiting())
        return found._replace(waiting=self._waits.with_ages(told, boottime_ms()))

    async def _query_array(self, verb: Verb, args: ArrayArgs, sink: ReplySink) -> None:
        split = find_snapshot(views.states_of(self._brief_view()), args.array)
        if split and verb is Verb.DETAIL:
            sink.done(
                "",
                views.snapshot_detail(
                    self._brief_view(), self._local_state((split[1].uuid,)), split[0]
                ),
            )
            return
        state = self._array(args.array)
        if verb is Verb.WAIT:
            await self._wait_for_sync(state, sink)
            return
        if args.newest:
            await self._runtime.wait_exchange.ask(
                self._brief_view().up - self._brief_view().suspects
            )
            state = await self._state_from_writer(state.uuid, sink)
        view, local_state = self._view(), self._local_state((state.uuid,))
        views.record_progress(view, self._speeds, local_state.now_ms)
        waits = self._waiting(view)
        assessment = self._assess(view, waits)
        own = (wait for wait in waits if wait.subject == state.name)
        waiting = assessment.with_slow_members(own, (state,))
        detail = views.detail(view, local_state, state, self._speeds)
        detail = health.detail_with_health(detail, assessment.of_array(state))
        detail = detail._replace(stopped_here=self._stopped_here(state))
        if self._context.forks:
            detail = self._context.forks.with_forks(detail)
        sink.done("", await with_caches(detail._replace(waiting=waiting)))

    async def _wait_for_sync(self, state: ArrayState, sink: ReplySink) -> None:
        """Wait until no sync of the array is running or pending."""
        waited = False
        while sync := await self._awaited_sync(state.uuid, sink):
            waited = True
            reasons = (
                wait.reason
                for wait in views.waiting(self._view())
                if wait.subject == state.name or wait.cause == WaitCause.WRITER
            )
            sink.waiting("; ".join(reasons), sync)
            await self._next_event()
        sink.done("", WaitResult(waited))

    async def _awaited_sync(self, array: ArrayId, sink: ReplySink) -> SyncInfo | None:
        """Return the running or pending sync. Only the writer can confirm that there is none,
        because this node may have just started with an outdated state."""
        while True:
            view = self._view()
            views.record_progress(view, self._speeds, boottime_ms())
            known = next((s for s in views.states_of(view) if s.uuid == array), None)
            if known is None:  # The array has been removed from the cluster.
                return None
            if sync := views.awaited_sync(view, known, self._speeds):
                return sync
            try:
                newest = await self._state_from_writer(array, sink)
            except RequestError:
                if all(wait.cause is not WaitCause.WRITER for wait in self._view().waiting):
                    raise
                await self._next_event()  # Retry until there is a writer.
            else:
                return views.awaited_sync(view, newest, self._speeds)

    async def _state_from_writer(self, array: ArrayId, sink: ReplySink) -> ArrayState:
        """Fetch the writer's state of the array, by a dry run of a change that has no effect."""
        reply = await self._submit(
            DryRunRequested(f"look/{uuid4()}", (BumpEventCount(array),)), sink
        )
        if reply.plan is None:
            reason = reason_of(reply.text)
            # Drop the hint, which applies only to real changes.
            raise RequestError(Reason(reason.code, reason.cause))
        newest = reply.plan.changes[0].before
        assert isinstance(newest, ArrayState)
        return newest

    async def _next_event(self) -> None:
        """Wait for the next event on this node, or at most `PROGRESS_S`."""
        self._changed.clear()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._changed.wait(), PROGRESS_S)

    def _array(self, name: str) -> ArrayState:
        return find_array(views.states_of(self._brief_view()), name)

    def _observe(self, kind: str, facts: observe.EventFields) -> None:
        """Wake the waiting commands and schedule a status refresh."""
        if kind == "health_changed":  # The status refresh itself emits this event.
            return
        if kind == "node_down":
            node = NodeId(str(facts["node"]))
            listed = any(
                incarnation.node == node
                for incarnation in views.listed_incarnations(self._brief_view())
            )
            (self._left_idle.discard if listed else self._left_idle.add)(node)
        if kind != "sync_moved":
            self._changed.set()
        if not self._refresh_scheduled:
            self._refresh_scheduled = True
            asyncio.get_running_loop().call_later(self._refresh_delay_s, self._refresh_status)

    def _refresh_status(self) -> None:
        """Update health, timestamps and sync speeds. One refresh covers a burst of events, because
        with many arrays it takes milliseconds away from the core."""
        self._refresh_scheduled = False
        if self._context.snapshots:
            self._context.snapshots.stop_ended()
        began_s = time.thread_time()
        self._refresh_health()
        view = self._brief_view()
        self._connection_times(view)
        self._commit_times(view)
        views.record_progress(view, self._speeds, boottime_ms())
        self._refresh_delay_s = max(
            REFRESH_DELAY_S, (time.thread_time() - began_s) / REFRESH_CPU_SHARE
        )

    def _local_state(self, arrays: Iterable[ArrayId]) -> views.LocalState:
        registry = self._context.registry
        return views.LocalState(
            now_ms=boottime_ms(),
            paths=registry.paths,
            former_paths=registry.former_paths,
            device_numbers=registry.device_numbers,
            statuses=self._statuses(arrays),
            links=self._links(),
            spectators=self._context.spectators(),
            left_idle=frozenset(self._left_idle),
            connected_since_s=self._connection_times(self._brief_view()),
            updated_s=self._commit_times(self._brief_view()),
        )

    def _connection_times(self, view: NodeView) -> Mapping[NodeId, int]:
        """Update and return the Unix time at which each connected node was first seen."""
        here, now_s = view.up | {view.me.node}, int(time.time())
        self._connected_since_s = {node: self._connected_since_s.get(node, now_s) for node in here}
        return self._connected_since_s

    def _commit_times(self, view: NodeView) -> Mapping[str, int]:
        """Update and return the Unix time of each entry's latest commit, since the core has no
        wall clock. Entries without a commit since this daemon started are missing."""
        versions, before, now_s = views.versions_of(view), self._versions, int(time.time())
        new = {
            key: now_s
            for key, version in versions.items()
            if (old := before.get(key, version)) is not version and old != version
        }
        known = self._updated_s | new
        self._versions = versions
        self._updated_s = {key: known[key] for key in versions if key in known}
        return self._updated_s

    def _statuses(self, arrays: Iterable[ArrayId]) -> dict[ArrayId, ArrayStatus]:
        """Return the driver's status of these arrays, omitting any that start or stop just now."""
        found = {}
        for array in set(arrays).intersection(self._context.driver.arrays()):
            with suppress(DriverError):
                found[array] = self._context.driver.status(array)
        return found

    def _links(self) -> Mapping[str, tuple[LinkInfo, ...]]:
        links: defaultdict[str, tuple[LinkInfo, ...]] = defaultdict(tuple)
        for link in self._context.links():
            up = link.state is LinkState.UP
            refusal = "" if up or link.refusal is None else link.refusal.text
            links[link.name] += (
                LinkInfo(link.local, link.remote, up, link.rtt_us, refusal, link.key),
            )
        return links

    def _refused_links(self) -> tuple[LinkStatus, ...]:
        """Return one refused link for each node that has no working link to this node."""
        links = self._context.links()
        linked = {link.name for link in links if link.state is LinkState.UP}
        found = {x.name: x for x in links if x.refusal is not None and x.name not in linked}
        return tuple(found.values())

    # --- changes ---------------------------------------------------------------------------

    async def _handle_change(self, verb: Verb, args: ChangeArgs, sink: ReplySink) -> None:
        """Execute a change request, and emit events that name its user and any refusal."""
        facts = attribution.request_fields(verb, args, sink.caller)
        if sink.caller is not None:
            args = args._replace(
                proposal=attribution.verified_proposal_id(
                    args.proposal, sink.caller, self._is_known
                )
            )
        if args.proposal not in self._cached_requests:  # A retry emits no second event.
            observe.notify("asked", facts)
        try:
            if verb is Verb.FENCE_ACK and isinstance(args, NodeArgs):
                sink.done(await confirm_fencing(args.node, self._view, self._runtime.feed))
            elif verb in _NODE_VERBS:
                await self.node_verbs.answer(args, sink)
            elif isinstance(args, ShutdownArgs) and (shutdown := self._context.shutdown):
                await self._shut_down(shutdown, sink)
            elif isinstance(args, ContinueWithoutArgs):
                await self._continue_without(args, sink)
            elif isinstance(args, ReloadArgs):
                await self._reload(args, sink)
            else:
                await self._propose_request(verb, args, args.proposal, sink)
        except MdclusterError as error:
            observe.notify("refused", {**facts, "why": str(error)})
            raise

    async def _reload(self, args: ReloadArgs, sink: ReplySink) -> None:
        try:
            if self._context.prepare_reload and not args.force:
                await self._context.prepare_reload()
            sink.done(self._context.reload())
        except MdclusterError as error:
            raise RequestError(f"not reloaded: {error}") from None

    async def _shut_down(self, shutdown: Shutdown, sink: ReplySink) -> None:
        planned = await shutdown.plan()
        names = ", ".join(one.node for one in planned.changes[0].first)
        try:
            await shutdown.stop_peers()
            sink.done("; ".join([f"stopping the daemons of {names}", *planned.risks]))
        finally:
            shutdown.stop_here()

    async def _continue_without(self, args: ContinueWithoutArgs, sink: ReplySink) -> None:
        request = ContinueWithoutRequest(self._view(), self._context.registry, args)
        if self._view().waived != request.peer:
            self._runtime.feed(await request.waive_peer())
        while (view := self._view()).waived and not view.ready:
            sink.waiting(self._runtime.persist_problem)
            await self._next_event()
        if not view.waived:
            cause = f"{args.node} has connected meanwhile"
            raise RequestError(Reason(Code.CONFLICT, cause, "see mdcadm --cluster"))
        sink.done("")

    async def _propose_request(
        self, verb: Verb, args: Args, proposal: str, sink: ReplySink
    ) -> None:
        if proposal not in self._cached_requests:
            await self._wait_for_earlier_attempt(proposal, sink)
        retried = proposal in self._cached_requests
        if not retried and self._is_committed(proposal):  # An earlier attempt was committed.
            data = await self._snapshot_reply(verb, args, proposal)
            sink.done("already done", data or self._reply_data(args))
            return
        if not retried and self._runtime.persist_problem:
            # This node cannot send a proposal until its journal is writable again.
            cause = f"{self._runtime.persist_problem}; run the command on another node"
            raise RequestError(Reason(Code.UNAVAILABLE, cause, refusal_texts.NOTHING_CHANGED))
        requests = await self._changes_for(verb, args, proposal)
        if len(requests) > 1 and not retried:
            await self._validate_all(proposal, requests, sink)
        if self._context.snapshots:
            await self._context.snapshots.before_commit(verb, args)
        starts = {
            request.change.array for request in requests if isinstance(request.change, StartArray)
        }
        states = views.states_of(self._brief_view()) if starts else ()
        stopped = {s.uuid for s in states if s.uuid in starts and self._stopped_here(s)}
        note = deactivation_note(requests[0], self._brief_view()) if verb is Verb.DEACTIVATE else ""
        note = note or "; ".join(request.warning for request in requests if request.warning)
        # The task is shielded so that a client's disconnection leaves no request half done.
        each = asyncio.create_task(self._propose_each(proposal, requests, sink))
        self._request_tasks.add(each)
        each.add_done_callback(self._request_tasks.discard)
        reply = await asyncio.shield(each)
        if reply is not None and reply.state == "refused":
            raise RequestError(reply.text)
        # Only the last step of `--grow` produces the state to wait for.
        for request in requests[-1:] if verb is Verb.GROW else requests:
            await self._wait_for_follow_up(request, stopped)
        if verb is Verb.RESOLVE_FORK:
            await self._scan_for_forks()
        data = await self._snapshot_reply(verb, args, proposal)
        await self._context.flush_mdstat()
        sink.done(note or (reply.text if reply else ""), data or self._reply_data(args, requests))

    async def _snapshot_reply(self, verb: Verb, args: Args, proposal: str) -> Any:
        snapshots = self._context.snapshots
        return snapshots and await snapshots.after_commit(
            verb, args, lambda: self._is_committed(proposal)
        )

    async def _wait_for_follow_up(self, request: ChangeRequest, was_stopped: set[ArrayId]) -> None:
        """Wait for the follow-up commit, by which this node joins the array, a new bitmap becomes
        trusted, or a new size takes effect on every node."""
        change, me = request.change, self._brief_view().me
        if isinstance(change, SetBitmap):
            if not await self._wait_for_state(change.array, lambda x: x.trusts_bitmap == change.on):
                cause = (
                    f"not every node uses the new bitmap of {self._array(change.array).name} yet"
                )
                raise RequestError(Reason(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))
        elif isinstance(change, SetSize):
            if not await self._wait_for_state(
                change.array, partial(self._has_size_everywhere, change)
            ):
                cause = f"not every node shows the new size of {self._array(change.array).name} yet"
                raise RequestError(Reason(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))
        elif isinstance(change, StartArray) and (change.node or change.array in was_stopped):
            joined = await self._wait_for_state(change.array, lambda state: me in state.running)
            if change.node and not joined:
                name = self._array(change.array).name
                cause, cancel = (
                    f"{name} does not run on this node yet",
                    mdcadm("--stop", name, "--local"),
                )
                hint = Hint("it will start when it can: see mdcadm --why, or cancel with ", cancel)
                raise RequestError(Reason(Code.OUTCOME_UNKNOWN, cause, hint))

    def _has_size_everywhere(self, change: SetSize, state: ArrayState) -> bool:
        """Return whether the size is final and all nodes have applied it, as `UnblockWrites` proves."""
        view = self._brief_view()
        released, applied = dict(view.unblocked).get(state.uuid, ZERO_VERSION), dict(view.applied)
        is_everywhere = not state.running or released >= applied.get(state.uuid, ZERO_VERSION)
        has_size = state.size_sectors == change.size_sectors and state.old_size_sectors is None
        return has_size and is_everywhere

    async def _wait_for_state(self, array: ArrayId, reached: Callable[[ArrayState], bool]) -> bool:
        """Return whether the locally applied state satisfies `reached` within `FOLLOW_UP_S`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FOLLOW_UP_S):
                while not any(s.uuid == array and reached(s) for s in self._brief_view().states):
                    await self._next_event()
                return True
        return False

    async def _validate_all(
        self, proposal: str, requests: tuple[ChangeRequest, ...], sink: ReplySink
    ) -> None:
        """Dry-run all the changes first, so that a late refusal leaves no request half done."""
        changes = tuple(request.change for request in requests)
        event = DryRunRequested(f"before/{proposal}", changes, requests[-1].force)
        reply = await self._submit(event, sink)
        if reply.state == "refused":
            self._cached_requests.pop(proposal, None)
            raise RequestError(reply.text)

    async def _propose_each(
        self, proposal: str, requests: tuple[ChangeRequest, ...], sink: ReplySink
    ) -> ClientReply | None:
        """Propose the changes in order until one is refused, and return the last answer."""
        reply: ClientReply | None = None
        for number, request in enumerate(requests):
            part = _step_proposal_id(proposal, len(requests) - 1 - number)
            reply = await self._submit(ChangeRequested(part, request.change, request.force), sink)
            if reply.state == "refused":
                break
            if request.step is not None and number < len(requests) - 1:
                sink.waiting("", _completed_steps(requests[: number + 1]))
        return reply

    def _is_known(self, proposal: str) -> bool:
        return proposal in self._cached_requests or any(self._stored_proposal_ids(proposal))

    def _is_committed(self, proposal: str) -> bool:
        """Return whether this node knows the proposal as committed."""
        return (proposal, True) in self._stored_proposal_ids(proposal)

    def _stored_proposal_ids(self, proposal: str) -> Iterator[tuple[str, bool]]:
        """Yield each stored proposal ID of the request, and whether it is known to be committed.
        An entry that only this node has stored may never be committed."""
        view = self._brief_view()
        for entry in [e for e in view.entries if proposal in "".join(e.recent_proposals)]:
            committed = dict(view.applied).get(entry.key, ZERO_VERSION) >= entry.version
            for one in entry.recent_proposals:
                if one == proposal or one.startswith(f"{proposal}/"):
                    yield one, committed

    async def _wait_for_earlier_attempt(self, proposal: str, sink: ReplySink) -> None:
        """Wait until the writer commits or replaces the stored entries that name the proposal."""
        while not all(committed for _, committed in self._stored_proposal_ids(proposal)):
            sink.waiting(
                "the change is stored on this node; a writer must confirm whether it was committed"
            )
            await self._next_event()

    async def _changes_for(
        self, verb: Verb, args: Args, proposal: str
    ) -> tuple[ChangeRequest, ...]:
        """Return the request's changes. A retry gets the same changes as the first attempt."""
        if proposal not in self._cached_requests:
            requests = await self._requests.build_changes(verb, self._without_committed_steps(args))
            self._cached_requests[proposal] = ((verb, args), requests)
            while len(self._cached_requests) > CACHED_REQUESTS_MAX:
                self._cached_requests.popitem(last=False)
            return requests
        asked, requests = self._cached_requests[proposal]
        if asked != (verb, args):
            raise RequestError(
                f"proposal id {printable(proposal)} was used for another change; use a new one"
            )
        return requests

    def _without_committed_steps(self, args: Args) -> Args:
        """Drop the steps that are already committed, whose devices may no longer match their names.
        A request with a keyword such as `faulty` stays whole: it selects only remaining members."""
        if not isinstance(args, ManageArgs) or _has_keywords(args):
            return args
        every = range(1, len(args.steps))
        left = next(
            (n for n in every if self._is_committed(_step_proposal_id(args.proposal, n))),
            len(args.steps),
        )
        return args._replace(steps=args.steps[-left:])

    async def _dry_run(self, verb: Verb, args: Args, sink: ReplySink) -> None:
        """Answer a dry run, which builds and validates the changes without proposing them."""
        if not isinstance(args, ChangeArgs):
            raise RequestError(f"{verb} changes nothing, so it has no dry run")
        requests: tuple[ChangeRequest, ...] = ()
        if verb is Verb.FENCE_ACK and isinstance(args, NodeArgs):
            told = dry_run.fence_ack_plan(
                nodes_to_confirm(args.node, self._view())[1], self.names()
            )
        elif verb in _NODE_VERBS:
            told = self.node_verbs.plan(args)
        elif isinstance(args, ContinueWithoutArgs):
            told = await ContinueWithoutRequest(self._view(), self._context.registry, args).plan()
        elif isinstance(args, ShutdownArgs) and self._context.shutdown:
            told = await self._context.shutdown.plan()
        elif verb is Verb.RELOAD:
            told = dry_run.reload_plan(self.names())
        elif requests := await self._requests.build_changes(verb, args):
            changes, force = tuple(request.change for request in requests), requests[-1].force
            reply = await self._submit(DryRunRequested(f"dry-run/{uuid4()}", changes, force), sink)
            if reply.state == "refused" or reply.plan is None:
                sink.refused(reply.text)
                return
            told = dry_run.describe_plan(changes, reply.plan, self.names())
        else:
            told = dry_run.empty_plan(self.names())
        sink.done("nothing was changed", told)

    def names(self) -> DisplayNames:
        """Return the current display names of nodes, devices and arrays."""
        view = self._brief_view()
        nodes = views.names_of(view)
        writer = self._runtime.me.node if view.role == views.WRITER else view.writer
        return DisplayNames(
            writer=nodes.get(writer, "the writer") if writer is not None else "the writer",
            nodes=nodes,
            paths=self._context.registry.paths,
            voters=tuple(v.name for v in view.cluster.voters if v.node is not None),
            witness_votes=view.cluster.witness.votes if view.cluster.witness else 0,
            arrays={state.uuid: state.name for state in views.states_of(view)},
        )

    async def _submit(
        self, event: ChangeRequested | DryRunRequested, sink: ReplySink
    ) -> ClientReply:
        final: asyncio.Future[ClientReply] = asyncio.get_running_loop().create_future()

        def hear(reply: ClientReply) -> None:
            if final.done():
                return
            reply = replace(reply, text=self._with_paths(reply.text))
            if reply.state == "waiting":
                sink.waiting(reply.text)
            else:
                final.set_result(reply)

        forget = self._runtime.submit(event, hear)
        try:
            return await final
        finally:
            forget()

    def _with_paths(self, text: str) -> str:
        if not text:
            return text
        registry, arrays = self._context.registry, views.states_of(self._brief_view())
        return with_paths(text, arrays, registry.paths, registry.former_paths)

    def _reply_data(self, args: Args, requests: tuple[ChangeRequest, ...] | None = None) -> Any:
        """Return the reply's data: the completed member steps, or the status of a started array.

        `requests` is None if the request's changes are no longer cached.
        """
        if isinstance(args, ManageArgs):
            if requests is None:
                return ManageResult(args.steps)
            done = _completed_steps(requests).done
            before = () if _has_keywords(args) else args.steps[: len(args.steps) - len(done)]
            return ManageResult((*before, *done))
        adopted = [w.change.array for w in requests or () if isinstance(w.change, AdoptArray)]
        if adopted:
            name: str = adopted[0]
        elif isinstance(args, CreateArgs):
            name = args.name
        elif isinstance(args, AssembleArgs):
            name = args.array
        else:
            return None
        view = self._brief_view()
        with suppress(RequestError):  # Another request may have removed the array meanwhile.
            state = find_array(views.states_of(view), name)
            return views.start_reply(view, state, self._statuses((state.uuid,)).get(state.uuid))
        return None


def _ratings(conditions: Mapping[ArrayId, health.HealthReport]) -> dict[ArrayId, Health]:
    """Return the health rating of each array that has problems."""
    return {array: one.health for array, one in conditions.items() if one.problems}


def _has_keywords(args: ManageArgs) -> bool:
    return any(step.device in KEYWORDS for step in args.steps)


def _completed_steps(requests: tuple[ChangeRequest, ...]) -> ManageResult:
    return ManageResult(tuple(request.step for request in requests if request.step is not None))


def _step_proposal_id(proposal: str, number: int) -> str:
    """Return the proposal ID for one change of a request. `number` counts back from the last
    change, which gets the request's own ID, so a commit of that ID means that all are done."""
    return f"{proposal}/{number}" if number else proposal
