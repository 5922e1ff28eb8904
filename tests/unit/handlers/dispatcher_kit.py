"""A `Dispatcher` with real queries and proposals, on a node without disks, md or links."""

import asyncio
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

from mdcluster.control.verbs import Scope
from mdcluster.core.view import NodeView
from mdcluster.handlers.dispatcher import Dispatcher
from mdcluster.handlers.health_monitor import HealthMonitor
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.proposals import Proposals
from mdcluster.handlers.queries import PeerInfoSources, Queries
from mdcluster.status.node_states import NodeStates
from tests.unit.requests.kit import request_builder


def _nothing(*_):
    return ()


def _unchanged(value):
    return value


async def _done(*_):
    pass


async def _no_warnings(*_, **__):
    return []


NO_FORKS = SimpleNamespace(refresh=_done, waiting=_nothing, with_forks=_unchanged)
NO_SNAPSHOTS = SimpleNamespace(
    before_commit=_done, after_commit=_done, stop_ended_snapshots=_nothing
)
NO_FORECAST = SimpleNamespace(problems=_nothing, add_to=_unchanged, what_if=None)
NO_LOOKOUT = SimpleNamespace(
    monitor=NO_FORECAST, moves=_nothing, review=_no_warnings, review_reload=_no_warnings
)


def health_monitor_of(node: Any) -> HealthMonitor:
    sampler = SimpleNamespace(waiting=_nothing)
    return HealthMonitor(
        node, list, _nothing, sampler, NO_FORKS, NodeStates(), NO_FORECAST, _nothing
    )


def dispatcher_of(runtime: Any, view: Callable[[], NodeView], devices: Any = None) -> Dispatcher:
    paths = devices.paths if devices else {}
    registry = SimpleNamespace(
        paths=paths, former_paths={}, device_numbers={}, cluster_members=(), absent=()
    )
    registry.refresh = registry.verify_cached_paths = partial(asyncio.sleep, 0)
    driver = SimpleNamespace(arrays=tuple, strangers=(), unreachable=list, ungated=list)
    node = NodeAccess(runtime, view, view, driver, registry, Scope.CLUSTER)
    monitor, peer_info = health_monitor_of(node), PeerInfoSources(list, frozenset, _unchanged)
    queries = Queries(
        node,
        monitor,
        peer_info,
        NO_SNAPSHOTS,
        NO_FORKS,
        node_states=NodeStates(),
        changed_s={},
        failures=_nothing,
        forecast=NO_FORECAST,
    )
    builder, flush = request_builder(devices, view), partial(asyncio.sleep, 0)
    proposals = Proposals(node, builder, flush, NO_SNAPSHOTS, NO_FORKS, NO_LOOKOUT)
    per_node = SimpleNamespace(answer=None)
    parts = node, queries, monitor, proposals, per_node, *[None] * 3
    return Dispatcher(*parts, lookout=NO_LOOKOUT, evacuation=SimpleNamespace(answer=None))
