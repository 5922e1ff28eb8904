"""Replies to proposers. Refusals are remembered, because a retry may cross one on the network."""

from mdcluster.core.messages import ProposeReply
from mdcluster.core.model.cures import cures_of
from mdcluster.core.model.features import tag_of
from mdcluster.core.model.reasons import Code, ReplyState, as_refusal
from mdcluster.core.writer.commit.pipeline import FailoverProposal, Proposal
from mdcluster.core.writer.commit.shared import Part

REFUSALS_KEPT_MAX = 256  # the writer remembers refusals so that retries get the same answer


class Replies(Part):
    def answer(self, proposal: Proposal, state: ReplyState, text: str) -> None:
        if proposal.origin is not None:
            code, cures = "", cures_of(text)
            if state == ReplyState.REFUSED:
                self.memory.refusals[proposal.proposal_id] = text
                if len(self.memory.refusals) > REFUSALS_KEPT_MAX:
                    del self.memory.refusals[next(iter(self.memory.refusals))]
                code = as_refusal(text, Code.CONFLICT).code
            reply = ProposeReply(
                self.stable_state.term, proposal.proposal_id, str(state), str(text), code, cures
            )
            self.env.send(proposal.origin, reply)
        elif state == ReplyState.REFUSED:
            self.env.notify("refused", change=tag_of(type(proposal.change)), why=text)
        if isinstance(proposal, FailoverProposal):
            proposal.on_answer(state, text)
