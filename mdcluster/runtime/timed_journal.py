"""Timing of journal writes, so that `mdcadm --why` can name a slow disk."""

import time
from collections.abc import Callable

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.waits import WaitCause
from mdcluster.runtime.effect_queue import Journal
from mdcluster.runtime.journal.store import Record

SLOW_WRITE_S = 0.25
"""The disk is reported as slow once two consecutive writes have each taken this long."""
STALLED_WRITE_S = 1.0
"""The disk is reported as slow as soon as one write has been running this long."""
SLOW_DISK_SHOWN_FOR_S = 90.0
"""How long a slow disk stays reported. It exceeds the interval between an idle array's commits."""


class TimedJournal:
    """A journal that times its writes. `append` runs in a thread, `waiting` in the event loop."""

    def __init__(
        self, journal: Journal, path: str, clock_s: Callable[[], float] = time.monotonic
    ) -> None:
        self.on_written: Callable[[float], None] = lambda _took_s: None
        self._journal = journal
        self._path = path
        self._clock_s = clock_s
        self._began_s: float | None = None
        self._ended_s = 0.0
        self._last_durations_s = (0.0, 0.0)  # of the last two writes, older first

    def append(self, records: list[Record]) -> None:
        began_s = self._began_s = self._clock_s()
        try:
            self._journal.append(records)
        finally:
            self._ended_s = self._clock_s()
            self._last_durations_s = self._last_durations_s[1], self._ended_s - began_s
            self._began_s = None
        self.on_written(self._last_durations_s[1])

    def waiting(self, node: str) -> tuple[WaitInfo, ...]:
        now_s, began_s, took_s = self._clock_s(), self._began_s, self._last_durations_s
        if began_s is not None and now_s - began_s >= STALLED_WRITE_S:
            fact = f"has been running for {now_s - began_s:.1f} s"
        elif min(took_s) >= SLOW_WRITE_S and now_s - self._ended_s < SLOW_DISK_SHOWN_FOR_S:
            fact = f"took {took_s[1]:.1f} s"
        else:
            return ()
        text = f"a slow disk delays commits and elections: a write to {self._path} {fact}"
        ends = "the disk is faster; reduce its load, or move [paths] state_dir to another disk"
        return (WaitInfo(node, text, 0, WaitCause.STATE_DIRECTORY.value, (node,), ends),)
