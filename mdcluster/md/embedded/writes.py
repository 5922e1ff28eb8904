"""Admission and draining of the writes of an embedded array.

A new write waits before the first `activate`, while a member failure is pending, and while all
writes are suspended. It also waits if it overlaps the suspended range, a range that the local sync
has locked, or a write in flight.

As in md of Linux 6.1, a write that a failure has blocked counts as drained. After a drain, the
caller must therefore check that the array is clean.
"""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass


@dataclass(eq=False, slots=True)
class Ticket:
    """One admitted write to the array sectors [lo, hi)."""

    lo_sectors: int
    hi_sectors: int
    held: bool = False

    def overlaps(self, lo_sectors: int, hi_sectors: int) -> bool:
        return self.lo_sectors < hi_sectors and lo_sectors < self.hi_sectors


class _Signal:
    """A notification that wakes the tasks that are currently waiting, and is not remembered."""

    def __init__(self) -> None:
        self._given: asyncio.Event | None = None

    def give(self) -> None:
        if self._given is not None:
            self._given.set()
            self._given = None

    async def wait(self) -> None:
        self._given = self._given or asyncio.Event()
        await self._given.wait()


class Writes:
    """Admission control for the writes of one array. Use it only on the event loop's thread."""

    def __init__(self) -> None:
        self.suspend_lo_sectors = 0
        self.suspend_hi_sectors = 0
        self.all_held = False
        self.pending = False
        self.starting = True
        self.count = 0
        self._closed = False
        self._locked: set[tuple[int, int]] = set()
        self._in_flight: set[Ticket] = set()
        self._changed = _Signal()
        self._settled = _Signal()  # signalled when a write finishes or a failure blocks it

    @property
    def in_flight(self) -> int:
        """The number of admitted writes that have not finished, including blocked writes."""
        return len(self._in_flight)

    async def enter(self, lo_sectors: int, hi_sectors: int) -> Ticket:
        """Wait until a write to [lo, hi) may be issued. Raise OSError if the array is closed.

        Overlapping writes are issued one at a time, or members could apply them in different order.
        """
        while (shut := self._is_shut(lo_sectors, hi_sectors)) or self.meets(lo_sectors, hi_sectors):
            await (self._changed if shut else self._settled).wait()
        ticket = Ticket(lo_sectors, hi_sectors)
        self._in_flight.add(ticket)
        self.count += 1
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """Mark an admitted write as finished."""
        self._in_flight.discard(ticket)
        self._settled.give()

    async def released(self, ticket: Ticket | None = None) -> None:
        """Wait while a member failure is `pending`, and mark `ticket` as blocked by the failure."""
        if ticket is not None and self.pending:
            ticket.held = True
            self._settled.give()
        while self.pending:
            self.refuse_if_closed()
            await self._changed.wait()

    def changed(self) -> None:
        """Wake the waiting writes, so that they check their conditions again."""
        self._changed.give()

    def suspend(self, lo_sectors: int, hi_sectors: int) -> None:
        """Suspend new writes to [lo, hi), replacing the previous suspended range."""
        empty = lo_sectors >= hi_sectors
        self.suspend_lo_sectors = 0 if empty else lo_sectors
        self.suspend_hi_sectors = 0 if empty else hi_sectors
        self.changed()

    def meets(self, lo_sectors: int, hi_sectors: int) -> bool:
        """Whether a write in flight overlaps [lo, hi)."""
        for ticket in self._in_flight:  # This runs for every request, so `overlaps` is inlined.
            if ticket.lo_sectors < hi_sectors and lo_sectors < ticket.hi_sectors:
                return True
        return False

    async def drain(self, lo_sectors: int = 0, hi_sectors: int | None = None) -> None:
        """Wait for the current writes in [lo, hi), by default all. Blocked writes are ignored."""
        waiting = {
            t for t in self._in_flight if hi_sectors is None or t.overlaps(lo_sectors, hi_sectors)
        }
        while any(not ticket.held for ticket in waiting & self._in_flight):
            await self._settled.wait()

    @asynccontextmanager
    async def locked(self, lo_sectors: int, hi_sectors: int) -> AsyncIterator[None]:
        """Drain [lo, hi), and keep new writes out of the range until the context exits."""
        stretch = (lo_sectors, hi_sectors)
        self._locked.add(stretch)
        try:
            await self.drain(lo_sectors, hi_sectors)
            yield
        finally:
            self._locked.discard(stretch)
            self.changed()

    def close(self) -> None:
        """Fail all waiting and future writes, so that none of them is acknowledged."""
        self._closed = True
        self.changed()

    async def finished(self) -> None:
        """Wait without a deadline until all admitted writes have finished.

        Call `close` first, which stops admission and fails the writes that a failure has blocked.
        """
        while self._in_flight:
            await self._settled.wait()

    def refuse_if_closed(self) -> None:
        if self._closed:
            raise OSError(errno.ESHUTDOWN, "the array was closed")

    def _is_shut(self, lo_sectors: int, hi_sectors: int) -> bool:
        """Whether a new write to [lo, hi) must wait, apart from overlapping a write in flight."""
        self.refuse_if_closed()
        if self.starting or self.pending or self.all_held:
            return True
        if lo_sectors < self.suspend_hi_sectors and self.suspend_lo_sectors < hi_sectors:
            return True
        return any(lo < hi_sectors and lo_sectors < hi for lo, hi in self._locked)
