"""The result that each failover command waits for. This module does no I/O."""

from dataclasses import dataclass
from typing import override

from mdcluster.control.failover import FailoverInfo, GuestInfo, summary
from mdcluster.control.verbs import Verb
from mdcluster.core.model.cures import Hint
from mdcluster.core.model.failover import FAILURES_MAX, Cause, Mode, Stage
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.handlers.failover.errands import COLD_HINT, retry_hint, staying
from mdcluster.handlers.failover.migrations import Prospect
from mdcluster.requests.failover import MODE_BY_VERB
from mdcluster.status.failover.reports import wait_of


def _keeps_failing(info: FailoverInfo) -> bool:
    """Return whether the failover should run, but does not after `FAILURES_MAX` or more failures.

    The writer then retries only after long pauses, for which no command waits.
    """
    is_due = info.mode == Mode.AUTOMATIC and info.state != Stage.RUNNING
    return is_due and len(info.failures) >= FAILURES_MAX


@dataclass(frozen=True, slots=True)
class Goal:
    verb: Verb
    node: str  # the node that the command names, if any
    before: FailoverInfo | None

    def is_reached(self, info: FailoverInfo | None) -> bool:
        """Return whether the failover, as `info` shows it, is in the state that the command wants.

        Raise `RequestError` if the failover will not get there without another command.
        """
        if info is None:
            if self.verb in (Verb.FAILOVER_REMOVE, Verb.FAILOVER_STOP, Verb.DRAIN):
                return True
            raise RequestError(Refusal(Code.FAILED, "another command has removed the failover"))
        if self.verb is Verb.FAILOVER and info.is_changing:
            return False
        if self.verb is Verb.FAILOVER and info.failed_change:
            cause = f"the change of {info.name} has failed, and is undone: {info.failed_change}"
            raise RequestError(Refusal(Code.FAILED, cause))
        old = self.before
        was_down = old and (old.mode == info.mode != Mode.AUTOMATIC or _keeps_failing(old))
        if self.verb is Verb.FAILOVER and was_down:
            return True
        if self.verb is Verb.DRAIN and info.mode in (Mode.STOPPED, Mode.REMOVED):
            return self.node not in info.holders
        if info.mode != MODE_BY_VERB.get(self.verb, Mode.AUTOMATIC):
            raise self.error(Code.FAILED, info, ())
        if _keeps_failing(info) and info.cause != Cause.DRAINED and not info.owner:
            raise self.error(Code.FAILED, info, ())
        if info.mode == Mode.AUTOMATIC:
            return self._runs_as_asked(info)
        return info.mode == Mode.SUSPENDED or not info.holders

    def _runs_as_asked(self, info: FailoverInfo) -> bool:
        if info.state != Stage.RUNNING or info.target:
            return False
        is_starting = any(one.state == Stage.STARTING for one in info.guests)
        if is_starting and self.verb is Verb.FAILOVER_RESUME:  # on a holder other than the owner
            return False
        if info.migration and self.verb in (Verb.DRAIN, Verb.FAILOVER_MOVE):
            return False
        old = self.before
        if old and old.mode == Mode.SUSPENDED and old.problem and old.epoch == info.epoch:
            return False  # A service has failed meanwhile, so the writer is about to move it.
        has_to_leave = self.verb is (Verb.DRAIN if info.owner == self.node else Verb.FAILOVER_MOVE)
        if info.failed_move and has_to_leave and info.guests and old and old.epoch == info.epoch:
            cause = f"{info.name} could not migrate, and stays on {info.owner}: {info.failed_move}"
            raise RequestError(Refusal(Code.FAILED, cause, COLD_HINT))
        if info.failed_move and has_to_leave:
            cause = (
                f"{info.name} could not move, and runs on {info.owner} again: {info.failed_move}"
            )
            raise RequestError(Refusal(Code.FAILED, cause, "fix that, and repeat the command"))
        if self.verb is Verb.DRAIN:
            return info.owner != self.node
        if self.verb is Verb.FAILOVER_MOVE and info.owner != self.node:
            cause = f"{self.node} could not take {info.name}, which is {summary(info)}"
            hint = f"see mdcadm --history {info.name}"
            if old and old.epoch == info.epoch:
                why = f"{self.node} is not ready, or reaches no full copy"
                why = info.problem if info.problem and not info.has_fault else why
                cause, hint = f"{info.name} stays on {info.owner}: {why}", "see mdcadm --doctor"
            raise RequestError(Refusal(Code.FAILED, cause, hint))
        return not info.candidates or {*info.holders} <= {*info.candidates}

    def error(self, code: Code, info: FailoverInfo, drained: tuple[str, ...]) -> RequestError:
        done = (
            f"{self.node} is marked as drained"
            if self.verb is Verb.DRAIN
            else "the change is stored"
        )
        subject = f"the failover of {info.name}"
        wait = wait_of(info, drained, subject)
        reason = wait.reason if wait else f"{subject} is {summary(info)}"
        hint = Hint("this ends when ", wait.ends) if wait else "see mdcadm --why"
        return RequestError(Refusal(code, f"{done}, but {reason}", hint))


