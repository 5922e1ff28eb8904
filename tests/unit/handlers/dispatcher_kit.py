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
from mdcluster.requests.requests import RequestBuilder


def dispatcher_of(runtime: Any, view: Callable[[], NodeView], devices: Any = None) -> Dispatcher:
    paths = devices.paths if devices else {}
    registry = SimpleNamespace(
        paths=paths, former_paths={}, device_numbers={}, cluster_members=(), absent=()
    )
    registry.refresh = registry.verify_cached_paths = partial(asyncio.sleep, 0)
    driver = SimpleNamespace(arrays=tuple, strangers=(), unreachable=list, ungated=list)
    node = NodeAccess(runtime, view, view, driver, registry, Scope.CLUSTER)
    monitor = HealthMonitor(node, list, lambda _name: (), None, None)
    queries = Queries(
        node, monitor, PeerInfoSources(list, frozenset, lambda status: status), None, None
    )
    builder = RequestBuilder(devices, view)
    proposals = Proposals(node, builder, partial(asyncio.sleep, 0), None, None)
    return Dispatcher(node, queries, monitor, proposals, SimpleNamespace(answer=None), *[None] * 3)
