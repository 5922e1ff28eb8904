"""The writer's commit pipelines: one per entry, all running in parallel.

A proposal passes these steps: queue -> optional prepare round (`rounds.py`) -> replication, until a
quorum has stored it (committed) -> superblock writes -> `ApplyEntry` -> `UnblockWrites` -> reply.

Safety:

* A committed change is never undone. A new writer takes the newest version of each entry from a
  quorum of votes, which overlaps the quorum that stored the change. As in Raft, only entries of the
  current term count as committed, so the writer commits each again before it accepts proposals.
* A voter change keeps that overlap. It moves one vote, so a quorum of either the old or the new set
  may commit it. It starts only after the cluster entry has been committed in this term.
* No node reads an outdated member. Blocked writes wait for `UnblockWrites`, which is sent only when
  every incarnation that runs the array has applied the commit or is fenced. A restarted daemon must
  apply the newest commit again. Spectators and nodes that do not run the array delay nothing.
* A proposal takes effect once. Each entry lists its last `RECENT_PROPOSALS_MAX` proposal IDs. The
  writer also remembers its refusals, because a retry may cross the refusal on the network.
* Event counts never decrease. If an adopted array's count is too high for this term, the writer
  steps down, and the proposer retries in a higher term.

A failed superblock write fails the member, not the commit (but see `former_writers.py` and
`write_paths.py`). Messages are resent with backoff until they are answered. A released array gets
no `UnblockWrites`, and `--release` returns only when the cluster entry has the array's tombstone.
"""

from collections.abc import Callable, Iterable

from mdcluster.core.env import Env
from mdcluster.core.events import SuperblocksWritten
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.messages import (
    ApplyAck,
    ReplicateAck,
)
from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState, LeaveRecord
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Answer, Refusal
from mdcluster.core.quorum.election import Election
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.writer.commit import superblock_pacer
from mdcluster.core.writer.commit.admission import Admission, entry_key_of
from mdcluster.core.writer.commit.apply_progress import ApplyProgress
from mdcluster.core.writer.commit.blank_slots import BlankSlots
from mdcluster.core.writer.commit.catch_up import CatchUp
from mdcluster.core.writer.commit.evaluation import ProposalEvaluator, committed_state
from mdcluster.core.writer.commit.pipeline import CommitStage, Pipeline, Proposal
from mdcluster.core.writer.commit.queues import KEPT_PROPOSAL_IDS_MAX, Queues
from mdcluster.core.writer.commit.refreshes import Refreshes
from mdcluster.core.writer.commit.replication import Replication
from mdcluster.core.writer.commit.replies import REFUSALS_KEPT_MAX, Replies
from mdcluster.core.writer.commit.resends import REPLY_ALLOWANCE_MS, Resends
from mdcluster.core.writer.commit.shared import CommitHooks, Shared
from mdcluster.core.writer.commit.start_progress import StartProgress
from mdcluster.core.writer.commit.superblock_writes import (
    SUPERBLOCK_RETRY_MAX_MS,
    SUPERBLOCK_TIMER,
    SuperblockWrites,
)
from mdcluster.core.writer.commit.unblocking import Unblocking
from mdcluster.core.writer.memory import WriterMemory

__all__ = [
    "KEPT_PROPOSAL_IDS_MAX",
    "REFUSALS_KEPT_MAX",
    "REPLY_ALLOWANCE_MS",
    "SUPERBLOCK_RETRY_MAX_MS",
    "SUPERBLOCK_TIMER",
    "CommitHooks",
    "Commits",
    "entry_key_of",
]


