"""Finds data that md's bad block lists hide on this host, without waiting for the cluster.

A repair of the sectors normally makes those entries stale within seconds. But that repair waits
for a running sync, which can take hours. Meanwhile the disk may heal, or another host may rewrite
the sectors. The driver then attaches the member again (`Members.uncover_data`).
"""

import time
from dataclasses import dataclass

from mdcluster.core.backoff import doubled
from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ranges import Ranges
from mdcluster.md.kernel.bad_sectors.failed_reads import REREAD_MAX_S, REREAD_MIN_S
from mdcluster.md.kernel.parts.bad_blocks import BadBlocks


@dataclass(eq=False)
class HiddenDataProbe:
    _bad_blocks: BadBlocks
    _listed: tuple[Ranges, Ranges] = ((), ())  # the committed unreadable and suspect ranges
    _interval_s: float = REREAD_MIN_S
    _due_s: float | None = None  # This is None while md's lists are known to be empty.

    def committed(self, state: ArrayState) -> None:
        before, self._listed = self._listed, (state.unreadable, state.suspect_ranges)
        if before != self._listed:
            self.watch()

    def watch(self) -> None:
        """Probe soon, since md's lists or the data behind them may have changed."""
        self._interval_s, due_s = REREAD_MIN_S, time.monotonic() + REREAD_MIN_S
        self._due_s = min(self._due_s or due_s, due_s)

    @property
    def is_watching(self) -> bool:
        return self._due_s is not None

    @property
    def is_due(self) -> bool:
        due_s = self._due_s
        return due_s is not None and time.monotonic() >= due_s

    def find(self) -> Ranges:
        """Return the hidden sectors, and note in `BadBlocks` which members have them."""
        bad_blocks, self._due_s = self._bad_blocks, None
        try:
            found = {m.device: bad_blocks.hidden_data(m) for m in bad_blocks.table.in_sync_members}
            bad_blocks.hiding_members = frozenset(device for device in found if found[device])
            return ranges.union(*found.values())
        finally:
            if self._due_s is None and bad_blocks.may_have_entries:
                self._due_s = time.monotonic() + self._interval_s
                self._interval_s = doubled(self._interval_s, REREAD_MAX_S)
