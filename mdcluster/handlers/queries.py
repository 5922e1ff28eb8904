"""The answers to control requests that only read: status, mdstat, detail and wait."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final
from uuid import uuid4

from mdcluster.control.arrays import (
    ArrayDetail,
    FailureInfo,
    MdstatData,
    SyncInfo,
    WaitResult,
    eta_of_all_syncs_s,
)
from mdcluster.control.routine_waits import notable_reasons
from mdcluster.control.server import ReplySink
from mdcluster.control.status import ClusterStatus, LinkInfo
from mdcluster.control.verbs import ArrayArgs, NoArgs
from mdcluster.core.events import DryRunRequested
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.changes import BumpEventCount
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.handlers import check_windows
from mdcluster.handlers.forecast.monitor import ForecastMonitor
from mdcluster.handlers.fork_monitor import ForkMonitor
from mdcluster.handlers.health_monitor import HealthMonitor, with_paths_in_advice
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.snapshots import LocalSnapshots
from mdcluster.md.results import ArrayStatus
from mdcluster.mesh.roster import LinkState, LinkStatus
from mdcluster.requests.names import find_snapshot
from mdcluster.runtime import observe
from mdcluster.runtime.wait_exchange import trim_to_fit_reply
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.status import health, views
from mdcluster.status.mdstat_rows import MdstatRows
from mdcluster.status.node_states import NodeStates
from mdcluster.status.speed import SyncSpeeds
from mdcluster.status.unfinished import AwaitedWork
from mdcluster.status.wait_ages import WaitAges
from mdcluster.status.write_caches import with_write_caches
from mdcluster.version import VERSION

REFRESH_CPU_SHARE: Final = 0.02
"""The largest share of the event loop's time that status refreshes after events may take."""
REFRESH_DELAY_S: Final = 0.1
"""The minimum delay between an event and the status refresh that it triggers."""
STATUS_BATCH_SIZE: Final = 32
"""How many arrays' sysfs status is read without yielding. Hundreds would delay heartbeats."""
_APPLY_TIMEOUT_MS: Final = 5_000
"""How long one commit may delay `detail`. After that, the answer names what the commit awaits."""


@dataclass(frozen=True, slots=True)
class PeerInfoSources:
    """Sources of facts about other nodes. `add_to_status` adds keys, sites and warnings."""

    links: Callable[[], list[LinkStatus]]
    spectators: Callable[[], frozenset[str]]
    add_to_status: Callable[[ClusterStatus], ClusterStatus]