class Commits:
    """The front of the pipelines. Each job is in a private module of this package."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        election: Election,
        detector: FailureDetector,
        hooks: CommitHooks,
        memory: WriterMemory,
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self.applied = ApplyProgress(env, detector)
        shared = Shared(env, stable_state, election, detector, hooks, memory, self.applied)
        self._shared = shared
        self.pipelines = shared.pipelines
        self.starts = StartProgress(env, self.pipelines)
        self.blank_slots = BlankSlots(env, stable_state)
        self.evaluator = ProposalEvaluator(
            env,
            stable_state,
            detector,
            pipelines=lambda: self.pipelines,
            lagging_nodes=self.applied.lagging_nodes,
            progress=hooks.progress,
            upgrade=hooks.upgrade,
            has_reachable_quorum=hooks.keeps_quorum,
            blank_slots=self.blank_slots,
        )
        self._replies = Replies(shared)
        self._resends = Resends(shared)
        self._unblocking = Unblocking(shared, self._replies, self._resends, self.advance)
        self._catch_up = CatchUp(shared, self._resends, self._unblocking)
        self._superblocks = SuperblockWrites(
            shared, self._resends, self._unblocking, self.blank_slots
        )
        self._replication = Replication(shared, self._replies, self._resends, self._superblocks)
        self._queues = Queues(
            shared, self._replies, self._replication, self._superblocks, self.evaluator
        )
        self._admission = Admission(
            shared, self._replies, self._queues, self._superblocks, self.evaluator
        )
        self._refreshes = Refreshes(shared, self._admission, self._queues)
        self.outages = self._superblocks.outages

    def recommit(self, newest: Iterable[Entry]) -> None:
        self._replication.recommit(newest)

    def close(self) -> None:
        self._shared.cached_digest = None
        self._env.timers.cancel_all("commit")
        self._env.timers.cancel_all(SUPERBLOCK_TIMER)
        self._env.timers.cancel((superblock_pacer.TIMER,))

    def propose_internal(self, change: changes.Change) -> None:
        self._admission.propose_internal(change)

    def is_pending(self, pipeline: Pipeline, change: changes.Change) -> bool:
        return self._admission.is_pending(pipeline, change)

    def has_own_start_or_stop(self, pipeline: Pipeline) -> bool:
        return self._admission.has_own_start_or_stop(pipeline)

    def has_pending(self, pipeline: Pipeline, kind: type) -> bool:
        return self._admission.has_pending(pipeline, kind)

    def propose(self, proposal: Proposal) -> None:
        self._admission.propose(proposal)

    def capacity_refusal(self, pipeline: Pipeline | None) -> Refusal | None:
        return self._admission.capacity_refusal(pipeline)

    def answer(self, proposal: Proposal, answer: Answer) -> None:
        self._replies.answer(proposal, answer)

    def advance(self, pipeline: Pipeline) -> None:
        self._queues.advance(pipeline)

    def round_done(
        self,
        pipeline: Pipeline,
        running_nodes: tuple[Incarnation, ...],
        first: Iterable[changes.ArrayChange] = (),
    ) -> bool:
        return self._queues.round_done(pipeline, running_nodes, first)

    def round_failed(self, pipeline: Pipeline, answer: Answer) -> None:
        self._queues.round_failed(pipeline, answer)

    def previous_voters(self, pipeline: Pipeline) -> ClusterState:
        return self._replication.previous_voters(pipeline)

    def on_replicate_ack(self, node: NodeId, msg: ReplicateAck) -> None:
        self._replication.on_replicate_ack(node, msg)

    def on_gate_opened(self) -> None:
        self._superblocks.on_gate_opened()

    def put_first(self, arrays: Iterable[ArrayId]) -> None:
        """Let the commits of these arrays overtake others, because writes wait for them."""
        self._superblocks.put_first(arrays)

    def start_paced_writes(self) -> None:
        self._superblocks.start_paced_writes()

    def on_superblocks_written(self, ev: SuperblocksWritten) -> None:
        self._superblocks.on_superblocks_written(ev)

    def on_superblock_timer(self, key: str) -> None:
        self._refreshes.on_superblock_timer(key)

    def on_apply_ack(self, sender: Incarnation, msg: ApplyAck) -> None:
        self.starts.on_applied(msg.key, sender, msg.version)
        self._unblocking.on_apply_ack(sender, msg)

    def unblock_before_fence(self, pipeline: Pipeline) -> None:
        self._unblocking.unblock_before_fence(pipeline)

    def on_sync_quiesced(self, array: ArrayId) -> None:
        pipeline = self.pipelines.get(array)
        if pipeline is not None and pipeline.unapplied:
            self._unblocking.try_unblock(pipeline)

    def on_fenced(self) -> None:
        for pipeline in list(self.pipelines.values()):
            self._unblocking.try_unblock(pipeline)

    def note_leave_record(self, pipeline: Pipeline, record: LeaveRecord) -> None:
        self._unblocking.note_leave_record(pipeline, record)

    def rewrite_superblocks(self, is_wanted: Callable[[str], bool]) -> None:
        self._refreshes.rewrite_superblocks(is_wanted)

    def refresh_superblocks(self) -> None:
        self._refreshes.refresh_superblocks()

    def on_timer(self, key: str) -> None:
        pipeline = self.pipelines.get(key)
        if pipeline is None:
            return
        if pipeline.stage is CommitStage.REPLICATING and pipeline.entry is not None:
            self._replication.send_replicate(pipeline)
            self._replication.try_commit(pipeline, pipeline.entry)
        elif pipeline.stage is CommitStage.WRITING_SUPERBLOCKS:
            self._superblocks.write(pipeline)
        elif pipeline.unapplied:
            self._unblocking.resend_or_evict(pipeline)
        elif pipeline.stage is CommitStage.IDLE:
            return
        self._resends.set_timer(pipeline, restart=False)

    def has_unapplied_readonly(self, array: ArrayId, incarnation: Incarnation) -> bool:
        pipeline, entry = self.pipelines.get(array), self._stable_state.entries.get(array)
        if pipeline is None or entry is None or not isinstance(entry.state, ArrayState):
            return False
        return (
            entry.state.readonly
            and pipeline.applied_by.get(incarnation, ZERO_VERSION) < entry.version
        )

    def has_unapplied_stop(self, array: ArrayId, incarnation: Incarnation) -> bool:
        pipeline = self.pipelines.get(array)
        return pipeline is not None and self.applied.has_unapplied_stop(pipeline, incarnation)

    def on_restarted(self, incarnation: Incarnation) -> None:
        self._unblocking.on_restarted(incarnation)

    def expected_digest(self) -> int:
        return self._catch_up.expected_digest()

    def has_caught_up(self, reported: int) -> bool:
        return self._catch_up.has_caught_up(reported)

    def committed_arrays(self) -> list[tuple[Pipeline, ArrayState]]:
        states = ((pipeline, committed_state(pipeline)) for pipeline in self.pipelines.values())
        return [(pipeline, state) for pipeline, state in states if isinstance(state, ArrayState)]

    def on_digest(self, node: NodeId, reported: int) -> None:
        self._catch_up.on_digest(node, reported)

    def catch_up(self, node: NodeId) -> None:
        self._catch_up.catch_up(node)
