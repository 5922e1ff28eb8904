"""The writer's side of upgrades and of changes of timings. `upgrade.py` lists the rules."""

from collections.abc import Callable

from mdcluster.core.env import Env
from mdcluster.core.joint_timing import JointTiming, committed_values
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.changes import Reconfigure
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.ids import CLUSTER_KEY, ZERO_VERSION, NodeId
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.upgrade import Upgrade
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline


class UpgradeReconciler:
    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        upgrade: Upgrade,
        detector: FailureDetector,
        cluster_pipeline: Callable[[], Pipeline],
        resend_commits: Callable[[NodeId], None],
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._upgrade = upgrade
        self._detector = detector
        self._cluster_pipeline = cluster_pipeline
        self._resend_commits = resend_commits
        self.refusal = upgrade.refusal
        self._timings: tuple[object, ...] = ()  # the timings of the newest cluster entry
        self._timings_version = ZERO_VERSION  # this term's first commit that has `_timings`
        self._old_leases_end_ms: int | None = None  # when leases granted under the old timings end

    def on_cluster_entry(self) -> None:
        cluster, version = self._stable_state.cluster, self._stable_state.version(CLUSTER_KEY)
        if (stored := (cluster.timing, cluster.next_timing)) != self._timings:
            self._timings, self._timings_version, self._old_leases_end_ms = stored, version, None

    def next_step(self) -> Reconfigure | None:
        pipeline, cluster = self._cluster_pipeline(), self._stable_state.cluster
        busy = pipeline.queue or pipeline.proposal or pipeline.unapplied
        if busy or pipeline.stage is not CommitStage.IDLE:
            return None
        if cluster.next_timing:
            return (
                Reconfigure(cluster.level, cluster.next_timing)
                if self._may_drop_old_timings()
                else None
            )
        for level in range(MAX_FEATURE_LEVEL, cluster.level, -1):
            if not self._upgrade.nodes_below_level(level):
                return Reconfigure(level, committed_values(self._upgrade.timing_before_change))
        if (
            cluster.timing in ((), self._upgrade.configured_timing)
            or self._upgrade.nodes_with_other_timing()
        ):
            return None
        change = Reconfigure(cluster.level, cluster.timing, self._upgrade.configured_timing)
        return change if self._all_stored_timings() else None

    def _may_drop_old_timings(self) -> bool:
        if not self._all_stored_timings():
            return False
        if self._old_leases_end_ms is None:
            timing = self._upgrade.committed_timing
            assert isinstance(timing, JointTiming)
            self._old_leases_end_ms = self._env.now_ms + timing.all_leases_expired_ms
        return self._env.now_ms >= self._old_leases_end_ms

    def _all_stored_timings(self) -> bool:
        return all(
            self.has_stored_timings(node) for node in sorted(self._upgrade.voters_and_array_users())
        )

    def has_stored_timings(self, node: NodeId) -> bool:
        """Return whether `node` has acknowledged the committed timings, and resend them if not."""
        pipeline = self._cluster_pipeline()
        stored = node in pipeline.stored_by or any(
            x.node == node and version >= self._timings_version
            for x, version in pipeline.applied_by.items()
        )
        if not stored and self._detector.alive(node):
            self._resend_commits(node)
        return stored
