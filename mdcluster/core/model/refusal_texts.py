"""The hints that several refusals share, and the reading of a received refusal.

A refusal travels as one text with its code and cures. Programs decide by the code alone.
"""

from typing import Final

from mdcluster.core.model.cures import Cure
from mdcluster.core.model.reasons import Code, Refusal

NOTHING_CHANGED: Final = "nothing was changed"
FORCE_HINT: Final = "use --force if that is meant"
OVERWRITE_HINT: Final = "use --force if it is to be overwritten"


def parse_refusal(code: str, text: str, cures: tuple[Cure, ...] = ()) -> Refusal:
    """Build a `Refusal` from a received one. A shared hint is split off, so that a client can
    show the cause alone, as `mdcadm --create` does when it asks for confirmation."""
    cause, _, hint = text.rpartition("; ")
    if not cause or hint not in (NOTHING_CHANGED, FORCE_HINT, OVERWRITE_HINT):
        cause, hint = text, ""
    return Refusal(code or Code.FAILED, cause, hint, cures)
