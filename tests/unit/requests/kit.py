"""Fake device scans and node views for the tests of requests."""

from types import SimpleNamespace
from unittest.mock import AsyncMock
from uuid import UUID

from mdcluster.config.sites import SiteSettings
from mdcluster.control.verbs import Scope
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState, Entry, Voter
from mdcluster.core.model.ids import CLUSTER_KEY, CommitVersion, Incarnation, NodeId
from mdcluster.core.model.waits import Wait
from mdcluster.core.view import NodeView
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.requests.requests import RequestBuilder
from tests.unit.members import kit as disks

NODES, INCARNATIONS, ARRAY = disks.NODES, disks.INCARNATIONS, disks.ARRAY
CLUSTER = ClusterState(
    str(disks.CLUSTER), "lab", tuple(Voter(f"n{i}", node) for i, node in enumerate(NODES))
)


def device_scan(path: str, size_bytes: int = disks.SIZE_BYTES, inode: int = 0) -> DeviceScan:
    return DeviceScan(path, (1, inode or hash(path)), size_bytes)


def device_scans(*paths: str) -> dict[str, DeviceScan]:
    return {path: device_scan(path) for path in paths}


def mirror(*, clean: bool = True) -> ArrayState:
    return disks.state_after(
        None, disks.create_request("/dev/a", "/dev/b", clean=clean), runners=INCARNATIONS
    )


def view(
    *states: ArrayState,
    role: str = "writer",
    waiting: tuple[Wait, ...] = (),
    complete_sectors: int = 0,
    up: tuple[NodeId, ...] = NODES[1:],
) -> NodeView:
    version = CommitVersion(3, 4)
    entries = [Entry(state.uuid, version, state) for state in states]
    return NodeView(
        me=INCARNATIONS[0],
        name="n0",
        role=role,
        term=3,
        writer=NODES[0] if role == "writer" else NODES[1],
        ready=True,
        lease_until_ms=1400,
        io_lease_until_ms=1500,
        all_suspended=False,
        cluster=CLUSTER,
        entries=(Entry(CLUSTER_KEY, CommitVersion(1, 2), CLUSTER), *entries),
        applied=((CLUSTER_KEY, CommitVersion(1, 2)), *((state.uuid, version) for state in states)),
        unblocked=(),
        states=states,
        suspects=frozenset(),
        fenced=(),
        syncs=tuple(
            (state.uuid, complete_sectors, state.size_sectors) for state in states if state.sync
        ),
        waiting=waiting,
        names=tuple((node, f"n{i}") for i, node in enumerate(NODES)),
        up=frozenset(up),
    )


def spectator() -> Incarnation:
    return Incarnation(NodeId(str(UUID(int=0x999))), str(UUID(int=0x998)))


def request_builder(devices, view, release_refusal=None, unsafe=None, **clock) -> RequestBuilder:
    """Return a builder with the default settings, on a node that finds no forks."""
    detector = SimpleNamespace(why_not_use=AsyncMock(return_value=None))
    return RequestBuilder(
        devices,
        view,
        scope=Scope.CLUSTER,
        detector=detector,
        sites=SiteSettings,
        release_refusal=AsyncMock(return_value=release_refusal),
        new_array_refusal=lambda: unsafe,
        **clock,
    )
