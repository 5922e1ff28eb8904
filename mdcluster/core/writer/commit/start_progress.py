"""The writer's record of the nodes that are working through a queue of starts.

After a takeover or a boot, that keeps a node's CPU busy, and its other work queues up. Only a
successful start counts as progress, so starts that hang or fail delay no round for long.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import StartArray
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.failover import Mode, Stage
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION, CommitVersion, Incarnation
from mdcluster.core.writer.commit.evaluation import committed_state
from mdcluster.core.writer.commit.pipeline import Pipeline

GAP_MAX_MS: Final = 5000
"""A series of starts ends when none has completed for this long."""
SERIES_MAX_MS: Final = 60_000
"""Later starts of a series no longer count, so that an endless one starves no other work."""
BUSY_MAX_MS: Final = 120_000
"""The writer counts as busy with its own starts for at most this long."""


@dataclass(slots=True)
class _Series:
    """Starts that one node has completed in close succession."""

    began_ms: int
    latest_ms: int


class StartProgress:
    def __init__(self, env: Env, pipelines: Mapping[str, Pipeline]) -> None:
        self._env, self._pipelines = env, pipelines
        self._series: dict[Incarnation, _Series] = {}
        self._busy_since_ms: int | None = None
        self._looked_ms: int | None = None

    def on_applied(self, key: str, node: Incarnation, version: CommitVersion) -> None:
        """Call this before the pipeline records that the node has applied `version`."""
        pipeline = self._pipelines.get(key)
        if pipeline is None or _pending_start(pipeline, node) != version:
            return
        now_ms, series = self._env.now_ms, self._series.get(node)
        if series and now_ms - series.latest_ms < GAP_MAX_MS:
            series.latest_ms = now_ms
        elif any(one != key for one in self._arrays_to_start(node)):
            self._series[node] = _Series(now_ms, now_ms)

    def last_progress_ms(self, node: Incarnation) -> int:
        """Return when the node last completed a start of a series, or 0 if it never has."""
        series = self._series.get(node)
        return min(series.latest_ms, series.began_ms + SERIES_MAX_MS) if series else 0

    def is_writer_busy(self) -> bool:
        """Return whether this node is starting several arrays or failovers, and has not been at it
        for too long. The reconciler asks after each commit, so it sees when those starts begin."""
        now_ms = self._env.now_ms
        if self._looked_ms != now_ms:  # One look serves all the arrays of a step.
            starts = {*self._arrays_to_start(self._env.me), *self._own_starting_failovers()}
            starts.update(self._own_proposed_starts())
            if len(starts) < 2:
                self._busy_since_ms = None
            elif self._busy_since_ms is None:
                self._busy_since_ms = now_ms
            self._looked_ms = now_ms
        return self._busy_since_ms is not None and now_ms - self._busy_since_ms < BUSY_MAX_MS

    def _arrays_to_start(self, node: Incarnation) -> Iterator[str]:
        pipelines = self._pipelines.items()
        return (key for key, one in pipelines if one.unapplied and _pending_start(one, node))

    def _own_proposed_starts(self) -> Iterator[str]:
        """Yield the arrays whose activation here is not committed yet."""
        for key, pipeline in self._pipelines.items():
            for proposal in filter(None, (pipeline.proposal, *pipeline.queue)):
                match proposal.change:
                    case StartArray(node=self._env.me.node, sync_only=False):
                        yield key

    def _own_starting_failovers(self) -> Iterator[str]:
        """Yield the first array of each failover that has it here, but no services yet."""
        cluster = committed_state(self._pipelines[CLUSTER_KEY])  # A new writer has none yet.
        for failover in cluster.failovers if isinstance(cluster, ClusterState) else ():
            stage = failover.ownership.stage if failover.ownership else Stage.STARTING
            if stage is Stage.STARTING and failover.mode is Mode.AUTOMATIC:
                pipeline = self._pipelines.get(failover.key)
                state = committed_state(pipeline) if pipeline else None
                if state and self._env.me in starting_nodes(None, state):
                    yield failover.key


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
    """Return the commit that starts the array on the node, unless that is done or has failed.
    A wait for a disk does not count, since a busy node's probes of its disks are late too."""
    if node in pipeline.apply_errors:
        return None
    applied = pipeline.applied_by.get(node, ZERO_VERSION)
    starts = (one.entry.version for one in pipeline.unapplied if node in one.starts_on)
    return next((version for version in starts if version > applied), None)
