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

from mdcluster.control.arrays import ArrayDetail, Health, MdstatData, SyncInfo, Waited, Waiting
from mdcluster.control.history import HistoryData
from mdcluster.control.plan import PlanData
from mdcluster.control.protocol import Request
from mdcluster.control.server import ReplySink
from mdcluster.control.status import ClusterStatus, LinkInfo, WhyData
from mdcluster.control.verbs import (
    Args,
    ArrayArgs,
    AssembleArgs,
    ChangeArgs,
    ContinueArgs,
    CreateArgs,
    EventsArgs,
    HistoryArgs,
    ManageArgs,
    Managed,
    NoArgs,
    NodeArgs,
    ReloadArgs,
    ShutdownArgs,
    Verb,
    parse_args,
)
from mdcluster.core import legacy
from mdcluster.core.cures import Hint, mdcadm
from mdcluster.core.effects import Answer
from mdcluster.core.events import Asked, Wondered
from mdcluster.core.model import (
    ZERO,
    AdoptArray,
    ArrayId,
    ArrayState,
    MarkMembers,
    NodeId,
    SetBitmap,
    SetSize,
    Stamp,
    StartArray,
)
from mdcluster.core.reasons import Code, Reason, reason_of
from mdcluster.core.view import NodeView
from mdcluster.core.waits import Cause
from mdcluster.errors import MdclusterError
from mdcluster.gate import boottime_ms
from mdcluster.md.driver import ArrayStatus, DriverError, MdDriver
from mdcluster.md.gated import GatedDriver
from mdcluster.members.registry import Registry
from mdcluster.mesh.roster import LinkState, LinkStatus
from mdcluster.requests import RequestError, Requests, Wish, health, plan, views
from mdcluster.requests.build import KEYWORDS
from mdcluster.requests.caches import with_caches
from mdcluster.requests.differences import Names
from mdcluster.requests.evidence import with_evidence
from mdcluster.requests.exclusive import deactivation_note
from mdcluster.requests.mdstat_rows import MdstatRows
from mdcluster.requests.names import find_array, find_snapshot, shown, with_paths
from mdcluster.requests.scope import is_stopped_here
from mdcluster.requests.speed import Speeds
from mdcluster.requests.survivor import Survivor
from mdcluster.requests.waits import Waits
from mdcluster.runtime import asking, observe
from mdcluster.runtime.evidence import Evidence
from mdcluster.runtime.fence_ack import confirm_fencing, dead_nodes
from mdcluster.runtime.forks import ForkMonitor
from mdcluster.runtime.gate_waits import gate_waits
from mdcluster.runtime.inquiry import FORGET_S, for_reply, merged
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.shutdown import Shutdown
from mdcluster.runtime.snapshots import LocalSnapshots

KEPT_MAX: Final = 256
"""The number of recent requests whose changes are cached for retries."""
LOOK_SHARE: Final = 0.02
"""The largest share of the event loop's time that status refreshes after events may take."""
LOOK_S: Final = 0.1
"""The minimum delay between an event and the status refresh that it triggers."""
HEALTH_S: Final = 1.0
HEALTH_SHARE: Final = 0.002
"""The largest share of an idle daemon's time that the periodic health check may take."""
HEALTH_PAUSE_MAX_S: Final = FORGET_S / 3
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

    def plan(self, args: Args) -> PlanData: ...


@dataclass(frozen=True, slots=True)
class Surroundings:
    """The parts of the daemon that the handler uses besides the core.

    `reload` rereads the configuration and returns a note for the user. `prepare_reload` waits until
    a reload cannot get this node fenced, or raises. `history` returns the events after a number.
    `shown` waits until the mdstat copy shows the current state.
    """

    driver: MdDriver
    registry: Registry
    links: Callable[[], list[LinkStatus]]
    spectators: Callable[[], frozenset[str]]
    reload: Callable[[], str]
    history: Callable[[int], HistoryData]
    shown: Callable[[], Awaitable[None]]
    version: str = ""
    with_mesh: Callable[[ClusterStatus], ClusterStatus] = lambda status: status
    snapshots: LocalSnapshots | None = None
    forks: ForkMonitor | None = None
    prepare_reload: Callable[[], Awaitable[None]] | None = None
    shutdown: Shutdown | None = None
    evidence: Evidence | None = None


