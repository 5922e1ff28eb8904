"""The arrays whose disks an earlier daemon's write may still reach.

A restarted daemon keeps its incarnation. So it must report these writes as its own, or the writer
would let their disks be released, erased or reused (`core/writer/former_writers.py`).
"""

from collections.abc import Iterable
from typing import Final

from mdcluster.core.model.ids import ArrayId
from mdcluster.host.earlier_writes import ANY_DISK, is_pending

UNKNOWN_ARRAY: Final = ArrayId("00000000-0000-0000-0000-000000000000")
"""It stands for a write to another disk, such as one of an array that was being created."""


class EarlierArrayWrites:
    def __init__(self, known: Iterable[ArrayId]) -> None:
        self._arrays = list(known)
        self._has_any = True

    def arrays(self) -> list[ArrayId]:
        """The core asks at each step. No earlier write can begin, so ended ones are forgotten."""
        self._has_any = self._has_any and is_pending(ANY_DISK)
        if not self._has_any:
            return []
        self._arrays = [array for array in self._arrays if is_pending(array)]
        return self._arrays or [UNKNOWN_ARRAY]
