"""Refusals to and from the first release, which has no reason codes and parses these words.

This is the only module that may look at the text of a refusal. Do not reword its strings.
"""

from typing import Final

from mdcluster.core.cures import Cure
from mdcluster.core.reasons import Code, Reason

NOTHING_CHANGED: Final = "nothing was changed"
"""After a lost connection, its client replaces this hint by a warning."""
IF_MEANT: Final = "use --force if that is meant"
IF_OVERWRITTEN: Final = "use --force if it is to be overwritten"
"""On either hint, its `mdcadm --create` asks for confirmation."""

_LEAVE: Final = "leave"
"""Its daemon leaves the array if the refusal of a member failure starts with this."""


def text_for_peer(reason: Reason) -> str:
    """The text that makes an old daemon leave the array exactly when the code says so."""
    if reason.code == Code.LEAVE_ARRAY:
        return f"{_LEAVE}: {reason}"
    return f"array {reason}" if reason.startswith(_LEAVE) else str(reason)


def received(code: str, text: str, cures: tuple[Cure, ...] = ()) -> Reason:
    """The refusal that a peer or the local daemon sent; an old one sends no code."""
    cause, _, hint = text.rpartition("; ")
    if not cause or hint not in (NOTHING_CHANGED, IF_MEANT, IF_OVERWRITTEN):
        cause, hint = text, ""
    code = code or _infer_code(cause, hint)
    if code == Code.LEAVE_ARRAY:
        cause = cause.removeprefix(f"{_LEAVE}: ")
    return Reason(code, cause, hint, cures)


def _infer_code(cause: str, hint: str) -> Code:
    # The whole phrase: other refusals start with the array's name, which may be "leave".
    if cause.startswith(f"{_LEAVE}: the other nodes can use "):
        return Code.LEAVE_ARRAY
    if cause.startswith("no writer: "):
        return Code.NO_WRITER
    return Code.NEEDS_CONFIRMATION if hint in (IF_MEANT, IF_OVERWRITTEN) else Code.FAILED