class Handler:
    """The handler of one daemon's control requests. `ControlServer` calls `handle`."""

    node_verbs: NodeVerbHandler

    def __init__(
        self,
        runtime: Runtime,
        view: Callable[[], NodeView],
        requests: Requests,
        around: Surroundings,
        brief_view: Callable[[], NodeView] | None = None,
        slow_disk: Callable[[str], tuple[Waiting, ...]] = lambda _node: (),
    ) -> None:
        """`brief_view` is like `view`, but omits the waits, which are costly to compute."""
        self._runtime = runtime
        self._view = view
        self._brief = brief_view or view
        self._slow_disk = slow_disk
        self._look_s = LOOK_S
        self._requests = requests
        self._around = around
        self._speeds = Speeds()
        self._mdstat_rows = MdstatRows(self._speeds)
        self._waits = Waits()
        self._last_conditions: dict[ArrayId, health.Condition] = {}
        self._left_idle: set[NodeId] = set()
        self._since_s: dict[NodeId, int] = {}
        self._stamps: dict[str, Stamp] = {}
        self._updated_s: dict[str, int] = {}
        self._kept: OrderedDict[str, tuple[tuple[Verb, Args], tuple[Wish, ...]]] = OrderedDict()
        self._going_on: set[asyncio.Task[Answer | None]] = set()
        self._changed = asyncio.Event()
        self._looks = False
        observe.observed.connect(self._observe)

    async def handle(self, request: Request, sink: ReplySink) -> None:
        """Answer the request through `sink`. Raise MdclusterError to refuse it."""
        verb, args = Verb(request.verb), parse_args(request)
        if request.dry_run:
            await self._foresee(verb, args, sink)
        elif verb in _NODE_VERBS and not isinstance(args, ChangeArgs):
            await self.node_verbs.answer(args, sink)
        elif isinstance(args, ArrayArgs):
            await self._about_array(verb, args, sink)
        elif isinstance(args, HistoryArgs):
            sink.done("", self._around.history(args.after))
        elif verb is Verb.WHY:
            sink.done("", await self._why_everywhere())
        elif verb is Verb.MDSTAT:
            sink.done("", await self._mdstat_with_statuses())
        elif isinstance(args, NoArgs | EventsArgs):
            sink.done("", self._look(verb))
        else:
            assert isinstance(args, ChangeArgs)
            await self._asked(verb, args, sink)

    # --- queries ---------------------------------------------------------------------------

    def _look(self, verb: Verb) -> Any:
        view = self._view() if verb is Verb.STATUS else self._brief()
        here = self._here(())
        views.note_progress(view, self._speeds, here.now_ms)
        match verb:
            case Verb.STATUS:
                status = views.status(view, here, self._around.version)
                status, waits = self._around.with_mesh(status), self._waiting(view)
                assessment, states = self._assess(view, waits), views.states_of(view)
                found = assessment.of_cluster(status, states)
                waits = assessment.with_slow_members(waits, states)
                return status._replace(
                    waiting=for_reply(waits), health=found.health, problems=found.problems
                )
            case Verb.ARRAYS:
                return views.arrays(view, self._requests.scope)
            case _:
                raise RequestError(f"this daemon does not support {verb}")

    async def _mdstat_with_statuses(self) -> MdstatData:
        arrays, statuses = self._around.driver.arrays(), dict[ArrayId, ArrayStatus]()
        for at in range(0, len(arrays), STATUSES_AT_ONCE):
            statuses |= self._statuses(arrays[at : at + STATUSES_AT_ONCE])
            await asyncio.sleep(0)
        view, here = self._brief(), replace(self._here(()), statuses=statuses)
        views.note_progress(view, self._speeds, here.now_ms)
        found, rows = self._conditions(), views.mdstat(view, here, self._speeds).arrays
        rated = ((row, found.get(ArrayId(row.uuid))) for row in rows)
        return MdstatData(
            tuple(
                health.in_mdstat(row, one)._replace(serving=len(one.serving) if one else None)
                for row, one in rated
            )
        )

    def _assess(self, view: NodeView, waits: tuple[Waiting, ...]) -> health.Assessment:
        names, heard = views.names_of(view), self._runtime.inquiry.heard(view.up)
        shared = {names[node]: health.worth_sharing(theirs) for node, theirs in heard.items()}
        return health.Assessment(view, waits, shared, self._around.registry.absent)

    def _conditions(self) -> dict[ArrayId, health.Condition]:
        view = self._view()
        waits = self._waiting(view)
        self._runtime.inquiry.announce(view.up, health.worth_sharing(waits))
        before = _ratings(self._last_conditions)
        self._last_conditions = self._assess(view, waits).of_arrays(views.states_of(view))
        if (ratings := _ratings(self._last_conditions)) != before:
            blocked = sum(rating is Health.BLOCKED for rating in ratings.values())
            observe.tell("health_changed", {"blocked": blocked, "degraded": len(ratings) - blocked})
        return self._last_conditions

    async def watch_health(self) -> None:
        """Reassess health periodically, because a wait can become a problem by its age alone."""
        cost_s = 0.0
        while True:
            await asyncio.sleep(min(HEALTH_S + cost_s / HEALTH_SHARE, HEALTH_PAUSE_MAX_S))
            began_s = time.thread_time()
            self._conditions()
            cost_s = time.thread_time() - began_s

    def snapshot(self) -> tuple[ClusterStatus, list[ArrayDetail]]:
        """Return the cluster's and the arrays' status for metrics, without local device paths."""
        status, view, here = self._look(Verb.STATUS), self._brief(), views.Here(boottime_ms())
        found, details = self._conditions(), views.details(view, here, self._speeds)
        return status, [health.in_detail(one, found[ArrayId(one.uuid)]) for one in details]

    def mdstat(self, unreported: Iterable[ArrayState] = ()) -> MdstatData:
        """Return the mdstat rows without querying the driver. `unreported` has the states that md
        has applied but the core does not know as applied yet."""
        view, registry = self._brief(), self._around.registry
        view = replace(view, states=(*view.states, *unreported))
        here = views.Here(boottime_ms(), registry.paths, registry.numbers)
        return self._mdstat_rows.refresh(view, here, self._requests.scope, self._last_conditions)

    def _stopped_here(self, state: ArrayState) -> bool:
        return is_stopped_here(self._brief(), state, self._requests.scope)

    def _waiting(self, view: NodeView) -> tuple[Waiting, ...]:
        return self._why(view).waiting

    def local_waits(self) -> tuple[Waiting, ...]:
        return self._waiting(self._view())

    async def _why_everywhere(self) -> WhyData:
        await self._around.registry.refresh()
        await self._look_for_forks()
        view = self._brief()
        answers = await self._runtime.inquiry.ask(view.up - view.suspects)
        names = views.names_of(view)
        own = self._why(view := self._view())
        found = merged(own, {names[node]: waits for node, waits in answers.items()})
        assessment, states = self._assess(view, own.waiting), views.states_of(view)
        found = found._replace(waiting=assessment.with_slow_members(found.waiting, states))
        told = {wait.key for wait in found.waiting}
        conditions = assessment.of_arrays(states).values()
        problems = (w for one in conditions for w in one.problems if w.key not in told)
        return found._replace(problems=tuple(dict.fromkeys(problems))[: health.PROBLEMS_MAX])

    async def _look_for_forks(self) -> None:
        if self._around.forks:
            await self._around.forks.refresh()

    def _why(self, view: NodeView) -> WhyData:
        """Return all of this node's waits, each with its age."""
        around = self._around
        owned, strangers = around.registry.owned, around.driver.strangers
        found = views.why(view, self._runtime.persist_problem, owned, strangers, self._refused())
        states = views.states_of(view)
        if isinstance(around.driver, GatedDriver):
            gates = gate_waits(around.driver, states, view.name)
            found = found._replace(waiting=(*found.waiting, *gates))
        if around.evidence and (lacks := tuple(around.evidence.waiting(states, view.name))):
            found = found._replace(waiting=with_evidence(found.waiting, lacks))
        places = states, around.registry.paths, around.registry.former_paths
        reasons = {text: with_paths(text, *places) for text in {w.reason for w in found.waiting}}
        told = tuple(w._replace(reason=reasons[w.reason]) for w in found.waiting)
        if not self._runtime.persist_problem:
            told += self._slow_disk(view.name)
        if around.forks:
            told += tuple(around.forks.waiting())
        return found._replace(waiting=self._waits.dated(told, boottime_ms()))

    async def _about_array(self, verb: Verb, args: ArrayArgs, sink: ReplySink) -> None:
        split = find_snapshot(views.states_of(self._brief()), args.array)
        if split and verb is Verb.DETAIL:
            sink.done(
                "", views.snapshot_detail(self._brief(), self._here((split[1].uuid,)), split[0])
            )
            return
        state = self._array(args.array)
        if verb is Verb.WAIT:
            await self._wait(state, sink)
            return
        if args.newest:
            await self._runtime.inquiry.ask(self._brief().up - self._brief().suspects)
            state = await self._newest(state.uuid, sink)
        view, here = self._view(), self._here((state.uuid,))
        views.note_progress(view, self._speeds, here.now_ms)
        waits = self._waiting(view)
        assessment = self._assess(view, waits)
        own = (wait for wait in waits if wait.subject == state.name)
        waiting = assessment.with_slow_members(own, (state,))
        detail = views.detail(view, here, state, self._speeds)
        detail = health.in_detail(detail, assessment.of_array(state))
        detail = detail._replace(stopped_here=self._stopped_here(state))
        if self._around.forks:
            detail = self._around.forks.with_forks(detail)
        sink.done("", await with_caches(detail._replace(waiting=waiting)))

    async def _wait(self, state: ArrayState, sink: ReplySink) -> None:
        """Wait until no sync of the array is running or pending."""
        waited = False
        while sync := await self._pass_of(state.uuid, sink):
            waited = True
            reasons = (
                wait.reason
                for wait in views.waiting(self._view())
                if wait.subject == state.name or wait.cause == Cause.WRITER
            )
            sink.waiting("; ".join(reasons), sync)
            await self._news()
        sink.done("", Waited(waited))

    async def _pass_of(self, array: ArrayId, sink: ReplySink) -> SyncInfo | None:
        """Return the running or pending sync. Only the writer can confirm that there is none,
        because this node may have just started with an outdated state."""
        while True:
            view = self._view()
            views.note_progress(view, self._speeds, boottime_ms())
            known = next((s for s in views.states_of(view) if s.uuid == array), None)
            if known is None:  # The array has been removed from the cluster.
                return None
            if sync := views.expected(view, known, self._speeds):
                return sync
            try:
                newest = await self._newest(array, sink)
            except RequestError:
                if all(wait.cause is not Cause.WRITER for wait in self._view().waiting):
                    raise
                await self._news()  # Retry until there is a writer.
            else:
                return views.expected(view, newest, self._speeds)

    async def _newest(self, array: ArrayId, sink: ReplySink) -> ArrayState:
        """Fetch the writer's state of the array, by a dry run of a change that has no effect."""
        answer = await self._ask(Wondered(f"look/{uuid4()}", (MarkMembers(array),)), sink)
        if answer.plan is None:
            reason = reason_of(answer.text)
            # Drop the hint, which applies only to real changes.
            raise RequestError(Reason(reason.code, reason.cause))
        newest = answer.plan.outlooks[0].before
        assert isinstance(newest, ArrayState)
        return newest

    async def _news(self) -> None:
        """Wait for the next event on this node, or at most `PROGRESS_S`."""
        self._changed.clear()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._changed.wait(), PROGRESS_S)

    def _array(self, name: str) -> ArrayState:
        return find_array(views.states_of(self._brief()), name)

    def _observe(self, kind: str, facts: observe.Facts) -> None:
        """Wake the waiting commands and schedule a status refresh."""
        if kind == "health_changed":  # The status refresh itself emits this event.
            return
        if kind == "node_down":
            node = NodeId(str(facts["node"]))
            listed = any(life.node == node for life in views.listed_lives(self._brief()))
            (self._left_idle.discard if listed else self._left_idle.add)(node)
        if kind != "sync_moved":
            self._changed.set()
        if not self._looks:
            self._looks = True
            asyncio.get_running_loop().call_later(self._look_s, self._look_around)

    def _look_around(self) -> None:
        """Update health, timestamps and sync speeds. One refresh covers a burst of events, because
        with many arrays it takes milliseconds away from the core."""
        self._looks = False
        if self._around.snapshots:
            self._around.snapshots.tend()
        began_s = time.thread_time()
        self._conditions()
        view = self._brief()
        self._nodes_since(view)
        self._updates(view)
        views.note_progress(view, self._speeds, boottime_ms())
        self._look_s = max(LOOK_S, (time.thread_time() - began_s) / LOOK_SHARE)

    def _here(self, arrays: Iterable[ArrayId]) -> views.Here:
        registry = self._around.registry
        return views.Here(
            now_ms=boottime_ms(),
            paths=registry.paths,
            former_paths=registry.former_paths,
            numbers=registry.numbers,
            statuses=self._statuses(arrays),
            links=self._links(),
            spectators=self._around.spectators(),
            left_idle=frozenset(self._left_idle),
            since_s=self._nodes_since(self._brief()),
            updated_s=self._updates(self._brief()),
        )

    def _nodes_since(self, view: NodeView) -> Mapping[NodeId, int]:
        """Update and return the Unix time at which each connected node was first seen."""
        here, now_s = view.up | {view.me.node}, int(time.time())
        self._since_s = {node: self._since_s.get(node, now_s) for node in here}
        return self._since_s

    def _updates(self, view: NodeView) -> Mapping[str, int]:
        """Update and return the Unix time of each entry's latest commit, since the core has no
        wall clock. Entries without a commit since this daemon started are missing."""
        stamps, before, now_s = views.stamps_of(view), self._stamps, int(time.time())
        new = {
            key: now_s
            for key, stamp in stamps.items()
            if (old := before.get(key, stamp)) is not stamp and old != stamp
        }
        known = self._updated_s | new
        self._stamps = stamps
        self._updated_s = {key: known[key] for key in stamps if key in known}
        return self._updated_s

    def _statuses(self, arrays: Iterable[ArrayId]) -> dict[ArrayId, ArrayStatus]:
        """Return the driver's status of these arrays, omitting any that start or stop just now."""
        found = {}
        for array in set(arrays).intersection(self._around.driver.arrays()):
            with suppress(DriverError):
                found[array] = self._around.driver.status(array)
        return found

    def _links(self) -> Mapping[str, tuple[LinkInfo, ...]]:
        links: defaultdict[str, tuple[LinkInfo, ...]] = defaultdict(tuple)
        for link in self._around.links():
            up = link.state is LinkState.UP
            refusal = "" if up or link.refusal is None else link.refusal.text
            links[link.name] += (
                LinkInfo(link.local, link.remote, up, link.rtt_us, refusal, link.key),
            )
        return links

    def _refused(self) -> tuple[LinkStatus, ...]:
        """Return one refused link for each node that has no working link to this node."""
        links = self._around.links()
        linked = {link.name for link in links if link.state is LinkState.UP}
        found = {x.name: x for x in links if x.refusal is not None and x.name not in linked}
        return tuple(found.values())

    # --- changes ---------------------------------------------------------------------------

    async def _asked(self, verb: Verb, args: ChangeArgs, sink: ReplySink) -> None:
        """Execute a change request, and emit events that name its user and any refusal."""
        facts = asking.facts(verb, args, sink.caller)
        if sink.caller is not None:
            args = args._replace(
                proposal=asking.verified(args.proposal, sink.caller, self._is_known)
            )
        if args.proposal not in self._kept:  # A retry emits no second event.
            observe.tell("asked", facts)
        try:
            if verb is Verb.FENCE_ACK and isinstance(args, NodeArgs):
                sink.done(await confirm_fencing(args.node, self._view, self._runtime.feed))
            elif verb in _NODE_VERBS:
                await self.node_verbs.answer(args, sink)
            elif isinstance(args, ShutdownArgs) and (shutdown := self._around.shutdown):
                await self._shut_down(shutdown, sink)
            elif isinstance(args, ContinueArgs):
                await self._continue_without(args, sink)
            elif isinstance(args, ReloadArgs):
                await self._reload(args, sink)
            else:
                await self._change(verb, args, args.proposal, sink)
        except MdclusterError as error:
            observe.tell("refused", {**facts, "why": str(error)})
            raise

    async def _reload(self, args: ReloadArgs, sink: ReplySink) -> None:
        try:
            if self._around.prepare_reload and not args.force:
                await self._around.prepare_reload()
            sink.done(self._around.reload())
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

    async def _continue_without(self, args: ContinueArgs, sink: ReplySink) -> None:
        survivor = Survivor(self._view(), self._around.registry, args)
        if self._view().waived != survivor.peer:
            self._runtime.feed(await survivor.waiver())
        while (view := self._view()).waived and not view.ready:
            sink.waiting(self._runtime.persist_problem)
            await self._news()
        if not view.waived:
            cause = f"{args.node} has connected meanwhile"
            raise RequestError(Reason(Code.CONFLICT, cause, "see mdcadm --cluster"))
        sink.done("")

    async def _change(self, verb: Verb, args: Args, proposal: str, sink: ReplySink) -> None:
        if proposal not in self._kept:
            await self._until_told(proposal, sink)
        retried = proposal in self._kept
        if not retried and self._is_settled(proposal):  # An earlier attempt was committed.
            data = await self._of_snapshot(verb, args, proposal)
            sink.done("already done", data or self._outcome(args))
            return
        if not retried and self._runtime.persist_problem:
            # This node cannot send a proposal until its journal is writable again.
            cause = f"{self._runtime.persist_problem}; run the command on another node"
            raise RequestError(Reason(Code.UNAVAILABLE, cause, legacy.NOTHING_CHANGED))
        wishes = await self._meant(verb, args, proposal)
        if len(wishes) > 1 and not retried:
            await self._all_possible(proposal, wishes, sink)
        if self._around.snapshots:
            await self._around.snapshots.before(verb, args)
        starts = {wish.change.array for wish in wishes if isinstance(wish.change, StartArray)}
        states = views.states_of(self._brief()) if starts else ()
        stopped = {s.uuid for s in states if s.uuid in starts and self._stopped_here(s)}
        note = deactivation_note(wishes[0], self._brief()) if verb is Verb.DEACTIVATE else ""
        note = note or "; ".join(wish.warning for wish in wishes if wish.warning)
        # The task is shielded so that a client's disconnection leaves no request half done.
        each = asyncio.create_task(self._each(proposal, wishes, sink))
        self._going_on.add(each)
        each.add_done_callback(self._going_on.discard)
        answer = await asyncio.shield(each)
        if answer is not None and answer.state == "refused":
            raise RequestError(answer.text)
        # Only the last step of `--grow` produces the state to wait for.
        for wish in wishes[-1:] if verb is Verb.GROW else wishes:
            await self._follow_up(wish, stopped)
        if verb is Verb.RESOLVE_FORK:
            await self._look_for_forks()
        data = await self._of_snapshot(verb, args, proposal)
        await self._around.shown()
        sink.done(note or (answer.text if answer else ""), data or self._outcome(args, wishes))

    async def _of_snapshot(self, verb: Verb, args: Args, proposal: str) -> Any:
        snapshots = self._around.snapshots
        return snapshots and await snapshots.after(verb, args, lambda: self._is_settled(proposal))

    async def _follow_up(self, wish: Wish, was_stopped: set[ArrayId]) -> None:
        """Wait for the follow-up commit, by which this node joins the array, a new bitmap becomes
        trusted, or a new size takes effect on every node."""
        change, me = wish.change, self._brief().me
        if isinstance(change, SetBitmap):
            if not await self._reaches(change.array, lambda x: x.trusts_bitmap == change.on):
                cause = (
                    f"not every node uses the new bitmap of {self._array(change.array).name} yet"
                )
                raise RequestError(Reason(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))
        elif isinstance(change, SetSize):
            if not await self._reaches(change.array, partial(self._has_size_everywhere, change)):
                cause = f"not every node shows the new size of {self._array(change.array).name} yet"
                raise RequestError(Reason(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))
        elif isinstance(change, StartArray) and (change.node or change.array in was_stopped):
            joined = await self._reaches(change.array, lambda state: me in state.running)
            if change.node and not joined:
                name = self._array(change.array).name
                cause, cancel = (
                    f"{name} does not run on this node yet",
                    mdcadm("--stop", name, "--local"),
                )
                hint = Hint("it will start when it can: see mdcadm --why, or cancel with ", cancel)
                raise RequestError(Reason(Code.OUTCOME_UNKNOWN, cause, hint))

    def _has_size_everywhere(self, change: SetSize, state: ArrayState) -> bool:
        """Return whether the size is final and all nodes have applied it, as `Release` proves."""
        view = self._brief()
        released, applied = dict(view.released).get(state.uuid, ZERO), dict(view.applied)
        is_everywhere = not state.running or released >= applied.get(state.uuid, ZERO)
        has_size = state.size_sectors == change.size_sectors and state.former_sectors is None
        return has_size and is_everywhere

    async def _reaches(self, array: ArrayId, reached: Callable[[ArrayState], bool]) -> bool:
        """Return whether the locally applied state satisfies `reached` within `FOLLOW_UP_S`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(FOLLOW_UP_S):
                while not any(s.uuid == array and reached(s) for s in self._brief().states):
                    await self._news()
                return True
        return False

    async def _all_possible(self, proposal: str, wishes: tuple[Wish, ...], sink: ReplySink) -> None:
        """Dry-run all the changes first, so that a late refusal leaves no request half done."""
        changes = tuple(wish.change for wish in wishes)
        event = Wondered(f"before/{proposal}", changes, wishes[-1].force)
        answer = await self._ask(event, sink)
        if answer.state == "refused":
            self._kept.pop(proposal, None)
            raise RequestError(answer.text)

    async def _each(
        self, proposal: str, wishes: tuple[Wish, ...], sink: ReplySink
    ) -> Answer | None:
        """Propose the changes in order until one is refused, and return the last answer."""
        answer: Answer | None = None
        for number, wish in enumerate(wishes):
            part = _part(proposal, len(wishes) - 1 - number)
            answer = await self._ask(Asked(part, wish.change, wish.force), sink)
            if answer.state == "refused":
                break
            if wish.step is not None and number < len(wishes) - 1:
                sink.waiting("", _managed(wishes[: number + 1]))
        return answer

    def _is_known(self, proposal: str) -> bool:
        return proposal in self._kept or any(self._stored(proposal))

    def _is_settled(self, proposal: str) -> bool:
        """Return whether this node knows the proposal as committed."""
        return (proposal, True) in self._stored(proposal)

    def _stored(self, proposal: str) -> Iterator[tuple[str, bool]]:
        """Yield each stored proposal ID of the request, and whether it is known to be committed.
        An entry that only this node has stored may never be committed."""
        view = self._brief()
        for entry in [e for e in view.entries if proposal in "".join(e.recent)]:
            committed = dict(view.applied).get(entry.key, ZERO) >= entry.stamp
            for one in entry.recent:
                if one == proposal or one.startswith(f"{proposal}/"):
                    yield one, committed

    async def _until_told(self, proposal: str, sink: ReplySink) -> None:
        """Wait until the writer commits or replaces the stored entries that name the proposal."""
        while not all(committed for _, committed in self._stored(proposal)):
            sink.waiting(
                "the change is stored on this node; a writer must confirm whether it was committed"
            )
            await self._news()

    async def _meant(self, verb: Verb, args: Args, proposal: str) -> tuple[Wish, ...]:
        """Return the request's changes. A retry gets the same changes as the first attempt."""
        if proposal not in self._kept:
            wishes = await self._requests.wishes(verb, self._undone(args))
            self._kept[proposal] = ((verb, args), wishes)
            while len(self._kept) > KEPT_MAX:
                self._kept.popitem(last=False)
            return wishes
        asked, wishes = self._kept[proposal]
        if asked != (verb, args):
            raise RequestError(
                f"proposal id {shown(proposal)} was used for another change; use a new one"
            )
        return wishes

    def _undone(self, args: Args) -> Args:
        """Drop the steps that are already committed, whose devices may no longer match their names.
        A request with a keyword such as `faulty` stays whole: it selects only remaining members."""
        if not isinstance(args, ManageArgs) or _has_words(args):
            return args
        every = range(1, len(args.steps))
        left = next(
            (n for n in every if self._is_settled(_part(args.proposal, n))), len(args.steps)
        )
        return args._replace(steps=args.steps[-left:])

    async def _foresee(self, verb: Verb, args: Args, sink: ReplySink) -> None:
        """Answer a dry run, which builds and validates the changes without proposing them."""
        if not isinstance(args, ChangeArgs):
            raise RequestError(f"{verb} changes nothing, so it has no dry run")
        wishes: tuple[Wish, ...] = ()
        if verb is Verb.FENCE_ACK and isinstance(args, NodeArgs):
            told = plan.taken_as_dead(dead_nodes(args.node, self._view())[1], self.names())
        elif verb in _NODE_VERBS:
            told = self.node_verbs.plan(args)
        elif isinstance(args, ContinueArgs):
            told = await Survivor(self._view(), self._around.registry, args).plan()
        elif isinstance(args, ShutdownArgs) and self._around.shutdown:
            told = await self._around.shutdown.plan()
        elif verb is Verb.RELOAD:
            told = plan.read_again(self.names())
        elif wishes := await self._requests.wishes(verb, args):
            changes, force = tuple(wish.change for wish in wishes), wishes[-1].force
            answer = await self._ask(Wondered(f"dry-run/{uuid4()}", changes, force), sink)
            if answer.state == "refused" or answer.plan is None:
                sink.refused(answer.text)
                return
            told = plan.in_words(changes, answer.plan, self.names())
        else:
            told = plan.nothing(self.names())
        sink.done("nothing was changed", told)

    def names(self) -> Names:
        """Return the current display names of nodes, devices and arrays."""
        view = self._brief()
        nodes = views.names_of(view)
        writer = self._runtime.me.node if view.role == views.WRITER else view.writer
        return Names(
            writer=nodes.get(writer, "the writer") if writer is not None else "the writer",
            nodes=nodes,
            paths=self._around.registry.paths,
            voters=tuple(v.name for v in view.cluster.voters if v.node is not None),
            witness_votes=view.cluster.witness.votes if view.cluster.witness else 0,
            arrays={state.uuid: state.name for state in views.states_of(view)},
        )

    async def _ask(self, event: Asked | Wondered, sink: ReplySink) -> Answer:
        final: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

        def hear(answer: Answer) -> None:
            if final.done():
                return
            answer = replace(answer, text=self._with_paths(answer.text))
            if answer.state == "waiting":
                sink.waiting(answer.text)
            else:
                final.set_result(answer)

        forget = self._runtime.ask(event, hear)
        try:
            return await final
        finally:
            forget()

    def _with_paths(self, text: str) -> str:
        if not text:
            return text
        registry, arrays = self._around.registry, views.states_of(self._brief())
        return with_paths(text, arrays, registry.paths, registry.former_paths)

    def _outcome(self, args: Args, wishes: tuple[Wish, ...] | None = None) -> Any:
        """Return the reply's data: the completed member steps, or the status of a started array.

        `wishes` is None if the request's changes are no longer cached.
        """
        if isinstance(args, ManageArgs):
            if wishes is None:
                return Managed(args.steps)
            done = _managed(wishes).done
            before = () if _has_words(args) else args.steps[: len(args.steps) - len(done)]
            return Managed((*before, *done))
        adopted = [w.change.array for w in wishes or () if isinstance(w.change, AdoptArray)]
        if adopted:
            name: str = adopted[0]
        elif isinstance(args, CreateArgs):
            name = args.name
        elif isinstance(args, AssembleArgs):
            name = args.array
        else:
            return None
        view = self._brief()
        with suppress(RequestError):  # Another request may have removed the array meanwhile.
            state = find_array(views.states_of(view), name)
            return views.started(view, state, self._statuses((state.uuid,)).get(state.uuid))
        return None


def _ratings(conditions: Mapping[ArrayId, health.Condition]) -> dict[ArrayId, Health]:
    """Return the health rating of each array that has problems."""
    return {array: one.health for array, one in conditions.items() if one.problems}


def _has_words(args: ManageArgs) -> bool:
    return any(step.device in KEYWORDS for step in args.steps)


def _managed(wishes: tuple[Wish, ...]) -> Managed:
    return Managed(tuple(wish.step for wish in wishes if wish.step is not None))


def _part(proposal: str, number: int) -> str:
    """Return the proposal ID for one change of a request. `number` counts back from the last
    change, which gets the request's own ID, so a commit of that ID means that all are done."""
    return f"{proposal}/{number}" if number else proposal
