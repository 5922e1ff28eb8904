"""The timings that a daemon starts with, and access to timings that are committed later."""

from dataclasses import replace
from typing import cast

from mdcluster.config.settings import Settings
from mdcluster.core.env import Env
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.core.node import Node
from mdcluster.core.timing import Timing, digest
from mdcluster.core.upgrade import offered_levels, peer_acts_below_floor
from mdcluster.mesh.hello import Hello
from mdcluster.mesh.refusals import MeshRefusal, RefusalReason
from mdcluster.runtime.journal.store import Store
from mdcluster.version import VERSION

NON_RELOADABLE_TIMINGS = ("watchdog_ms", "write_deadline_ms", "hold_deadline_ms")
"""Timings that a reload cannot change, because the watchdog and the md drivers read them once."""


def starting_timing(settings: Settings, store: Store) -> Timing:
    """Return the configured timings. If the cluster exists but has committed no timings, omitted
    keys get the defaults of feature level 2."""
    record = store.contents.entries.get(CLUSTER_KEY)
    if record and isinstance(record.entry.state, ClusterState) and not record.entry.state.timing:
        return settings.level_2_timing
    return settings.timing


def current_hello(node: Node, hello: Hello) -> Hello:
    """Return `hello` with the feature level and the timings of the stored cluster entry."""
    cluster, upgrade = node.stable_state.cluster, node.upgrade
    timing = upgrade.timing_before_change
    # "/reset" keeps nodes started with `--reset-timing` apart from nodes that use committed
    # timings, because mixing the two is unsafe.
    suffix = "/reset" if upgrade.overrides_committed_timing else ""
    return replace(
        hello,
        versions=offered_levels(node.config, cluster),
        timing_digest=digest(timing) + suffix,
        watchdog_ms=timing.watchdog_ms
        if cluster.timing and not upgrade.overrides_committed_timing
        else None,
    )


def level_refusal(cluster: ClusterState, peer: Hello) -> MeshRefusal | None:
    """Refuse a peer of an earlier release that offers a common level, but would not act on it."""
    lowest = peer.versions[0]
    if not peer_acts_below_floor(cluster, lowest, has_cluster=bool(peer.cluster_uuid)):
        return None
    return MeshRefusal(
        RefusalReason.VERSION,
        f"node {peer.name!r} runs an earlier release, which can connect to mdcluster {VERSION} "
        f"only from feature level {FLOOR_FEATURE_LEVEL} on, and the cluster is at "
        f"{cluster.level if cluster.uuid else lowest}; stop mdclusterd on {peer.name}, install "
        f"mdcluster {VERSION} there, and start it again",
    )


class _LiveTiming:
    def __init__(self, env: Env) -> None:
        self._env = env

    def __getattr__(self, name: str) -> object:
        return getattr(self._env.timing, name)


def with_live_timing(settings: Settings, node: Node) -> Settings:
    """Return settings whose `timing` follows later commits, as watchdog fencing requires."""
    return replace(settings, timing=cast(Timing, _LiveTiming(node.env)))
