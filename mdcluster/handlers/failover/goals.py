"""The result that each failover command waits for. This module does no I/O."""

from dataclasses import dataclass
from typing import Final

from mdcluster.control.failover import FailoverInfo, summary
from mdcluster.control.verbs import Verb
from mdcluster.core.model.cures import Hint
from mdcluster.core.model.failover import FAILURES_MAX, Cause, Mode, Phase, Stage
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.requests.failover import MODE_BY_VERB
from mdcluster.status.failover.guests import reunion
from mdcluster.status.failover.reports import wait_of

COLD_HINT: Final = (
    "fix that and repeat the command, or add --cold to shut the guests down and start them there"
)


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
            return not info.owner
        if info.mode != MODE_BY_VERB.get(self.verb, Mode.AUTOMATIC):
            raise self.error(Code.FAILED, info, ())
        if _keeps_failing(info) and info.cause != Cause.DRAINED and not info.owner:
            raise self.error(Code.FAILED, info, ())
        if info.mode == Mode.AUTOMATIC:
            return self._runs_as_asked(info)
        return info.mode == Mode.SUSPENDED or not info.owner

    def _runs_as_asked(self, info: FailoverInfo) -> bool:
        if info.state != Stage.RUNNING or info.target:
            return False
        if info.migration and self.verb in (Verb.DRAIN, Verb.FAILOVER_MOVE):
            if info.migration == Phase.SPLIT and info.failed_move:
                cause = f"the guests of {info.name} are split between {info.owner} and {info.peer}"
                cure = Hint("this ends when ", reunion(info))
                raise RequestError(Refusal(Code.FAILED, f"{cause}: {info.failed_move}", cure))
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
        return not info.candidates or info.owner in info.candidates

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
