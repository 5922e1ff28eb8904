"""The writer's record of the nodes that are starting one array after another.

After a takeover or a boot, that keeps a node's CPU busy, and its other work queues up. Only a
completed start counts as progress, so starts that hang or keep failing delay nothing for long.
"""

from collections.abc import Iterable
from typing import Final

from mdcluster.core.env import Env
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import ZERO_VERSION, CommitVersion, Incarnation
from mdcluster.core.writer.commit.pipeline import Pipeline, UnappliedCommit

PROGRESS_LASTS_MS: Final = 5000


class StartProgress:
    def __init__(self, env: Env) -> None:
        self._env = env
        self._completed_ms: dict[Incarnation, int] = {}

    def on_applied(self, pipeline: Pipeline, node: Incarnation, version: CommitVersion) -> None:
        """Call this before the pipeline records that the node has applied `version`."""
        if any(start.entry.version <= version for start in _pending_starts(pipeline, node)):
            self._completed_ms[node] = self._env.now_ms

    def has_just_started(self, node: Incarnation) -> bool:
        at_ms = self._completed_ms.get(node)
        return at_ms is not None and self._env.now_ms - at_ms < PROGRESS_LASTS_MS

    def is_busy(self, node: Incarnation, pipelines: Iterable[Pipeline]) -> bool:
        """Return whether the node has just started an array, and has another one to start."""
        return self.has_just_started(node) and any(_pending_starts(x, node) for x in pipelines)


def starting_nodes(
    before: ArrayState | ClusterState | None, after: ArrayState | ClusterState
) -> frozenset[Incarnation]:
    """Return the nodes on which a commit starts an array for applications, not just for a sync."""
    if not isinstance(after, ArrayState) or after.sync_only:
        return frozenset()
    return frozenset(after.running).difference(
        before.running if isinstance(before, ArrayState) else ()
    )


def _pending_starts(pipeline: Pipeline, node: Incarnation) -> list[UnappliedCommit]:
    applied = pipeline.applied_by.get(node, ZERO_VERSION)
    return [x for x in pipeline.unapplied if node in x.starts_on and applied < x.entry.version]
