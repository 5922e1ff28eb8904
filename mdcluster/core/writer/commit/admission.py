"""Admitting proposals to their queues, so that each takes effect once however often it is sent."""

from mdcluster.core.model import changes
from mdcluster.core.model.ids import (
    ARRAYS_MAX,
    CLUSTER_KEY,
    ZERO_VERSION,
)
from mdcluster.core.model.reasons import Code, Refusal, ReplyState, Waiting
from mdcluster.core.quorum.stable_state import tombstone_version
from mdcluster.core.writer.commit.evaluation import ProposalEvaluator
from mdcluster.core.writer.commit.pipeline import QUEUE_MAX, CommitStage, Pipeline, Proposal
from mdcluster.core.writer.commit.queues import Queues
from mdcluster.core.writer.commit.replies import Replies
from mdcluster.core.writer.commit.shared import Part, Shared, pending_proposals
from mdcluster.core.writer.commit.superblock_writes import SuperblockWrites


class Admission(Part):
    def __init__(
        self,
        shared: Shared,
        replies: Replies,
        queues: Queues,
        superblocks: SuperblockWrites,
        evaluator: ProposalEvaluator,
    ) -> None:
        super().__init__(shared)
        self._replies = replies
        self._queues = queues
        self._superblocks = superblocks
        self._evaluator = evaluator

    def propose_internal(self, change: changes.Change) -> None:
        """Propose a change on the writer's own behalf, unless an equal change is pending."""
        pipeline = self.pipelines.get(entry_key_of(change))
        if pipeline is None or self.is_pending(pipeline, change):
            return
        self.memory.proposal_serial += 1
        proposal = f"{self.env.me.boot_id}/{self.stable_state.term}/{self.memory.proposal_serial}"
        self.propose(Proposal(proposal, change, False, None))

    def is_pending(self, pipeline: Pipeline, change: changes.Change) -> bool:
        return any(a.change == change for a in pending_proposals(pipeline))

    def has_own_start_or_stop(self, pipeline: Pipeline) -> bool:
        own = (
            proposal.change for proposal in pending_proposals(pipeline) if proposal.origin is None
        )
        return any(isinstance(change, changes.StartArray | changes.StopArray) for change in own)

    def has_pending(self, pipeline: Pipeline, kind: type) -> bool:
        return any(isinstance(a.change, kind) for a in pending_proposals(pipeline))

    def propose(self, proposal: Proposal) -> None:
        if not self.election.ready:
            return  # the proposer will retry
        key = entry_key_of(proposal.change)
        pipeline = self.pipelines.get(key)
        if self._was_done_before_forget(proposal, pipeline):
            self._replies.answer(proposal, ReplyState.DONE)
            return
        if pipeline is not None and self._is_retry(pipeline, proposal):
            return
        if (refusal := self.memory.refusals.get(proposal.proposal_id)) is not None:
            self._replies.answer(proposal, refusal)
            return
        if term := self._evaluator.term_to_exceed(proposal.change):
            # The array's next commit version must exceed its event count, which needs a later term.
            self.election.raise_term(
                term, f"adopting an array whose event count needs a term above {term}"
            )
            return
        if refusal := self.capacity_refusal(pipeline):
            self._replies.answer(proposal, refusal)
            return
        pipeline = self.pipelines.setdefault(key, Pipeline(key))
        pipeline.queue.append(proposal)
        self._superblocks.on_queued(pipeline)
        self._queues.advance(pipeline)

    def capacity_refusal(self, pipeline: Pipeline | None) -> Refusal | None:
        if pipeline is None and len(self.pipelines) > ARRAYS_MAX:
            return Refusal(Code.LIMIT, f"a cluster can have at most {ARRAYS_MAX} arrays")
        if pipeline is not None and len(pipeline.queue) >= QUEUE_MAX:
            return Refusal(Code.BUSY, f"{QUEUE_MAX} changes are already queued; try again later")
        return None

    def _was_done_before_forget(self, proposal: Proposal, pipeline: Pipeline | None) -> bool:
        """Detect a retry of a proposal that succeeded before its array was forgotten."""
        if entry_key_of(proposal.change) == CLUSTER_KEY:
            return False
        if pipeline is None and isinstance(proposal.change, changes.ReleaseArray):
            return (
                tombstone_version(self.stable_state.cluster, proposal.change.array) != ZERO_VERSION
            )
        cluster = self.pipelines.get(CLUSTER_KEY)
        recent = cluster.committed.recent_proposals if cluster and cluster.committed else ()
        return proposal.proposal_id in recent

    def _is_retry(self, pipeline: Pipeline, proposal: Proposal) -> bool:
        """Return whether the proposal's ID is known. If so, the reply goes to the latest sender."""
        for known in pending_proposals(pipeline):
            if known.proposal_id == proposal.proposal_id:
                known.origin = proposal.origin
                if why := self._why_slow(pipeline) or self.applied.why_late(pipeline):
                    self._replies.answer(proposal, Waiting(why))
                return True
        committed = pipeline.committed
        if committed is None or proposal.proposal_id not in committed.recent_proposals:
            return False
        if not pipeline.unapplied and pipeline.stage is CommitStage.IDLE:
            self._replies.answer(proposal, ReplyState.DONE)
        elif pipeline.unapplied and pipeline.unapplied[-1].proposal is None:
            pipeline.unapplied[-1].proposal = proposal
        return True

    def _why_slow(self, pipeline: Pipeline) -> str | None:
        storing = pipeline.stage in (CommitStage.REPLICATING, CommitStage.WRITING_SUPERBLOCKS)
        if not storing or pipeline.resend_ms < self.env.timing.retry_max_ms:
            return None
        why = (
            f": {pipeline.stall_reason}"
            if pipeline.stage is CommitStage.WRITING_SUPERBLOCKS and pipeline.stall_reason
            else ""
        )
        return f"{pipeline.stage}{why}; see --why on {self.env.name}"


def entry_key_of(change: changes.Change) -> str:
    return CLUSTER_KEY if isinstance(change, changes.ClusterChange) else change.array
