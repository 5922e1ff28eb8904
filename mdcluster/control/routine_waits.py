"""The waits that every change goes through. A command mentions them only once they last."""

from collections.abc import Iterable
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.waits import WaitCause

ROUTINE_MS: Final = 2000
"""A routine step that takes longer than this is worth a message."""
_STEPS_OF_A_COMMIT: Final = (
    WaitCause.PREPARE,
    WaitCause.QUORUM,
    WaitCause.SUPERBLOCKS,
    WaitCause.APPLY,
)


def notable_reasons(waits: Iterable[WaitInfo]) -> str:
    notable = (x for x in waits if x.cause not in _STEPS_OF_A_COMMIT or x.since_ms >= ROUTINE_MS)
    return "; ".join(wait.reason for wait in notable)
