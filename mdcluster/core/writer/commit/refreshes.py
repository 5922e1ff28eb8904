"""Writing superblocks again although nothing has changed."""

from bisect import bisect_right
from collections.abc import Callable

from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ArrayId,
)
from mdcluster.core.writer.commit.admission import Admission
from mdcluster.core.writer.commit.evaluation import committed_state
from mdcluster.core.writer.commit.pipeline import Pipeline
from mdcluster.core.writer.commit.queues import Queues
from mdcluster.core.writer.commit.shared import Part, Shared


class Refreshes(Part):
    def __init__(self, shared: Shared, admission: Admission, queues: Queues) -> None:
        super().__init__(shared)
        self._admission = admission
        self._queues = queues

    def on_superblock_timer(self, key: str) -> None:
        pipeline = self.pipelines.get(key)
        if pipeline is not None and pipeline.committed is not None:
            pipeline.rewrite_superblocks = True
            self._queues.advance(pipeline)

    def rewrite_superblocks(self, is_wanted: Callable[[str], bool]) -> None:
        for pipeline in list(self.pipelines.values()):
            if is_wanted(pipeline.key):
                self._rewrite_superblocks(pipeline)

    def _rewrite_superblocks(self, pipeline: Pipeline) -> None:
        if pipeline.committed and isinstance(pipeline.committed.state, ArrayState):
            pipeline.rewrite_superblocks = True
            self._queues.advance(pipeline)

    def refresh_superblocks(self) -> None:
        """Refresh the superblocks of the next array, round robin. An array in use also
        gets a new commit version. Application writes cause no commits, so an old copy of a member
        would otherwise look current."""
        keys = sorted(key for key in self.pipelines if key != CLUSTER_KEY)
        if keys:
            key = keys[bisect_right(keys, self.memory.last_refreshed_array) % len(keys)]
            self.memory.last_refreshed_array = key
            self._refresh_array(self.pipelines[key])

    def _refresh_array(self, pipeline: Pipeline) -> None:
        state = committed_state(pipeline)
        in_use = isinstance(state, ArrayState) and state.running and not state.readonly
        if in_use and not self._admission.has_pending(pipeline, changes.BumpEventCount):
            self._admission.propose_internal(changes.BumpEventCount(ArrayId(pipeline.key)))
        else:
            self._rewrite_superblocks(pipeline)
