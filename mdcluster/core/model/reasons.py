"""Reason codes, which let programs tell refusals apart.

Messages are for people and may be reworded in any release. Codes are only ever added, and travel
as plain strings, so that a receiver can pass on a code that it does not know.
"""

from enum import StrEnum
from typing import Self

from mdcluster.core.model.cures import Cure, Hint, cures_of


class ReplyState(StrEnum):
    """The outcome of a proposal, or of a request on the control socket."""

    DONE = "done"
    REFUSED = "refused"
    WAITING = "waiting"  # More replies follow. The text gives the reason for the wait.


class Code(StrEnum):
    """Why a request was refused; docs/reference/CONTROL.md explains each."""

    BAD_REQUEST = "bad_request"
    PERMISSION_DENIED = "permission_denied"
    INVALID = "invalid"
    NOT_FOUND = "not_found"
    CONFLICT = "conflict"
    LAST_COPY = "last_copy"
    NEEDS_FORCE = "needs_force"
    NEEDS_CONFIRMATION = "needs_confirmation"
    NEEDS_UPGRADE = "needs_upgrade"
    LIMIT = "limit"
    BUSY = "busy"
    PREPARE_FAILED = "prepare_failed"
    NO_WRITER = "no_writer"
    UNAVAILABLE = "unavailable"
    OUTCOME_UNKNOWN = "outcome_unknown"
    LEAVE_ARRAY = "leave_array"  # the node that reported a failure must stop the array locally
    INTERNAL = "internal"
    FAILED = "failed"


class Refusal(str):
    """A refusal text of the form "cause; hint" that also carries a reason code and cures.

    String operations return a plain `str`. Use `prefixed` to add context and keep the code.
    """

    code: str
    cause: str
    hint: str
    cures: tuple[Cure, ...]
    given_cause: str  # like `cause`, but still a `Hint` if it was one

    def __new__(cls, code: str, cause: str, hint: str = "", cures: tuple[Cure, ...] = ()) -> Self:
        """`cures` defaults to the cures of `cause` and `hint`, which may be `Hint` strings."""
        self = super().__new__(cls, f"{cause}; {hint}" if hint else cause)
        self.code, self.cause, self.hint = str(code), str(cause), hint
        self.given_cause = cause
        self.cures = cures or (*cures_of(cause), *cures_of(hint))
        return self

    def __reduce__(self) -> tuple[type[Self], tuple[str, str, str, tuple[Cure, ...]]]:
        return type(self), (self.code, self.cause, str(self.hint), self.cures)


def as_refusal(text: str, default: Code = Code.FAILED) -> Refusal:
    return text if isinstance(text, Refusal) else Refusal(default, text)


def prefixed(context: str, text: str) -> str:
    """Return "context: text", with the code of `text` if it has one."""
    if isinstance(text, Refusal):
        return Refusal(text.code, Hint(context, ": ", text.given_cause), text.hint, text.cures)
    return Hint(context, ": ", text) if cures_of(text) else f"{context}: {text}"