@dataclass(frozen=True, slots=True)
class GuestsGoal(Goal):
    """The goal of a move or a drain, for a failover whose guests move one by one."""

    guests: tuple[str, ...] | None  # None means all guests
    needs_role: bool  # The node is to become the owner.
    is_cold: bool
    prospect: Prospect

    def concerned(self, info: FailoverInfo) -> list[GuestInfo]:
        return [one for one in info.guests if self.guests is None or one.name in self.guests]

    @override
    def _runs_as_asked(self, info: FailoverInfo) -> bool:
        guests = self.concerned(info)
        if self.verb is Verb.DRAIN:  # The writer keeps trying, so only a time limit ends the wait.
            return self.node not in info.holders and not any(map(_is_on_its_way, guests))
        if any(one.target or one.is_leaving or _is_on_its_way(one) for one in guests):
            return False
        if self.needs_role and (info.target or info.next_owner or info.state != Stage.RUNNING):
            return False
        if causes := self._failures(info):
            raise RequestError(Refusal(Code.FAILED, "; ".join(causes), self._hint(info)))
        # After a move of everything, the former holders are free for whatever the caller does next.
        return self.guests is not None or {*info.holders} <= {self.node, *(x.node for x in guests)}

    def may_be_stuck(self, info: FailoverInfo) -> bool:
        """Return whether a problem of the failover can be what keeps it from this goal."""
        is_homeless = any(not one.node for one in self.concerned(info))
        return self.verb is Verb.DRAIN or self.needs_role or is_homeless or info.has_fault

    def _left_behind(self, info: FailoverInfo) -> list[str]:
        is_drain = self.verb is Verb.DRAIN
        return [
            x.name for x in self.concerned(info) if x.node and (x.node == self.node) == is_drain
        ]

    def _hint(self, info: FailoverInfo) -> str:
        cold_helps = not all(map(self.prospect.is_cramped, self._left_behind(info)))
        return retry_hint(suggests_cold=cold_helps and not self.is_cold)

    def _failures(self, info: FailoverInfo) -> list[str]:
        why = info.failed_move or "a fault or another command has ended the move"
        if names := self._left_behind(info):
            return [*staying(info, {name: self.prospect.stays.get(name, why) for name in names})]
        if self.needs_role and info.owner != self.node:
            return [f"{info.owner} stays the owner of {info.name}: {why}"]
        return []

    @override
    def error(self, code: Code, info: FailoverInfo, drained: tuple[str, ...]) -> RequestError:
        is_stuck = self.verb is Verb.DRAIN and info.mode == Mode.AUTOMATIC and not info.migration
        names = self._left_behind(info) if is_stuck else []
        if not names or not (
            info.failed_move or all(name in self.prospect.stays for name in names)
        ):
            return Goal.error(self, code, info, drained)
        cause = f"{self.node} is marked as drained, but {'; '.join(self._failures(info))}"
        return RequestError(Refusal(Code.FAILED, cause, self._hint(info)))


def _is_on_its_way(guest: GuestInfo) -> bool:
    return guest.is_moving or not guest.node or guest.state == Stage.STARTING
