"""`mdcadm` requests that act on individual daemons and commit nothing."""

import asyncio
from collections.abc import Callable

from mdcluster.config.settings import SPEED_KIB_MAX
from mdcluster.control import verbs
from mdcluster.control.checkup import Checkup
from mdcluster.control.dry_run import ChangePlan, DryRunData, NodePlan
from mdcluster.control.member_io import MemberCounters, MemberIoData, NodeCounters
from mdcluster.control.server import ReplySink
from mdcluster.control.storage_test import decode_step
from mdcluster.control.verbs import Args, NodeArgs, SyncSpeedArgs
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.view import NodeView
from mdcluster.daemon.checks.bundle import SupportBundle
from mdcluster.daemon.checks.checkup import CHECK_TIMEOUT_MS, NodeChecker
from mdcluster.daemon.storage_test.sessions import send_step
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.handlers.fence_drill import FenceDrill
from mdcluster.handlers.monitor_reports import MonitorReports
from mdcluster.md.driver import Driver
from mdcluster.requests.names import find_nodes
from mdcluster.runtime.calls import CHECKUP, DIAGNOSTICS, MEMBER_IO, SYNC_SPEED
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.status import views

CHECKUP_TIMEOUT_S = 2 * CHECK_TIMEOUT_MS / 1000 + 10
"""Twice the time limit of a node's `--doctor` checks plus a margin, as two requests may queue."""
DIAGNOSTICS_TIMEOUT_S = 30.0
CALL_TIMEOUT_S = 5.0
COUNTERS_TIMEOUT_S = 0.5


def member_counters(driver: Driver) -> tuple[MemberCounters, ...]:
    return tuple(
        MemberCounters(array, device, one.requests, round(one.time_ms, 3), one.errors)
        for array, device, one in driver.io_counters()
    )


class NodeVerbs:
    """Handlers of requests to individual daemons. `set_speed` overrides the sync speed limit."""

    def __init__(
        self,
        remote_calls: RemoteCalls,
        view: Callable[[], NodeView],
        checker: NodeChecker,
        bundle: SupportBundle,
        fence_drill: FenceDrill,
        driver: Driver,
        set_speed: Callable[[int | None], None],
    ) -> None:
        self._remote_calls = remote_calls
        self._view = view
        self._checker = checker
        self._fence_drill = fence_drill
        self._driver = driver
        self._set_speed = set_speed
        self._monitor_reports = MonitorReports(remote_calls, view)
        remote_calls.serve(CHECKUP, lambda _caller, _argument: checker.check())
        remote_calls.serve(DIAGNOSTICS, lambda _caller, name: bundle.file(name))
        remote_calls.serve(MEMBER_IO, self._on_member_io)
        remote_calls.serve(SYNC_SPEED, self._on_sync_speed)

    async def answer(self, args: Args, sink: ReplySink) -> None:
        if isinstance(args, verbs.CheckupArgs):
            sink.done("", await self._check(args))
        elif isinstance(args, verbs.DiagnosticsArgs):
            node, name = self._connected_node(args.node), args.file[:60]
            sink.done(
                "", await self._remote_calls.call(node, DIAGNOSTICS, name, DIAGNOSTICS_TIMEOUT_S)
            )
        elif isinstance(args, verbs.StorageTestArgs):
            node, step = self._connected_node(args.node), decode_step(args.step)
            sink.done("", {"result": await send_step(self._remote_calls, node, step)})
        elif isinstance(args, verbs.MonitorsArgs):
            await self._monitor_reports.answer(args, sink)
        elif isinstance(args, verbs.NoArgs):
            sink.done("", await self._collect_member_io())
        elif isinstance(args, SyncSpeedArgs):
            sink.done(await self._set_speed_on_voters(args))
        else:
            assert isinstance(args, NodeArgs)
            sink.done(await self._fence_drill.run(self._connected_node(args.node), sink.waiting))

    def plan(self, args: Args) -> DryRunData:
        if isinstance(args, NodeArgs):
            return self._fence_drill.plan(self._connected_node(args.node))
        assert isinstance(args, SyncSpeedArgs)
        nodes = tuple(NodePlan(x, ("applies the limit",)) for x in self._connected_voters(args))
        return DryRunData(self._view().name, (ChangePlan("SyncSpeed", nodes=nodes),))

    async def _check(self, args: verbs.CheckupArgs) -> Checkup:
        node = self._connected_node(args.node)
        if args.fencing_only and node == self._view().me.node:
            return await self._checker.check_fencing()
        return await self._remote_calls.call(node, CHECKUP, None, CHECKUP_TIMEOUT_S)

    def _connected_node(self, word: str) -> NodeId:
        view = self._view()
        names = views.node_names(view)
        found = find_nodes(names, word)
        name = names[found[0]]
        node = next((x for x in found if x in views.connected_nodes(view)), None)
        if node is None:
            raise RequestError(Refusal(Code.PREPARE_FAILED, f"{name} is not connected"))
        return node

    async def _collect_member_io(self) -> MemberIoData:
        view = self._view()
        nodes = views.connected_nodes(view) - view.suspects
        answers = await self._remote_calls.call_each(nodes, MEMBER_IO, None, COUNTERS_TIMEOUT_S)
        return MemberIoData(tuple(answers))

    async def _on_member_io(self, _caller: NodeId, _argument: None) -> NodeCounters:
        return NodeCounters(self._view().name, member_counters(self._driver))

    def _connected_voters(self, args: SyncSpeedArgs) -> dict[str, NodeId]:
        if not 0 <= (args.speed_max_kib or 0) <= SPEED_KIB_MAX:
            raise RequestError(Refusal(Code.INVALID, f"the limit is 0 to {SPEED_KIB_MAX} KiB/s"))
        view = self._view()
        if view.cluster.voter(view.me.node) is None:
            raise RequestError(Refusal(Code.CONFLICT, "this node has no vote", "use a voter"))
        voters = (
            voter for voter in view.cluster.voters if voter.node in views.connected_nodes(view)
        )
        return {voter.name: self._connected_node(str(voter.node)) for voter in voters}

    async def _set_speed_on_voters(self, args: SyncSpeedArgs) -> str:
        """Set the sync speed limit on all connected voters, since any may become the writer."""
        voters = self._connected_voters(args)
        speed = args.speed_max_kib
        calls = (
            self._remote_calls.call(x, SYNC_SPEED, speed, CALL_TIMEOUT_S) for x in voters.values()
        )
        results = zip(voters, await asyncio.gather(*calls, return_exceptions=True), strict=True)
        if failed := [f"{name}: {error}" for name, error in results if error]:
            cause = f"the limit is not set everywhere: {'; '.join(failed)}"
            raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, "repeat the command"))
        absent = [voter.name for voter in self._view().cluster.voters if voter.name not in voters]
        return f"not on {', '.join(absent)}, which is not connected" if absent else ""

    async def _on_sync_speed(self, caller: NodeId, speed_kib: int | None) -> None:
        if self._view().cluster.voter(caller) is None:
            raise MdclusterError("only a voter may set the limit")
        self._set_speed(None if speed_kib is None else min(max(speed_kib, 0), SPEED_KIB_MAX))
