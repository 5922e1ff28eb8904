"""Proposals that originate on this node, which are resent to the writer until it answers.

A proposal keeps its ID across retries, so the writer commits it only once. Without a writer, a
client's proposal times out, but only if it was never sent. Otherwise a writer may still commit it.
"""

from collections.abc import Callable
from dataclasses import dataclass

from mdcluster.core.effects import ClientReply
from mdcluster.core.env import Env
from mdcluster.core.messages import DryRun, DryRunReply, Propose, ProposeReply
from mdcluster.core.model import refusal_texts
from mdcluster.core.model.changes import (
    AdoptArray,
    Change,
    CreateArray,
    DryRunPlan,
    StartArray,
    StopArray,
    TransferWriter,
)
from mdcluster.core.model.cures import from_wire
from mdcluster.core.model.ids import ARRAYS_PER_MESSAGE_MAX, NodeId
from mdcluster.core.model.reasons import Code, Refusal, ReplyState

TIMER = "ask"  # the key of the timer that resends a proposal
PROPOSALS_MAX = 256
DELAY_PER_QUEUED_PROPOSAL_MS = 10
"""The extra retry delay for each pending proposal beyond the first `ARRAYS_PER_MESSAGE_MAX`."""

OnOutcome = Callable[[Refusal | None], None]  # It gets None once the change is committed.
"""Receives the outcome of the daemon's own proposal: 'done' or 'refused', and an explanation."""


@dataclass(slots=True)
class PendingProposal:
    changes: tuple[Change, ...]  # only a dry run can have more than one change
    force: bool
    submitted_ms: int
    # None for a client's proposal, whose outcome is emitted as a `ClientReply` instead.
    on_outcome: OnOutcome | None
    dry_run: bool = False
    sent: bool = False
    retry_delay_ms: int = 0
    last_status: str = ""
    first_term: int = 0  # the term in which the proposal was first sent
    is_deferred: bool = False  # the writer's answer to the latest attempt was to wait


