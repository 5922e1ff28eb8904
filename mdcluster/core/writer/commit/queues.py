"""The first stages of a commit: a queued proposal is evaluated, prepared and made an entry."""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.model import changes
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import (
    RECENT_PROPOSALS_MAX,
    ZERO_VERSION,
    CommitVersion,
    Incarnation,
)
from mdcluster.core.model.reasons import (
    Answer,
    Refusal,
    ReplyState,
    Waiting,
)
from mdcluster.core.rules.join_epochs import numbered_in_term
from mdcluster.core.rules.old_copies import accept_old_copies, expire_old_copies
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.writer.commit.evaluation import ProposalEvaluator, committed_state
from mdcluster.core.writer.commit.pipeline import (
    QUEUE_MAX,
    UNAPPLIED_COMMITS_MAX,
    CommitStage,
    Pipeline,
    Proposal,
)
from mdcluster.core.writer.commit.replication import Replication
from mdcluster.core.writer.commit.replies import Replies
from mdcluster.core.writer.commit.shared import Part, Shared, is_still_queued, pending_proposals
from mdcluster.core.writer.commit.superblock_writes import SuperblockWrites

KEPT_PROPOSAL_IDS_MAX = 8  # per forgotten array, to recognise retries
ROLE_IS_MOVING_TEXT = "the writer role is moving to another node"
_CLAIMS_OR_ERASES = (
    changes.CreateArray,
    changes.AdoptArray,
    changes.AddMember,
    changes.ReAddMember,
    changes.RestoreSuperblocks,
    changes.EraseDevice,
)
"""The changes whose round writes to a disk, and so needs an open write gate."""


