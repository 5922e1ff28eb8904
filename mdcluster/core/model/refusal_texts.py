"""Compatibility with the first release, which has no reason codes and parses refusal texts.

This is the only module that may look at the text of a refusal. Do not reword its strings.
"""

from typing import Final

from mdcluster.core.model.cures import Cure
from mdcluster.core.model.reasons import Code, Refusal

NOTHING_CHANGED: Final = "nothing was changed"
"""Clients of version 0.2 match this text after a lost connection, so it must not change."""
FORCE_HINT: Final = "use --force if that is meant"
OVERWRITE_HINT: Final = "use --force if it is to be overwritten"
"""`mdcadm --create` of the first release asks for confirmation on either of these two hints."""

_LEAVE_PREFIX: Final = "leave"
"""A first-release daemon stops its array if a failure report is refused with this prefix."""


def text_for_peer(reason: Refusal) -> str:
    """Format a refusal so that it starts with "leave" only if old daemons must stop the array."""
    if reason.code == Code.LEAVE_ARRAY:
        return f"{_LEAVE_PREFIX}: {reason}"
    return f"array {reason}" if reason.startswith(_LEAVE_PREFIX) else str(reason)


def parse_refusal(code: str, text: str, cures: tuple[Cure, ...] = ()) -> Refusal:
    """Build a `Refusal` from a received refusal, inferring the code if an old sender gave none."""
    cause, _, hint = text.rpartition("; ")
    if not cause or hint not in (NOTHING_CHANGED, FORCE_HINT, OVERWRITE_HINT):
        cause, hint = text, ""
    code = code or _infer_code(cause, hint)
    if code == Code.LEAVE_ARRAY:
        cause = cause.removeprefix(f"{_LEAVE_PREFIX}: ")
    return Refusal(code, cause, hint, cures)


def _infer_code(cause: str, hint: str) -> Code:
    # Match the whole phrase, as other refusals start with an array's name, which may be "leave".
    if cause.startswith(f"{_LEAVE_PREFIX}: the other nodes can use "):
        return Code.LEAVE_ARRAY
    if cause.startswith("no writer: "):
        return Code.NO_WRITER
    return Code.NEEDS_CONFIRMATION if hint in (FORCE_HINT, OVERWRITE_HINT) else Code.FAILED
