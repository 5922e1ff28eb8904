"""Replies to proposers. Refusals are remembered, because a retry may cross one on the network."""

from functools import partial

from mdcluster.core.messages import ProposeReply
from mdcluster.core.model.cures import cures_of
from mdcluster.core.model.features import tag_of
from mdcluster.core.model.reasons import (
    Answer,
    Refusal,
    ReplyState,
    Waiting,
)
from mdcluster.core.writer.commit.pipeline import FailoverProposal, Proposal
from mdcluster.core.writer.commit.shared import Part

REFUSALS_KEPT_MAX = 256  # the writer remembers refusals so that retries get the same answer


class Replies(Part):
    def answer(self, proposal: Proposal, answer: Answer) -> None:
        if proposal.origin is not None:
            if isinstance(answer, Refusal):
                self.memory.refusals[proposal.proposal_id] = answer
                if len(self.memory.refusals) > REFUSALS_KEPT_MAX:
                    del self.memory.refusals[next(iter(self.memory.refusals))]
            self.env.send(proposal.origin, self._reply(proposal, answer))
        elif isinstance(answer, Refusal):
            self.env.notify("refused", change=tag_of(type(proposal.change)), why=str(answer))
        if isinstance(proposal, FailoverProposal):
            proposal.on_answer(answer)

    def _reply(self, proposal: Proposal, answer: Answer) -> ProposeReply:
        reply = partial(ProposeReply, self.stable_state.term, proposal.proposal_id)
        if isinstance(answer, Refusal):
            return reply(str(ReplyState.REFUSED), str(answer), str(answer.code), answer.cures)
        if isinstance(answer, Waiting):
            return reply(str(ReplyState.WAITING), str(answer.why), "", cures_of(answer.why))
        return reply(str(answer), "")