class Queues(Part):
    def __init__(
        self,
        shared: Shared,
        replies: Replies,
        replication: Replication,
        superblocks: SuperblockWrites,
        evaluator: ProposalEvaluator,
    ) -> None:
        super().__init__(shared)
        self._replies = replies
        self._replication = replication
        self._superblocks = superblocks
        self._evaluator = evaluator

    def advance(self, pipeline: Pipeline) -> None:
        while pipeline.stage is CommitStage.IDLE and self.election.ready:
            if (
                pipeline.rewrite_superblocks
                and pipeline.committed is not None
                and not _end_incarnation_is_next(pipeline)
            ):
                self._superblocks.begin(pipeline, pipeline.committed)
                return
            if not pipeline.queue or len(pipeline.unapplied) >= UNAPPLIED_COMMITS_MAX:
                return
            proposal = pipeline.queue.popleft()
            pipeline.proposal = proposal
            why = self._evaluator.retry_reason(pipeline, proposal.change)
            if why := why or self.hooks.stop_unowned_sync(proposal):  # the proposer will retry
                self._finish_without_commit(pipeline, Waiting(why))
                continue
            probed = Policy.PROBE_FIRST in policy_of(proposal.change)
            refusal = None if probed else self._evaluator.refusal(pipeline, proposal)
            if refusal:
                self._finish_without_commit(pipeline, refusal)
            elif why := self._wait_reason(pipeline, proposal.change):
                self._finish_without_commit(pipeline, Waiting(why))
            elif self.hooks.start_round(pipeline, proposal):
                pipeline.stage = CommitStage.ROUND
            else:
                self._commit_proposal(pipeline, ())

    def _wait_reason(self, pipeline: Pipeline, change: changes.Change) -> str | None:
        if isinstance(change, _CLAIMS_OR_ERASES):
            if not self.election.may_open_gate:
                return ROLE_IS_MOVING_TEXT
            if not self.election.has_lease:
                return "the new writer is waiting for its lease"
        why = self._evaluator.why_await_apply(pipeline, change)
        return why or self.hooks.former_writers.wait_reason(change)

    def _finish_without_commit(self, pipeline: Pipeline, answer: Answer) -> None:
        proposal, pipeline.proposal = pipeline.proposal, None
        if proposal is not None:
            self._replies.answer(proposal, answer)
        if pipeline.committed is None and not pipeline.queue and pipeline.entry is None:
            self.pipelines.pop(pipeline.key, None)  # the array was never created

    def round_done(
        self,
        pipeline: Pipeline,
        running_nodes: tuple[Incarnation, ...],
        first: Iterable[changes.ArrayChange] = (),
    ) -> bool:
        """Commit the proposal whose round succeeded. Return False if revalidation refuses it."""
        pipeline.stage = CommitStage.IDLE
        made = self._commit_proposal(pipeline, running_nodes, first)
        self.advance(pipeline)
        return made

    def round_failed(self, pipeline: Pipeline, answer: Answer) -> None:
        """End the proposal whose round has failed. A closed write gate may be the only cause, so
        the proposer is then told to ask again."""
        if isinstance(answer, Refusal) and self.election.transfer_target is not None:
            answer = Waiting(ROLE_IS_MOVING_TEXT)
        pipeline.stage = CommitStage.IDLE
        self._finish_without_commit(pipeline, answer)
        self.advance(pipeline)

    def _commit_proposal(
        self,
        pipeline: Pipeline,
        running_nodes: tuple[Incarnation, ...],
        first: Iterable[changes.ArrayChange] = (),
    ) -> bool:
        proposal = pipeline.proposal
        assert proposal is not None
        assert not self.shared.recommits, "a change must follow the recommit of every entry"
        result = self._evaluator.evaluate(pipeline, proposal, running_nodes, first)
        if isinstance(result, Refusal):
            self._finish_without_commit(pipeline, result)
            return False
        before = committed_state(pipeline)
        if result is before and Policy.COMMIT_EVEN_IF_NOOP not in policy_of(proposal.change):
            if isinstance(before, ArrayState) and before.released:
                pipeline.proposal = None
                pipeline.awaiting_tombstone = [*pipeline.awaiting_tombstone, proposal][-QUEUE_MAX:]
            else:
                self._finish_without_commit(pipeline, ReplyState.DONE)
            return True
        proposal.force = proposal.force and result is not before  # a no-op does not count as forced
        recent = pipeline.committed.recent_proposals if pipeline.committed else ()
        if Policy.SAFE_TO_REPEAT not in policy_of(proposal.change):
            recent = (*recent, *self._proposal_ids_to_keep(proposal.change), proposal.proposal_id)[
                -RECENT_PROPOSALS_MAX:
            ]
        version = self.stable_state.version(pipeline.key).next(self.stable_state.term)
        if (
            isinstance(result, ArrayState)
            and result.released
            and result.released_at == ZERO_VERSION
        ):
            result = replace(result, released_at=version)
        if isinstance(result, ArrayState):
            result = self._with_accepted_copies(result, proposal, version)
            result = numbered_in_term(result, before, version.term)
        self._replication.replicate(
            pipeline, Entry(pipeline.key, version, result, recent), before, proposal
        )
        return True

    def _with_accepted_copies(
        self, state: ArrayState, proposal: Proposal, version: CommitVersion
    ) -> ArrayState:
        if proposal.outdated_members:
            return accept_old_copies(state, proposal.outdated_members, version)
        return expire_old_copies(state, self.stable_state.version_on_members(state.uuid))

    def _proposal_ids_to_keep(self, change: changes.Change) -> tuple[str, ...]:
        """For `ForgetArray`, return the array's last proposal IDs, so retries are recognised."""
        pipeline = (
            self.pipelines.get(change.array) if isinstance(change, changes.ForgetArray) else None
        )
        if pipeline is None or pipeline.committed is None:
            return ()
        pending = [
            a.proposal_id for a in pending_proposals(pipeline) if not is_still_queued(a, pipeline)
        ]
        return tuple(dict.fromkeys((*pipeline.committed.recent_proposals, *pending)))[
            -KEPT_PROPOSAL_IDS_MAX:
        ]


def _end_incarnation_is_next(pipeline: Pipeline) -> bool:
    """Return whether `EndIncarnation` commits next, which will write the superblocks anyway."""
    ends_incarnation = bool(pipeline.queue) and isinstance(
        pipeline.queue[0].change, changes.EndIncarnation
    )
    return ends_incarnation and len(pipeline.unapplied) < UNAPPLIED_COMMITS_MAX
