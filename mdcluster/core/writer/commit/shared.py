"""The state that all stages of the commit pipelines use."""

from dataclasses import dataclass, field
from typing import Protocol

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    ArrayEntry,
    ClusterState,
    Entry,
)
from mdcluster.core.model.ids import (
    CommitVersion,
    DeviceId,
    Incarnation,
)
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.writer.commit.apply_progress import ApplyProgress
from mdcluster.core.writer.commit.pipeline import Pipeline, Proposal
from mdcluster.core.writer.former_writers import FormerWriters
from mdcluster.core.writer.memory import WriterMemory
from mdcluster.core.writer.upgrade_reconciler import UpgradeReconciler


class CommitHooks(Protocol):
    """The parts of the writer's term that a commit consults or notifies. See `WriterTerm`."""

    former_writers: FormerWriters
    upgrade: UpgradeReconciler

    def progress(self, state: ArrayState) -> changes.Checkpoint | None: ...  # of a sync
    def keeps_quorum(self, voters: ClusterState) -> bool: ...
    def stop_unowned_sync(self, proposal: Proposal) -> str | None: ...
    def start_round(self, pipeline: Pipeline, proposal: Proposal) -> bool: ...
    def on_committed(self, before: ArrayState, entry: ArrayEntry) -> None: ...
    def on_ready(self) -> None: ...
    def seek_write_path(
        self, state: ArrayState, version: CommitVersion, *, for_failure: bool = False
    ) -> bool: ...
    def superblock_failed(
        self, state: ArrayState, device: DeviceId, why: str, kind: changes.FailureKind | None
    ) -> None: ...
    def is_harmless(self, state: ArrayState, incarnation: Incarnation) -> bool: ...  # cannot write
    def may_unblock(self, state: ArrayState) -> bool: ...
    def on_applied_everywhere(self, entry: Entry) -> None: ...
    def on_cannot_apply(self, entry: Entry, why: str) -> None: ...


@dataclass(slots=True)
class Shared:
    env: Env
    stable_state: StableState
    election: Election
    detector: FailureDetector
    hooks: CommitHooks
    memory: WriterMemory
    applied: ApplyProgress
    pipelines: dict[str, Pipeline] = field(default_factory=dict)
    recommits: set[str] = field(default_factory=set)  # entries not yet committed in this term
    cached_digest: int | None = None  # None after a commit or an unblocking


class Part:
    """One job of `Commits`."""

    def __init__(self, shared: Shared) -> None:
        self.shared = shared
        self.env = shared.env
        self.stable_state = shared.stable_state
        self.election = shared.election
        self.detector = shared.detector
        self.hooks = shared.hooks
        self.memory = shared.memory
        self.applied = shared.applied
        self.pipelines = shared.pipelines


def pending_proposals(pipeline: Pipeline) -> list[Proposal]:
    """Return the unanswered proposals, except a `BumpEventCount` that is already committed."""
    applied = (c.proposal for c in pipeline.unapplied if not c.is_version_bump)
    proposals = [*pipeline.queue, pipeline.proposal, *applied, *pipeline.awaiting_tombstone]
    return [a for a in proposals if a is not None]


def is_starting_or_stopping(pipeline: Pipeline) -> bool:
    """Return whether a start or stop may be under way, including one of an earlier writer."""
    return any(commit.proposal is None for commit in pipeline.unapplied) or any(
        isinstance(one.change, changes.StartArray | changes.StopArray)
        for one in pending_proposals(pipeline)
    )


def is_still_queued(proposal: Proposal, pipeline: Pipeline) -> bool:
    """Return whether the proposal is queued, and is not a `ReleaseArray` (which counts as done)."""
    return proposal in pipeline.queue and not isinstance(proposal.change, changes.ReleaseArray)
