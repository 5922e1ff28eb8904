"""Admission and draining of the writes of an embedded array. An admitted write may be issued.

A new write waits before the first `activate`, while a member failure is pending, and while all
writes are suspended. It also waits if it overlaps the suspended range, a range that the local sync
has locked, or a write in flight.

As in md of Linux 6.1, a write that a member failure has blocked counts as drained. After a drain,
the caller must therefore check that no failure is pending.
"""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass


@dataclass(eq=False, slots=True)
class AdmittedWrite:
    """A write to the array sectors [lo, hi) that was allowed to start and has not finished."""

    lo_sectors: int
    hi_sectors: int
    blocked: bool = False

    def overlaps(self, lo_sectors: int, hi_sectors: int) -> bool:
        return self.lo_sectors < hi_sectors and lo_sectors < self.hi_sectors


class _Signal:
    """A notification that wakes the tasks that are currently waiting, and is not remembered."""

    def __init__(self) -> None:
        self._event: asyncio.Event | None = None

    def notify(self) -> None:
        if self._event is not None:
            self._event.set()
            self._event = None

    async def wait(self) -> None:
        self._event = self._event or asyncio.Event()
        await self._event.wait()


class WriteTracker:
    """The conditions on which an array's writes wait. Use it only on the event loop's thread."""

    def __init__(self) -> None:
        self.suspend_lo_sectors = 0
        self.suspend_hi_sectors = 0
        self.all_suspended = False
        self.failure_pending = False
        self.awaiting_activation = True
        self.admitted_count = 0
        self._closed = False
        self._locked_ranges: set[tuple[int, int]] = set()
        self._in_flight: set[AdmittedWrite] = set()
        self._wake_waiting_writes = _Signal()
        self._write_drained = _Signal()  # notified when a write finishes or becomes blocked

    @property
    def in_flight(self) -> int:
        """The number of unfinished writes, including those that a member failure has blocked."""
        return len(self._in_flight)

    async def admit(self, lo_sectors: int, hi_sectors: int) -> AdmittedWrite:
        """Wait until a write to [lo, hi) may be issued. Raise OSError if the array is closed.

        Overlapping writes are issued one at a time, or members could apply them in different order.
        """
        while (must_wait := self._must_wait(lo_sectors, hi_sectors)) or self.overlaps_in_flight(
            lo_sectors, hi_sectors
        ):
            await (self._wake_waiting_writes if must_wait else self._write_drained).wait()
        write = AdmittedWrite(lo_sectors, hi_sectors)
        self._in_flight.add(write)
        self.admitted_count += 1
        return write

    def finish(self, write: AdmittedWrite) -> None:
        self._in_flight.discard(write)
        self._write_drained.notify()

    async def wait_until_unblocked(self, write: AdmittedWrite | None = None) -> None:
        """Wait until no member failure is pending. Meanwhile, `drain` does not wait for `write`."""
        if write is not None and self.failure_pending:
            write.blocked = True
            self._write_drained.notify()
        while self.failure_pending:
            self.refuse_if_closed()
            await self._wake_waiting_writes.wait()

    def wake_waiters(self) -> None:
        self._wake_waiting_writes.notify()

    def suspend(self, lo_sectors: int, hi_sectors: int) -> None:
        """Suspend new writes to [lo, hi), replacing the previous suspended range."""
        empty = lo_sectors >= hi_sectors
        self.suspend_lo_sectors = 0 if empty else lo_sectors
        self.suspend_hi_sectors = 0 if empty else hi_sectors
        self.wake_waiters()

    def overlaps_in_flight(self, lo_sectors: int, hi_sectors: int) -> bool:
        for write in self._in_flight:  # This runs for every request, so `overlaps` is inlined.
            if write.lo_sectors < hi_sectors and lo_sectors < write.hi_sectors:
                return True
        return False

    async def drain(self, lo_sectors: int = 0, hi_sectors: int | None = None) -> None:
        """Wait for the writes in flight in [lo, hi), except any that a member failure blocks."""
        waiting = {
            t for t in self._in_flight if hi_sectors is None or t.overlaps(lo_sectors, hi_sectors)
        }
        while any(not write.blocked for write in waiting & self._in_flight):
            await self._write_drained.wait()

    @asynccontextmanager
    async def lock_range(self, lo_sectors: int, hi_sectors: int) -> AsyncIterator[None]:
        """Drain [lo, hi), and keep new writes out of the range until the context exits."""
        span = (lo_sectors, hi_sectors)
        self._locked_ranges.add(span)
        try:
            await self.drain(lo_sectors, hi_sectors)
            yield
        finally:
            self._locked_ranges.discard(span)
            self.wake_waiters()

    def close(self) -> None:
        """Fail all waiting and future writes, so that none of them is acknowledged."""
        self._closed = True
        self.wake_waiters()

    async def wait_until_finished(self) -> None:
        """Wait for all writes in flight. Call `close` first, or blocked writes never finish."""
        while self._in_flight:
            await self._write_drained.wait()

    def refuse_if_closed(self) -> None:
        if self._closed:
            raise OSError(errno.ESHUTDOWN, "the array was closed")

    def _must_wait(self, lo_sectors: int, hi_sectors: int) -> bool:
        """Whether a new write to [lo, hi) must wait. Overlap with other writes is not checked."""
        self.refuse_if_closed()
        if self.awaiting_activation or self.failure_pending or self.all_suspended:
            return True
        if lo_sectors < self.suspend_hi_sectors and self.suspend_lo_sectors < hi_sectors:
            return True
        return any(lo < hi_sectors and lo_sectors < hi for lo, hi in self._locked_ranges)