class Queries:
    """Answers the read-only verbs, from the core's view and the facts that only this host has."""

    def __init__(
        self,
        node: NodeAccess,
        monitor: HealthMonitor,
        peer_info: PeerInfoSources,
        snapshots: LocalSnapshots,
        forks: ForkMonitor,
        *,
        node_states: NodeStates,
        changed_s: Mapping[str, int],
        failures: Callable[[ArrayState], tuple[FailureInfo, ...]],
        forecast: ForecastMonitor,
    ) -> None:
        """`changed_s` has the Unix time of each array's last change before this daemon started."""
        self._node_states = node_states
        self._node, self._health, self._peer_info = node, monitor, peer_info
        self._snapshots, self._forks = snapshots, forks
        self._failures, self._forecast = failures, forecast
        self._check_windows = check_windows.CheckWindows(node)
        self._speeds = SyncSpeeds()
        self._mdstat_cache = MdstatRows(self._speeds)
        self._idle_at_disconnect: set[NodeId] = set()
        self._connected_since_s: dict[NodeId, int] = {}
        self._seen_commit_versions: dict[str, CommitVersion] = {}
        self._commit_times_s = dict(changed_s)
        self._apply_deadlines_ms: dict[ArrayId, tuple[CommitVersion, int]] = {}
        self._refresh_delay_s, self._refresh_scheduled = REFRESH_DELAY_S, False
        observe.notifications.connect(self._on_event)

    async def status(self, _args: NoArgs, sink: ReplySink) -> None:
        status = with_paths_in_advice(self._cluster_status(), self._node.registry.paths)
        failovers = (
            info._replace(problem=self._node.with_paths(info.problem)) if info.problem else info
            for info in status.failovers
        )
        sink.done("", status._replace(failovers=tuple(failovers)))

    def _cluster_status(self) -> ClusterStatus:
        view, state = self._node.view(), self._local_state(())
        views.record_progress(view, self._speeds, state.now_ms)
        status = self._peer_info.add_to_status(views.status(view, state, VERSION))
        announced = self._node.runtime.wait_exchange.peer_waits(view.up).values()
        status = self._node_states.add_to(status, view, chain.from_iterable(announced))
        waits = health.without_own_fencing(self._health.waits(view), view.name)
        assessment = self._health.assess(view, waits, with_paths=True)
        states = views.array_states(view)
        found = assessment.rate_cluster(status, states)
        waits = trim_to_fit_reply(assessment.with_slow_members(waits, states))
        status = status._replace(waiting=waits, health=found.health, problems=found.problems)
        return self._forecast.add_to(status)

    async def arrays(self, _args: NoArgs, sink: ReplySink) -> None:
        view, state = self._node.view_without_waits(), self._local_state(())
        views.record_progress(view, self._speeds, state.now_ms)
        sink.done("", views.arrays(view, self._node.default_scope))

    async def mdstat(self, _args: NoArgs, sink: ReplySink) -> None:
        await self._node.registry.verify_cached_paths()
        arrays, statuses = self._node.driver.arrays(), dict[ArrayId, ArrayStatus]()
        for at in range(0, len(arrays), STATUS_BATCH_SIZE):
            statuses |= self._node.statuses(arrays[at : at + STATUS_BATCH_SIZE])
            await asyncio.sleep(0)
        view, state = (
            self._node.view_without_waits(),
            replace(self._local_state(()), statuses=statuses),
        )
        views.record_progress(view, self._speeds, state.now_ms)
        found, rows = self._health.refresh(), views.mdstat(view, state, self._speeds).arrays
        rated = []
        for row in rows:
            one = found.get(ArrayId(row.uuid))
            serving = len(one.serving) if one else None
            rated.append(health.mdstat_with_health(row, one)._replace(serving=serving))
        sink.done("", MdstatData(tuple(rated), eta_of_all_syncs_s(rated)))

    def mdstat_rows(self, unreported: Iterable[ArrayState] = ()) -> MdstatData:
        """Return the mdstat rows without querying the driver. `unreported` has the array states
        that the md driver has applied, but has not yet reported to the core."""
        view, registry = self._node.view_without_waits(), self._node.registry
        view = replace(view, states=(*view.states, *unreported))
        state = views.LocalState(boottime_ms(), registry.paths, registry.device_numbers)
        return self._mdstat_cache.refresh(
            view, state, self._node.default_scope, self._health.reports
        )

    def metrics_snapshot(self) -> tuple[ClusterStatus, list[ArrayDetail]]:
        """Return the cluster's and the arrays' status for metrics, without local device paths."""
        status, view = self._cluster_status(), self._node.view_without_waits()
        state = views.LocalState(boottime_ms())
        found, details = self._health.refresh(), views.details(view, state, self._speeds)
        return status, [health.detail_with_health(one, found[ArrayId(one.uuid)]) for one in details]

    async def detail(self, args: ArrayArgs, sink: ReplySink) -> None:
        await self._node.registry.verify_cached_paths()
        if split := find_snapshot(self._node.states(), args.array):
            view, local_state = self._node.view(), self._local_state((split[1].uuid,))
            report = self._health.assess(view, self._health.waits(view)).rate_snapshot(
                split[1].name
            )
            detail = views.snapshot_detail(view, local_state, split[0])
            sink.done(
                "", health.detail_with_health(detail, report._replace(serving=detail.running))
            )
            return
        state = self._node.array(args.array)
        if args.newest:
            await self._refresh_waits()
            state = await self._state_from_writer(state.uuid, sink)
            if any(member.state is MemberState.FAULTY for member in state.members):
                # Nodes read from a failed member until they have applied its failure.
                await self._wait_until_applied_everywhere(state.uuid, sink)
        view, local_state = self._node.view(), self._local_state((state.uuid,))
        views.record_progress(view, self._speeds, local_state.now_ms)
        waits = health.without_own_fencing(self._health.waits(view), view.name)
        assessment = self._health.assess(view, waits)
        own = (wait for wait in waits if wait.subject == state.name)
        waiting = assessment.with_slow_members(own, (state,))
        detail = views.detail(view, local_state, state, self._speeds)
        detail = health.detail_with_health(detail, assessment.rate_array(state))
        detail = detail._replace(
            stopped_here=self._node.stopped_here(state), failures=self._failures(state)
        )
        detail = self._forks.with_forks(detail)
        sink.done("", await with_write_caches(detail._replace(waiting=waiting)))

    async def _refresh_waits(self) -> None:
        view = self._node.view_without_waits()
        await self._node.runtime.wait_exchange.query_waits(view.up - view.suspects)

    async def _wait_until_applied_everywhere(self, array: ArrayId, sink: ReplySink) -> None:
        view = self._node.view_without_waits
        version = next((e.version for e in view().entries if e.key == array), ZERO_VERSION)
        awaited, deadline_ms = self._apply_deadlines_ms.get(array, (ZERO_VERSION, 0))
        if awaited != version:
            deadline_ms = boottime_ms() + _APPLY_TIMEOUT_MS
            self._apply_deadlines_ms[array] = version, deadline_ms
        while dict(view().unblocked).get(array, ZERO_VERSION) < version:
            if boottime_ms() >= deadline_ms:
                await self._refresh_waits()
                return
            sink.waiting("the nodes are applying a change")
            await self._node.next_event()

    async def wait(self, args: ArrayArgs, sink: ReplySink) -> None:
        state, waited = self._node.array(args.array), False
        work, ages = AwaitedWork(), WaitAges()
        while sync := await self._awaited_sync(state.uuid, sink, work):
            waited = True
            waits = views.named_waits(self._node.view())
            mine = [wait for wait in waits if wait.cause == WaitCause.WRITER]
            mine += [wait for wait in waits if wait.subject == state.name]
            reasons = notable_reasons(ages.with_ages(mine, boottime_ms()))
            sink.waiting(self._node.with_paths(reasons) if reasons else "", sync)
            await self._node.next_event()
        unfinished = work.why_unfinished(waited=waited)
        sink.done("", WaitResult(waited, unfinished, work.was_requested))

    async def _awaited_sync(
        self, array: ArrayId, sink: ReplySink, work: AwaitedWork
    ) -> SyncInfo | None:
        """Return the running or pending sync. Only the writer can confirm that there is none,
        because this node may have just started with an outdated state."""
        while True:
            view = self._node.view()
            views.record_progress(view, self._speeds, boottime_ms())
            known = next((s for s in views.array_states(view) if s.uuid == array), None)
            work.see(known)
            if known is None:  # The array has been removed from the cluster.
                return None
            if sync := views.awaited_sync(view, known, self._speeds):
                return sync
            try:
                newest = await self._state_from_writer(array, sink)
            except RequestError:
                if all(wait.cause is not WaitCause.WRITER for wait in self._node.view().waiting):
                    raise
                await self._node.next_event()  # Retry until there is a writer.
            else:
                work.see(newest)
                return views.awaited_sync(view, newest, self._speeds)

    async def _state_from_writer(self, array: ArrayId, sink: ReplySink) -> ArrayState:
        """Fetch the writer's state of the array, by a dry run of a change that has no effect."""
        event = DryRunRequested(f"look/{uuid4()}", (BumpEventCount(array),))
        reply = await self._node.submit(event, sink)
        if refusal := reply.refusal:
            # Drop the refusal's advice, which is meant for a user who requested a change.
            raise RequestError(Refusal(refusal.code, str(refusal.cause)))
        assert reply.plan is not None
        newest = reply.plan.changes[0].before
        assert isinstance(newest, ArrayState)
        return newest

    def _on_event(self, kind: str, facts: observe.EventFields) -> None:
        if kind == "health_changed":  # `_refresh_status` emits this, and must not trigger itself.
            return
        if kind == "node_down":
            node = NodeId(str(facts["node"]))
            listed = any(
                x.node == node for x in views.writing_incarnations(self._node.view_without_waits())
            )
            (self._idle_at_disconnect.discard if listed else self._idle_at_disconnect.add)(node)
        if not self._refresh_scheduled:
            self._refresh_scheduled = True
            asyncio.get_running_loop().call_later(self._refresh_delay_s, self._refresh_status)

    def _refresh_status(self) -> None:
        """Update health, timestamps and sync speeds, once per burst of events to save CPU time."""
        self._refresh_scheduled = False
        self._snapshots.stop_ended_snapshots()
        began_s = time.thread_time()
        self._health.refresh()
        view = self._node.view_without_waits()
        self._connection_times(view)
        self._commit_times(view)
        views.record_progress(view, self._speeds, boottime_ms())
        self._check_windows.close_ended(view)
        cost_s = time.thread_time() - began_s
        self._refresh_delay_s = max(REFRESH_DELAY_S, cost_s / REFRESH_CPU_SHARE)

    def _local_state(self, arrays: Iterable[ArrayId]) -> views.LocalState:
        registry = self._node.registry
        return views.LocalState(
            now_ms=boottime_ms(),
            paths=registry.paths,
            former_paths=registry.former_paths,
            device_numbers=registry.device_numbers,
            statuses=self._node.statuses(arrays),
            links=self._links(),
            spectators=self._peer_info.spectators(),
            idle_at_disconnect=frozenset(self._idle_at_disconnect),
            connected_since_s=self._connection_times(self._node.view_without_waits()),
            updated_s=self._commit_times(self._node.view_without_waits()),
        )

    def _connection_times(self, view: NodeView) -> Mapping[NodeId, int]:
        """Update and return the Unix time at which each connected node was first seen."""
        here, now_s = view.up | {view.me.node}, int(time.time())
        self._connected_since_s = {node: self._connected_since_s.get(node, now_s) for node in here}
        return self._connected_since_s

    def _commit_times(self, view: NodeView) -> Mapping[str, int]:
        """Update and return the Unix time of each entry's latest commit, since the core has no
        wall clock. An entry is missing if neither this daemon nor the history saw a commit."""
        versions, before, now_s = (
            views.commit_versions(view),
            self._seen_commit_versions,
            int(time.time()),
        )
        new = {
            key: now_s
            for key, version in versions.items()
            if (old := before.get(key, version)) is not version and old != version
        }
        known = self._commit_times_s | new
        self._seen_commit_versions = versions
        self._commit_times_s = {key: known[key] for key in versions if key in known}
        return self._commit_times_s

    def _links(self) -> Mapping[str, tuple[LinkInfo, ...]]:
        links: defaultdict[str, tuple[LinkInfo, ...]] = defaultdict(tuple)
        for link in self._peer_info.links():
            up = link.state is LinkState.UP
            refusal = "" if up or link.refusal is None else link.refusal.text
            links[link.name] += (
                LinkInfo(link.local, link.remote, up, link.rtt_us, refusal, link.key),
            )
        return links