class Proposer:
    """Holds this node's unanswered proposals, and resends them to whichever node is the writer."""

    def __init__(
        self,
        env: Env,
        writer: Callable[[], NodeId | None],
        term: Callable[[], int],
        why_no_writer: Callable[[], str],
        start_number: int,
    ) -> None:
        """`start_number` counts the daemon's starts, and keeps proposal IDs unique across them."""
        self._env = env
        self._start_number = start_number  # counts this daemon's starts
        self._writer = writer
        self._term = term
        self._why_no_writer = why_no_writer
        self.pending: dict[str, PendingProposal] = {}
        self._proposal_count = 0
        self._backoff_from_ms = 0

    def propose_internal(self, change: Change, outcome: OnOutcome) -> None:
        """Propose a change on the daemon's own behalf, unless that change is already pending."""
        if any(p.changes == (change,) and not p.dry_run for p in self.pending.values()):
            return
        self._proposal_count += 1
        proposal = f"{self._env.me.boot_id}:{self._start_number}:{self._proposal_count}"
        self._add(proposal, PendingProposal((change,), False, self._env.now_ms, outcome))

    @property
    def has_writer(self) -> bool:
        return self._writer() is not None

    def has_pending(self, matches: Callable[[Change], bool]) -> bool:
        return any(matches(p.changes[-1]) for p in self.pending.values() if not p.dry_run)

    def renew(self, matches: Callable[[Change], bool]) -> None:
        """Give the daemon's matching proposals new IDs, so that no earlier answer settles them."""
        for proposal, pending in list(self.pending.items()):
            if pending.on_outcome is not None and matches(pending.changes[-1]):
                del self.pending[proposal]
                self._env.timers.cancel((TIMER, proposal))
                self.propose_internal(pending.changes[-1], pending.on_outcome)

    def propose_for_client(
        self, proposal: str, changes: tuple[Change, ...], force: bool, *, dry_run: bool = False
    ) -> None:
        """Submit a client's proposal, or a dry run of it. A repeated `proposal` ID is a retry."""
        if proposal in self.pending:
            self.pending[proposal].last_status = ""
            return
        if len(self.pending) >= PROPOSALS_MAX:
            text = f"{PROPOSALS_MAX} changes are already queued on this node; try again later"
            self._env.emit(ClientReply.refusing(proposal, Refusal(Code.BUSY, text)))
            return
        self._add(proposal, PendingProposal(changes, force, self._env.now_ms, None, dry_run))

    def cancel_exclusive_starts(self, stop: StopArray) -> None:
        """Cancel pending exclusive starts of the array, so that none takes effect after `stop`."""
        for proposal, pending in list(self.pending.items()):
            start = pending.changes[-1]
            if isinstance(start, StartArray) and start.exclusive and start.array == stop.array:
                why = Refusal(Code.OUTCOME_UNKNOWN, "cancelled by --deactivate or --stop")
                self._finish(proposal, why)

    def fail_starts(self, array: str, cause: str) -> None:
        """Report that the array does not run here, although it may have started elsewhere."""
        for proposal, pending in list(self.pending.items()):
            start = pending.changes[-1]
            if isinstance(start, StartArray) and start.array == array and pending.sent:
                self._finish(proposal, Refusal(Code.OUTCOME_UNKNOWN, cause))

    def _add(self, proposal: str, pending: PendingProposal) -> None:
        self.pending[proposal] = pending
        self._send(proposal)

    def _send(self, proposal: str) -> None:
        pending = self.pending[proposal]
        pending.is_deferred = False
        t = self._env.timing
        if self._env.now_ms < self._backoff_from_ms:
            pending.retry_delay_ms = 0
        pending.retry_delay_ms = min(
            max(2 * pending.retry_delay_ms, 2 * t.retry_min_ms), t.retry_max_ms
        )
        writer = self._writer()
        change = pending.changes[-1]
        if isinstance(change, TransferWriter) and change.target == writer and not pending.dry_run:
            # The target is already the writer, and resending could pass the role back and forth.
            self._finish(proposal, None)
            return
        if writer is not None:
            pending.sent = not pending.dry_run
            pending.first_term = pending.first_term or self._term()
            self._env.send(writer, self._build_message(proposal, pending))
        elif self._has_timed_out(pending):
            text = f"no writer: {self._why_no_writer()}"
            why = Refusal(Code.NO_WRITER, text, refusal_texts.NOTHING_CHANGED)
            self._finish(proposal, why)
            return
        else:
            self._report_waiting(proposal, f"waiting for a writer: {self._why_no_writer()}")
        backlog_ms = DELAY_PER_QUEUED_PROPOSAL_MS * max(
            len(self.pending) - ARRAYS_PER_MESSAGE_MAX, 0
        )
        self._env.set_timer_in((TIMER, proposal), pending.retry_delay_ms + backlog_ms)

    def _build_message(self, proposal: str, pending: PendingProposal) -> Propose | DryRun:
        if pending.dry_run:
            return DryRun(self._term(), proposal, pending.changes, pending.force)
        return Propose(self._term(), proposal, pending.changes[-1], pending.force)

    def _has_timed_out(self, pending: PendingProposal) -> bool:
        waited_ms = self._env.now_ms - pending.submitted_ms
        timeout_ms = 3 * self._env.timing.election_max_ms
        return pending.on_outcome is None and not pending.sent and waited_ms >= timeout_ms

    def on_timer(self, proposal: str) -> None:
        if proposal in self.pending:
            self._send(proposal)

    def on_new_writer(self) -> None:
        """Resend without backoff at first. The writer drops proposals until it is ready."""
        self._backoff_from_ms = self._env.now_ms + self._env.timing.retry_max_ms
        for proposal in list(self.pending):
            self._send(proposal)

    def on_applied(self, array: str) -> None:
        """Resend the array's deferred starts, as the commit may have ended its previous owner."""
        for proposal, pending in list(self.pending.items()):
            start = pending.changes[-1]
            if pending.is_deferred and isinstance(start, StartArray) and start.array == array:
                pending.retry_delay_ms = 0
                self._send(proposal)

    def on_reply(self, msg: ProposeReply) -> None:
        if msg.proposal not in self.pending:
            return
        if msg.state == ReplyState.REFUSED and msg.term < self._term():
            return  # the refusal is from an old term, and the next writer may commit the proposal
        if msg.state == ReplyState.WAITING:
            self.pending[msg.proposal].is_deferred = True
            self._report_waiting(msg.proposal, msg.text)
        elif msg.state == ReplyState.REFUSED:
            why = refusal_texts.parse_refusal(msg.code, msg.text, from_wire(msg.cures))
            if _may_commit_later(self.pending[msg.proposal], msg.term):
                cause = f"the writer changed during the request, and the new one says: {why}"
                why = Refusal(Code.OUTCOME_UNKNOWN, cause, "the array may still appear later")
            self._finish(msg.proposal, why)
        else:
            self._finish(msg.proposal, None)

    def on_dry_run_reply(self, msg: DryRunReply) -> None:
        if msg.proposal not in self.pending:
            return
        if msg.plan is None:
            why = refusal_texts.parse_refusal(msg.code, msg.refusal, from_wire(msg.cures))
            self._finish(msg.proposal, why)
        else:
            self._finish(msg.proposal, None, msg.plan)

    def _report_waiting(self, proposal: str, text: str) -> None:
        pending = self.pending[proposal]
        if pending.on_outcome is None and pending.last_status != text:
            pending.last_status = text
            self._env.emit(ClientReply(proposal, ReplyState.WAITING, text))

    def _finish(
        self, proposal: str, refusal: Refusal | None, plan: DryRunPlan | None = None
    ) -> None:
        pending = self.pending.pop(proposal)
        self._env.timers.cancel((TIMER, proposal))
        if pending.on_outcome is not None:
            pending.on_outcome(refusal)
        elif refusal:
            self._env.emit(ClientReply.refusing(proposal, refusal))
        else:
            self._env.emit(ClientReply(proposal, ReplyState.DONE, "", plan))


def _may_commit_later(pending: PendingProposal, term: int) -> bool:
    """Return whether a refused proposal may still commit, because an earlier writer stored it.
    A new writer overrides such leftovers in all entries that it knows, but may miss a new array."""
    return isinstance(pending.changes[-1], CreateArray | AdoptArray) and pending.first_term < term
