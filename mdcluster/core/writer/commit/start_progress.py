"""The writer's record of the nodes that are working through a queue of array starts.

After a takeover or a boot, that keeps a node's CPU busy, and its other work queues up. Only a
successful start counts as progress, so starts that hang or fail delay nothing for long.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, Incarnation
from mdcluster.core.writer.commit.pipeline import Pipeline

GAP_MAX_MS: Final = 5000
"""A series of starts ends when none has completed for this long."""
SERIES_MAX_MS: Final = 60_000
"""Later starts of a series no longer count, so that an endless one starves no other work."""


@dataclass(slots=True)
class _Series:
    """Starts that one node has completed in close succession."""

    began_ms: int
    latest_ms: int
    has_more: bool  # another start was waiting when the latest one completed

    @property
    def progress_ms(self) -> int:
        return min(self.latest_ms, self.began_ms + SERIES_MAX_MS)


class StartProgress:
    def __init__(self, env: Env, pipelines: Mapping[str, Pipeline]) -> None:
        self._env, self._pipelines = env, pipelines
        self._series: dict[Incarnation, _Series] = {}

    def on_applied(self, key: str, node: Incarnation, version: CommitVersion) -> None:
        """Call this before the pipeline records that the node has applied `version`."""
        pipeline = self._pipelines.get(key)
        if pipeline is None or _pending_start(pipeline, node) != version:
            return
        others = (one for one in self._pipelines.values() if one is not pipeline)
        has_more = any(_pending_start(one, node) for one in others)
        now_ms, series = self._env.now_ms, self._series.get(node)
        if series and now_ms - series.latest_ms < GAP_MAX_MS:
            series.latest_ms, series.has_more = now_ms, has_more
        elif has_more:
            self._series[node] = _Series(now_ms, now_ms, has_more)

    def last_progress_ms(self, node: Incarnation) -> int:
        """Return when the node last completed a start of a series, or 0 if it never has."""
        series = self._series.get(node)
        return series.progress_ms if series else 0

    def is_busy(self, node: Incarnation) -> bool:
        """Return whether the node has just started an array, and has another one to start."""
        series = self._series.get(node)
        is_recent = self._env.now_ms - self.last_progress_ms(node) < GAP_MAX_MS
        return series is not None and series.has_more and is_recent


def starting_nodes(
    before: ArrayState | ClusterState | None, after: ArrayState | ClusterState
) -> frozenset[Incarnation]:
    """Return the nodes on which a commit starts an array for applications, not just for a sync."""
    if not isinstance(after, ArrayState) or after.sync_only:
        return frozenset()
    return frozenset(after.running).difference(
        before.running if isinstance(before, ArrayState) else ()
    )


def _pending_start(pipeline: Pipeline, node: Incarnation) -> CommitVersion | None:
    """Return the commit that starts the array on the node, unless that is done or in trouble."""
    if node in pipeline.apply_errors or node in pipeline.disk_waits:
        return None
    applied = pipeline.applied_by.get(node, ZERO_VERSION)
    starts = (one.entry.version for one in pipeline.unapplied if node in one.starts_on)
    return next((version for version in starts if version > applied), None)
