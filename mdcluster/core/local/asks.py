"""Proposals that originate on this node, which are resent to the writer until it answers.

A proposal keeps its ID across retries, so the writer commits it only once. Without a writer, a
client's proposal is refused after a timeout, but only if it was never sent. Otherwise some writer
may still commit it.
"""

from collections.abc import Callable
from dataclasses import dataclass

from mdcluster.core import legacy
from mdcluster.core.cures import from_wire
from mdcluster.core.effects import Answer
from mdcluster.core.env import Env
from mdcluster.core.messages import Advice, Consult, Propose, ProposeReply
from mdcluster.core.model import (
    SMALL_ARRAYS_MAX,
    AdoptArray,
    Change,
    CreateArray,
    HandOver,
    NodeId,
    Plan,
    StartArray,
    StopArray,
)
from mdcluster.core.reasons import Code, Reason

TIMER = "ask"
ASKS_MAX = 256
BACKLOG_MS = 10
"""The extra retry delay for each pending proposal beyond the first `SMALL_ARRAYS_MAX`."""

OnOutcome = Callable[[str, str], None]
"""The callback of an automatic proposal. It gets the state ('done' or 'refused') and the text."""


@dataclass(slots=True)
class Pending:
    changes: tuple[Change, ...]  # only a dry run can have more than one change
    force: bool
    since_ms: int
    outcome: OnOutcome | None  # None for a client's proposal, which gets an `Answer` instead
    dry_run: bool = False
    sent: bool = False
    wait_ms: int = 0
    told: str = ""
    first_term: int = 0  # the term in which the proposal was first sent


class Asks:
    """The pending proposals of one node."""

    def __init__(
        self,
        env: Env,
        writer: Callable[[], NodeId | None],
        term: Callable[[], int],
        why_no_writer: Callable[[], str],
        start: int,
    ) -> None:
        """`start` is the daemon's start number, which keeps proposal IDs unique across restarts."""
        self._env = env
        self._start = start
        self._writer = writer
        self._term = term
        self._why_no_writer = why_no_writer
        self.pending: dict[str, Pending] = {}
        self._serial = 0

    def own(self, change: Change, outcome: OnOutcome) -> None:
        """Propose an automatic change, unless the same change is already pending."""
        if any(p.changes == (change,) and not p.dry_run for p in self.pending.values()):
            return
        self._serial += 1
        proposal = f"{self._env.me.boot_id}:{self._start}:{self._serial}"
        self._add(proposal, Pending((change,), False, self._env.now_ms, outcome))

    def ask(
        self, proposal: str, changes: tuple[Change, ...], force: bool, *, dry_run: bool = False
    ) -> None:
        """Submit a client's proposal, or a dry run of it. A repeated `proposal` ID is a retry."""
        if proposal in self.pending:
            self.pending[proposal].told = ""
            return
        if len(self.pending) >= ASKS_MAX:
            text = f"{ASKS_MAX} changes are already queued on this node; try again later"
            self._env.emit(Answer(proposal, "refused", Reason(Code.BUSY, text)))
            return
        self._add(proposal, Pending(changes, force, self._env.now_ms, None, dry_run))

    def cancel_activations(self, stop: StopArray) -> None:
        """Cancel the array's pending activations, so that none takes effect after `stop`."""
        for proposal, pending in list(self.pending.items()):
            start = pending.changes[-1]
            if isinstance(start, StartArray) and start.exclusive and start.array == stop.array:
                why = Reason(Code.OUTCOME_UNKNOWN, "cancelled by --deactivate or --stop")
                self._finish(proposal, "refused", why)

    def _add(self, proposal: str, pending: Pending) -> None:
        self.pending[proposal] = pending
        self._try(proposal)

    def _try(self, proposal: str) -> None:
        pending = self.pending[proposal]
        t = self._env.timing
        pending.wait_ms = min(max(2 * pending.wait_ms, 2 * t.retry_min_ms), t.retry_max_ms)
        writer = self._writer()
        change = pending.changes[-1]
        if isinstance(change, HandOver) and change.target == writer and not pending.dry_run:
            # Two pending transfers could otherwise pass the role back and forth.
            self._finish(proposal, "done", "")
            return
        if writer is not None:
            pending.sent = not pending.dry_run
            pending.first_term = pending.first_term or self._term()
            self._env.send(writer, self._message(proposal, pending))
        elif self._gives_up(pending):
            text = f"no writer: {self._why_no_writer()}"
            self._finish(proposal, "refused", Reason(Code.NO_WRITER, text, legacy.NOTHING_CHANGED))
            return
        else:
            self._tell(proposal, f"waiting for a writer: {self._why_no_writer()}")
        backlog_ms = BACKLOG_MS * max(len(self.pending) - SMALL_ARRAYS_MAX, 0)
        self._env.after((TIMER, proposal), pending.wait_ms + backlog_ms)

    def _message(self, proposal: str, pending: Pending) -> Propose | Consult:
        if pending.dry_run:
            return Consult(self._term(), proposal, pending.changes, pending.force)
        return Propose(self._term(), proposal, pending.changes[-1], pending.force)

    def _gives_up(self, pending: Pending) -> bool:
        waited_ms = self._env.now_ms - pending.since_ms
        patience_ms = 3 * self._env.timing.election_max_ms
        return pending.outcome is None and not pending.sent and waited_ms >= patience_ms

    def on_timer(self, proposal: str) -> None:
        if proposal in self.pending:
            self._try(proposal)

    def new_writer(self) -> None:
        """Resend all pending proposals at once, because a new writer is known."""
        for proposal, pending in list(self.pending.items()):
            pending.wait_ms = 0
            self._try(proposal)

    def on_reply(self, msg: ProposeReply) -> None:
        if msg.proposal not in self.pending:
            return
        if msg.state == "refused" and msg.term < self._term():
            return  # the refusal is from an old term, and the next writer may commit the proposal
        if msg.state == "waiting":
            self._tell(msg.proposal, msg.text)
        elif msg.state == "refused":
            why = legacy.received(msg.code, msg.text, from_wire(msg.cures))
            if _may_resurface(self.pending[msg.proposal], msg.term):
                cause = f"the writer changed during the request, and the new one says: {why}"
                why = Reason(Code.OUTCOME_UNKNOWN, cause, "the array may still appear later")
            self._finish(msg.proposal, msg.state, why)
        else:
            self._finish(msg.proposal, msg.state, msg.text)

    def on_advice(self, msg: Advice) -> None:
        if msg.proposal in self.pending:
            state = "refused" if msg.plan is None else "done"
            cures = from_wire(msg.cures)
            text = legacy.received(msg.code, msg.refusal, cures) if msg.plan is None else ""
            self._finish(msg.proposal, state, text, msg.plan)

    def _tell(self, proposal: str, text: str) -> None:
        pending = self.pending[proposal]
        if pending.outcome is None and pending.told != text:
            pending.told = text
            self._env.emit(Answer(proposal, "waiting", text))

    def _finish(self, proposal: str, state: str, text: str, plan: Plan | None = None) -> None:
        pending = self.pending.pop(proposal)
        self._env.timers.cancel((TIMER, proposal))
        if pending.outcome is not None:
            pending.outcome(state, text)
        else:
            self._env.emit(Answer(proposal, state, text, plan))


def _may_resurface(pending: Pending, term: int) -> bool:
    """Return whether a later writer could still commit an entry that an earlier writer stored.

    A new writer commits every entry that it knows again, which voids such leftovers. But it may not
    know the entry of a new array.
    """
    return isinstance(pending.changes[-1], CreateArray | AdoptArray) and pending.first_term < term
