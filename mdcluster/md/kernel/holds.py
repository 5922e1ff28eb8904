"""Suspended write ranges of a kernel array. Blocking.

* No range is moved while a failure is pending: Linux 6.1 would wait for ever.
* Where md waits for all I/O, all writes are suspended first (`all_suspended`, `drained`).
  Otherwise a write that fails meanwhile could be unblocked only after that wait.
"""

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field

from mdcluster.md.kernel.admission import Admission, PendingError
from mdcluster.md.kernel.blocked import BlockedWrites
from mdcluster.md.kernel.released import released_names
from mdcluster.md.kernel.state import GIVE_UP_S, TRY_S, ArrayDevice, kernel_version, run_in_thread
from mdcluster.md.kernel.table import MemberTable

log = logging.getLogger(__name__)


@dataclass(eq=False)
class SuspendedRanges:
    md: ArrayDevice
    table: MemberTable
    admission: Admission
    blocked: BlockedWrites
    held_sectors: tuple[int, int] = (0, 0)  # for a resync
    all_held: bool = False  # this node has no lease, or is leaving
    _wholes: int = 0  # how many steps want all writes suspended
    _suspending: threading.Lock = field(default_factory=threading.Lock)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def suspend(self, patience_s: float = GIVE_UP_S) -> None:
        """Make md hold what is to be held: [0, end) or `held_sectors`; what was in flight has
        returned then. Old and new are both held wherever they meet.

        While a failure is pending it waits, patience_s at most: md may never come back from it.
        What is asked for while md is at it is done as well, for whoever asked may have given up.
        """
        with self._suspending:
            self._until_released(patience_s)
            done: tuple[int, int] | None = None
            while (wanted := self._to_hold()) != done:
                for attribute, value in moves(self.md.dir.suspended_sectors, wanted):
                    self._until_released(patience_s)  # between two steps writes go on, and may fail
                    with self.blocked.md_waiting() if kernel_version() < (6, 7) else nullcontext():
                        self.md.dir.write(attribute, value)
                done = wanted

    def _until_released(self, patience_s: float) -> None:
        while self.table.in_outage and not self.table.held_by_failure():
            time.sleep(10 * TRY_S)  # better than inside md, where Linux 6.1 would hold its lock
        problem = "failure pending: not every node has applied it"
        self.md.until(lambda: not self.table.held_by_failure(), problem, patience_s)

    @property
    def is_as_requested(self) -> bool:
        lo, hi = self._to_hold()
        held_lo, held_hi = self.md.dir.suspended_sectors
        return (held_lo, held_hi) == (lo, hi) or (lo >= hi and held_lo >= held_hi)

    def _to_hold(self) -> tuple[int, int]:
        if self.all_held or self._wholes:
            return 0, self.md.geometry.array_sectors
        return self.held_sectors

    @contextmanager
    def all_suspended(self) -> Iterator[None]:
        """All writes wait within, and none is on its way. PendingError if that cannot be had."""
        if self.md.read_only:
            yield
            return
        self._want_whole(1)
        try:
            if not self.is_all_suspended():
                self.suspend_unless_pending()
            yield
        finally:
            self._want_whole(-1)
            with suppress(PendingError):  # `activate` sees to it
                self.suspend_unless_pending()

    def is_all_suspended(self) -> bool:
        """Since before md began to let writes wait by itself, if it does: then none is within md.
        (Not while a hold is moved: that may be about to end.)"""
        if self.table.held_by_failure() or not self._suspending.acquire(blocking=False):
            return False
        try:
            return self.is_as_requested
        finally:
            self._suspending.release()

    def drained(self) -> AbstractContextManager[None]:
        """For what lets Linux wait for all accesses (since 6.7: md.c, mddev_suspend)."""
        return nullcontext() if self.md.is_old_md else self.all_suspended()

    def _want_whole(self, more: int) -> None:
        with self._lock:
            self._wholes += more

    def suspend_unless_pending(self) -> None:
        """`suspend`; left to itself where a write fails meanwhile."""
        self.admission.refuse_if_pending()
        run_in_thread(self.suspend, self.admission.refuse_if_pending)


def moves(old: tuple[int, int], new: tuple[int, int]) -> list[tuple[str, int]]:
    """The writes that take the suspended range from old to new, in an order that always holds
    what both have in common (each write is in force, and drained, when it returns).

    Each write stalls all I/O for an RCU grace period, so a range is emptied with one write, at the
    position where the next window begins.
    """
    (old_lo, old_hi), (lo, hi) = old, new
    if lo >= hi:
        return [("suspend_lo", old_hi) if old_lo else ("suspend_hi", 0)] * (old_lo < old_hi)
    low = [("suspend_lo", lo)] * (lo != old_lo)
    high = [("suspend_hi", hi)] * (hi != old_hi)
    low_first = lo >= old_hi if old_lo >= old_hi else lo < old_lo
    return low + high if low_first else high + low


__getattr__ = released_names(__name__)
