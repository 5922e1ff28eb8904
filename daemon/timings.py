"""Which timings a daemon starts with, and how its parts follow the cluster's later ones."""

from dataclasses import replace
from typing import cast

from mdcluster.config.settings import Settings
from mdcluster.core.env import Env
from mdcluster.core.features import LEVEL
from mdcluster.core.model import CLUSTER_KEY, ClusterState
from mdcluster.core.node import Node
from mdcluster.core.timing import Timing, digest
from mdcluster.mesh.hello import Hello
from mdcluster.runtime.store import Store

READ_AT_START = ("watchdog_ms", "write_deadline_ms", "hold_deadline_ms")
"""The watchdog and the md drivers get these once."""


def starting_timing(settings: Settings, store: Store) -> Timing:
    """A cluster at feature level 2 keeps that level's defaults, which its older nodes use."""
    record = store.memory.entries.get(CLUSTER_KEY)
    if record and isinstance(record.entry.state, ClusterState) and not record.entry.state.timing:
        return settings.level_2_timing
    return settings.timing


def current_hello(node: Node, hello: Hello) -> Hello:
    """`hello` with the feature level and the timings of the stored cluster entry."""
    cluster, upgrade = node.ledger.cluster, node.upgrade
    timing = upgrade.base_timing
    return replace(
        hello,
        versions=(cluster.level, LEVEL),
        # A node that ignores committed timings is safe only among others that do the same.
        timing_digest=digest(timing) + "/reset" * upgrade.resetting,
        watchdog_ms=timing.watchdog_ms if cluster.timing and not upgrade.resetting else None,
    )


class _LiveTiming:
    def __init__(self, env: Env) -> None:
        self._env = env

    def __getattr__(self, name: str) -> object:
        return getattr(self._env.timing, name)


def with_live_timing(settings: Settings, node: Node) -> Settings:
    """Settings whose `timing` always reads the values in force. Fencing by time depends on that."""
    return replace(settings, timing=cast(Timing, _LiveTiming(node.env)))
