"""The released `Handler`, which was one class for all the parts of `mdcluster.handlers`."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import NoReturn, cast

from mdcluster.control.arrays import ArrayDetail, MdstatData, WaitInfo
from mdcluster.control.history import HistoryData
from mdcluster.control.protocol import Request
from mdcluster.control.server import ReplySink
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import Verb
from mdcluster.core.model.array import ArrayState
from mdcluster.core.view import NodeView
from mdcluster.handlers.dispatcher import Dispatcher, PerNodeRequestHandler, Reloader
from mdcluster.handlers.fork_monitor import ForkMonitor
from mdcluster.handlers.health_monitor import HealthMonitor
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.proposals import Proposals
from mdcluster.handlers.queries import PeerInfoSources, Queries
from mdcluster.handlers.shutdown import Shutdown
from mdcluster.md._interface import Driver
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.mesh.roster import LinkStatus
from mdcluster.requests.errors import RequestError
from mdcluster.requests.requests import RequestBuilder
from mdcluster.runtime.effects.snapshots import LocalSnapshots
from mdcluster.runtime.health_samples import HealthSampler
from mdcluster.runtime.loop import Runtime
from mdcluster.status.differences import DisplayNames


def _unchanged(status: ClusterStatus) -> ClusterStatus:
    return status


@dataclass(frozen=True, slots=True)
class HandlerContext:
    """The parts of the daemon that the handler uses besides the core.

    `reload` rereads the configuration and returns a note for the user. `prepare_reload` waits until
    a reload cannot get this node fenced, or raises. `history` returns the events after a number.
    `flush_mdstat` waits until the mdstat copy shows the current state.
    """

    driver: Driver
    registry: DeviceRegistry
    links: Callable[[], list[LinkStatus]]
    spectators: Callable[[], frozenset[str]]
    reload: Callable[[], str]
    history: Callable[[int], HistoryData]
    flush_mdstat: Callable[[], Awaitable[None]]
    version: str = ""
    add_mesh_status: Callable[[ClusterStatus], ClusterStatus] = _unchanged
    snapshots: LocalSnapshots | None = None
    forks: ForkMonitor | None = None
    prepare_reload: Callable[[], Awaitable[None]] | None = None
    shutdown: Shutdown | None = None
    health_sampler: HealthSampler | None = None


class Handler:
    node_verbs: PerNodeRequestHandler  # The caller assigns this after construction.

    def __init__(
        self,
        runtime: Runtime,
        view: Callable[[], NodeView],
        builder: RequestBuilder,
        context: HandlerContext,
        brief_view: Callable[[], NodeView] | None = None,
        disk_waits: Callable[[str], tuple[WaitInfo, ...]] = lambda _node: (),
    ) -> None:
        snapshots, forks = context.snapshots, context.forks
        self._node = node = NodeAccess(
            runtime, view, brief_view or view, context.driver, context.registry, builder.scope
        )
        self._health = HealthMonitor(node, context.links, disk_waits, context.health_sampler, forks)
        mesh = PeerInfoSources(context.links, context.spectators, context.add_mesh_status)
        self._queries = Queries(node, self._health, mesh, snapshots, forks, context.version)
        node_verbs = SimpleNamespace(
            answer=lambda args, sink: self.node_verbs.answer(args, sink),  # noqa: PLW0108
            plan=lambda args: self.node_verbs.plan(args),  # noqa: PLW0108
        )
        prepare_reload = context.prepare_reload or partial(asyncio.sleep, 0)
        self._dispatcher = Dispatcher(
            node,
            self._queries,
            self._health,
            Proposals(node, builder, context.flush_mdstat, snapshots, forks),
            cast(PerNodeRequestHandler, node_verbs),
            context.history,
            cast(Reloader, SimpleNamespace(prepare_reload=prepare_reload, reload=context.reload)),
            context.shutdown or cast(Shutdown, SimpleNamespace(plan=_refuse_shutdown)),
        )

    async def handle(self, request: Request, sink: ReplySink) -> None:
        await self._dispatcher.handle(request, sink)

    async def watch_health(self) -> None:
        await self._health.run()

    def local_waits(self) -> tuple[WaitInfo, ...]:
        return self._health.local_waits()

    def mdstat(self, unreported: Iterable[ArrayState] = ()) -> MdstatData:
        return self._queries.mdstat_rows(unreported)

    def metrics_snapshot(self) -> tuple[ClusterStatus, list[ArrayDetail]]:
        return self._queries.metrics_snapshot()

    def names(self) -> DisplayNames:
        return self._node.names()


def _refuse_shutdown() -> NoReturn:
    raise RequestError(f"{Verb.SHUTDOWN} is not a change")
