"""Refusals, and the reason codes that let programs tell them apart.

Messages are for people and may be reworded in any release. Codes are only ever added, and travel
as plain strings, so that a receiver can pass on a code that it does not know.
"""

from enum import StrEnum
from typing import Literal, NamedTuple

from mdcluster.core.model.cures import Cure, Hint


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
    NEEDS_ACCEPTANCE = "needs_acceptance"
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


class Refusal(NamedTuple):
    """Why a request is refused. `cause` and `hint` may be `Hint` strings, which carry cures."""

    code: str
    cause: str
    hint: str = ""
    listed_cures: tuple[Cure, ...] = ()  # The cures of a received refusal arrive beside its text.

    @property
    def cures(self) -> tuple[Cure, ...]:
        return self.listed_cures or self.text.cures

    @property
    def text(self) -> Hint:
        """The message, "cause; hint", with its cures. It is for a place that needs no code."""
        whole = Hint(self.cause, "; " if self.hint else "", self.hint)
        return whole if whole.cures else Hint.received(whole, self.listed_cures)

    def __str__(self) -> str:
        return str(self.text)

    def prefixed(self, context: str) -> Refusal:
        return self._replace(cause=Hint(context, ": ", self.cause))


class Waiting(NamedTuple):
    why: str


Answer = Refusal | Waiting | Literal[ReplyState.DONE]
"""The writer's verdict on a proposal. After `Waiting`, the proposer asks again."""


def conflict(cause: str) -> Refusal:
    """Refuse a change that does not fit the present state. Most rules use this code."""
    return Refusal(Code.CONFLICT, cause)
