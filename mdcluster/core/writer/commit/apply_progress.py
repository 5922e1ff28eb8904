"""The writer's record of which nodes have applied each commit, and their deadlines.

* The deadline for a commit starts when the first node that runs the array has applied it. So no
  node is fenced for a commit that no node can apply (docs/adr/fencing.md).
* A progress report restarts a node's deadline, because a dying disk can block md for minutes on all
  nodes at once. A daemon restart also restarts the deadline.
* A node that waits for a disk restarts its deadline without limit (`local/disk_waits.py`),
  unless its own fence may be the cause.
* A late node that still answers is fenced only if it delays writes, a sync or further commits.
"""

from collections.abc import Container, Iterable

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.messages import ApplyAck, PeerProgress
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import ZERO_VERSION, Incarnation, NodeId
from mdcluster.core.model.waits import DISK_WAIT_END, Wait, WaitCause
from mdcluster.core.rules.geometry import needs_sync
from mdcluster.core.writer.commit.pipeline import (
    UNAPPLIED_COMMITS_MAX,
    CommitStage,
    Pipeline,
    UnappliedCommit,
)

DEADLINE_EXTENSION_MAX_MS = 600_000
"""Longest extension of a node's deadline to apply a commit while all members answer its probes."""


class ApplyProgress:
    def __init__(self, env: Env, detector: FailureDetector) -> None:
        self._env = env
        self._detector = detector
        self._restarted_ms: dict[Incarnation, int] = {}

    def on_apply_ack(self, pipeline: Pipeline, sender: Incarnation, msg: ApplyAck) -> None:
        if msg.disk_error and not self._detector.is_being_cut_off(sender):
            pipeline.disk_waits[sender] = self._env.now_ms, msg.disk_error
            pipeline.apply_errors.pop(sender, None)
        if msg.version > pipeline.applied_by.get(sender, ZERO_VERSION):
            pipeline.applied_by[sender] = msg.version
            running_nodes = _running_nodes(pipeline)
            proves = sender in running_nodes or not running_nodes
            for commit in pipeline.unapplied:
                is_first = proves and commit.first_applied_ms is None
                if is_first and msg.version >= commit.entry.version:
                    commit.first_applied_ms = self._env.now_ms
        if pipeline.committed is not None and pipeline.committed.version == msg.version:
            pipeline.stored_by.add(sender.node)
        if msg.in_progress != ZERO_VERSION and (msg.problem or msg.disk_error):
            pipeline.applying_versions[sender] = msg.in_progress
        if msg.problem:
            pipeline.apply_errors[sender] = msg.problem
        elif msg.in_progress == ZERO_VERSION:
            pipeline.apply_errors.pop(sender, None)
        elif sender not in pipeline.apply_errors and not self._detector.is_marked_for_fencing(
            sender
        ):
            # Retries of a failed attempt do not count as progress.
            pipeline.progress_reported_ms[sender] = self._env.now_ms
            pipeline.applying_versions[sender] = msg.in_progress

    def on_restarted(self, incarnation: Incarnation, pipelines: Iterable[Pipeline]) -> None:
        self._restarted_ms[incarnation] = self._env.now_ms
        for pipeline in pipelines:
            pipeline.applied_by.pop(incarnation, None)
            pipeline.apply_errors.pop(incarnation, None)

    def lagging_nodes(self, pipeline: Pipeline, commit: UnappliedCommit) -> list[Incarnation]:
        return sorted(
            x
            for x in commit.must_apply
            if x not in self._detector.fenced
            and pipeline.applied_by.get(x, ZERO_VERSION) < commit.entry.version
        )

    def has_unapplied_stop(self, pipeline: Pipeline, incarnation: Incarnation) -> bool:
        pending = pipeline.entry if pipeline.stage is CommitStage.REPLICATING else None
        if (
            pending
            and _is_running_in(pipeline.previous_state, incarnation)
            and not _is_running_in(pending.state, incarnation)
        ):
            return True
        stops = (
            commit
            for commit in pipeline.unapplied
            if not _is_running_in(commit.entry.state, incarnation)
        )
        return any(incarnation in self.lagging_nodes(pipeline, commit) for commit in stops)

    def unanswered_departures(self, pipeline: Pipeline) -> dict[Incarnation, ArrayState]:
        """Return the nodes that have not applied the commit that ended their last join, each with
        the state before that commit."""
        return {
            x: commit.previous_state
            for commit in pipeline.unapplied
            if isinstance(commit.previous_state, ArrayState)
            for x in self.lagging_nodes(pipeline, commit)
            if x in commit.previous_state.running and x not in _running_nodes(pipeline)
        }

    def progress_of_others(
        self, pipeline: Pipeline, node: NodeId, harmless: Container[Incarnation] = ()
    ) -> PeerProgress:
        """Summarise the apply progress of all nodes but `node` and the `harmless` (locked out).

        A node that has applied less than `node` is behind even while it applies the newest commit.
        A member that the commit drops may still be its last copy, whose gate stays open."""
        behind = {x for commit in pipeline.unapplied for x in self.lagging_nodes(pipeline, commit)}
        others = [x for x in behind if x.node != node and x not in harmless]
        newest = pipeline.committed.version if pipeline.committed else ZERO_VERSION
        asker = self._env.me if node == self._env.me.node else self._detector.incarnations.get(node)
        own = pipeline.applied_by.get(asker, ZERO_VERSION) if asker else ZERO_VERSION
        if any(
            pipeline.applying_versions.get(incarnation, ZERO_VERSION) < newest
            or pipeline.applied_by.get(incarnation, ZERO_VERSION) < own
            for incarnation in others
        ):
            return PeerProgress.BEHIND
        return PeerProgress.APPLYING if others else PeerProgress.DONE

    def is_late(self, pipeline: Pipeline, incarnation: Incarnation) -> bool:
        """Return whether the incarnation has missed its deadline for the oldest pending commit."""
        if not pipeline.unapplied or incarnation not in self.lagging_nodes(
            pipeline, pipeline.unapplied[0]
        ):
            return False
        first_ms = pipeline.unapplied[0].first_applied_ms
        if first_ms is None:
            return False
        now_ms = self._env.now_ms
        since_ms = max(
            first_ms,
            self._restarted_ms.get(incarnation, 0),
            self._detector.reprieved_ms.get(incarnation, 0),
            pipeline.disk_waits.get(incarnation, (0, ""))[0],
        )
        heard_ms = min(
            pipeline.progress_reported_ms.get(incarnation, 0), since_ms + DEADLINE_EXTENSION_MAX_MS
        )
        return now_ms - max(since_ms, heard_ms) > self._env.timing.apply_deadline_ms

    def must_be_evicted(self, pipeline: Pipeline, incarnation: Incarnation) -> bool:
        """Return whether the incarnation is late, and is dead or delays I/O or further commits."""
        if not self.is_late(pipeline, incarnation):
            return False
        return _delays_progress(pipeline) or self._detector.died_after_leaving(incarnation)

    def why_late(self, pipeline: Pipeline) -> str | None:
        """Describe the nodes that are late, silent or failing to apply a commit, or return None."""
        missing = self.lagging_nodes(pipeline, pipeline.unapplied[0]) if pipeline.unapplied else []
        if awaiting := [x for x in missing if self._disk_error(pipeline, x)]:
            return "; ".join(self._wait_record(pipeline, x, "").text for x in awaiting)
        silent = []
        if missing and pipeline.unapplied[0].first_applied_ms is None:  # no deadline has started
            failing = [
                self._wait_record(pipeline, x, "").text
                for x in missing
                if x in pipeline.apply_errors
            ]
            if failing:
                return f"{'; '.join(failing)}; see --why on {self._env.name}"
            silent = [x for x in missing if x != self._env.me and self._detector.is_silent(x)]
        late = silent or [x for x in missing if self.is_late(pipeline, x)]
        if not late:
            return None
        text = "; ".join(self._wait_record(pipeline, incarnation, "").text for incarnation in late)
        may_fence = _delays_progress(pipeline) and any(map(self._detector.can_spare, late))
        fenced = ", or the node is fenced" if silent or may_fence else ""
        ends = f"it goes on when that is done{fenced}: see --why on {self._env.name}"
        return f"{text}; {ends}"

    def waits(self, pipeline: Pipeline, commit: UnappliedCommit) -> list[Wait]:
        waits = []
        for incarnation in self.lagging_nodes(pipeline, commit):
            has_deadline = commit.first_applied_ms is not None and _delays_progress(pipeline)
            ends = "the node has applied the change"
            if self._disk_error(pipeline, incarnation):
                ends = DISK_WAIT_END
            elif has_deadline and not self._detector.can_spare(incarnation):
                ends += "; it is not fenced, since the quorum needs its vote"
            elif has_deadline or incarnation in self._detector.fencing:
                ends += " or is fenced"
            waits.append(self._wait_record(pipeline, incarnation, ends))
        return waits

    def _disk_error(self, pipeline: Pipeline, incarnation: Incarnation) -> str | None:
        at_ms, error = pipeline.disk_waits.get(incarnation, (0, None))
        return error if self._env.now_ms - at_ms < self._env.timing.suspect_ms * 2 else None

    def _wait_record(self, pipeline: Pipeline, incarnation: Incarnation, ends: str) -> Wait:
        name = self._env.name_of(incarnation.node)
        why = pipeline.apply_errors.get(incarnation) or "has not applied the change"
        if trouble := self._detector.storage_error_of(incarnation.node):
            why = f"has not stored the change: {trouble}"
        heard_ms = pipeline.progress_reported_ms.get(incarnation)
        lately_ms = self._env.now_ms - self._env.timing.apply_deadline_ms
        is_at_work = heard_ms is not None and heard_ms > lately_ms
        if is_at_work and incarnation not in pipeline.apply_errors:
            why = "is still applying the change; md may be waiting for an unresponsive disk"
        if error := self._disk_error(pipeline, incarnation):
            why = f"waits for a disk to apply the change: {error}"
        return Wait(pipeline.key, WaitCause.APPLY, f"{name} {why}", (name,), ends)


def blocks_writes(before: ArrayState | ClusterState | None, commit: UnappliedCommit) -> bool:
    """Return whether a node may suspend writes until all nodes have applied this commit."""
    after = commit.entry.state
    if commit.proposal is None or not (
        isinstance(before, ArrayState) and isinstance(after, ArrayState)
    ):
        return True  # without an earlier state from this term, assume that writes are suspended
    return (
        not {m.device for m in before.writable} <= {m.device for m in after.writable}
        or not set(after.running) <= set(before.running)
        or (before.sync is not None and after.sync is None)
        or (before.readonly, before.size_sectors) != (after.readonly, after.size_sectors)
    )


def _delays_progress(pipeline: Pipeline) -> bool:
    """Return whether the unapplied commits delay writes or a sync, or have reached their limit."""
    state = pipeline.committed.state if pipeline.committed else None
    repair = (
        isinstance(state, ArrayState) and not state.sync_blocked and needs_sync(state) is not None
    )
    return pipeline.blocks_writes or repair or len(pipeline.unapplied) >= UNAPPLIED_COMMITS_MAX


def _is_running_in(state: ArrayState | ClusterState | None, incarnation: Incarnation) -> bool:
    return isinstance(state, ArrayState) and incarnation in state.running


def _running_nodes(pipeline: Pipeline) -> tuple[Incarnation, ...]:
    newest = pipeline.committed.state if pipeline.committed else None
    return newest.running if isinstance(newest, ArrayState) else ()
