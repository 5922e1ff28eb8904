"""The threads and deadlines of an array's blocking calls.

The calls of one lane run one at a time. Sync steps, error gates and suspended ranges have their own
lanes, because they can wait for writes that only a later call unblocks.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from mdcluster.core.model.ids import ARRAYS_MAX
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.array_device import DISK_TIMEOUT_S, poll_delays_s
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.linux.sysfs import MemberDir, SysfsError
from mdcluster.scheduling.progress import WatchedCall
from mdcluster.scheduling.tasks import start_job
from mdcluster.scheduling.workers import Workers

log = logging.getLogger("mdcluster.md.kernel.driver")

THREADS_PER_ARRAY: Final = 8
"""The worker threads allowed per array. Sync steps, suspended ranges, error gates and member checks
each need a thread. A hanging disk can block them all, and a further call must still find one."""
POLL_S: Final = 0.02
_SAMPLES_PER_DEADLINE: Final = 10


class Threads:
    """The workers, deadlines and background tasks that all arrays share."""

    def __init__(self, deadline_ms: int, suspend_deadline_ms: int) -> None:
        self.deadline_ms, self.suspend_deadline_ms = deadline_ms, suspend_deadline_ms
        self.workers = Workers(THREADS_PER_ARRAY * ARRAYS_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    def run_in_background(self, work: Coroutine[None, None, None]) -> None:
        task = start_job("late call to md", work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


@dataclass
class Lane:
    threads: Threads
    key: str

    async def run[T](
        self,
        call: Callable[[], T],
        extend: Callable[[], bool] = lambda: False,
        deadline_ms: int = 0,
    ) -> T:
        deadline_ms = deadline_ms or self.threads.deadline_ms
        return await self.threads.workers.run(self.key, deadline_ms, call, extend)

    @property
    def is_overdue(self) -> bool:
        return self.threads.workers.is_overdue(self.key)

    async def wait_for_timed_out_call(self) -> bool:
        """Wait a little longer for a call that has timed out. Return whether it has ended."""
        end_s = time.monotonic() + self.threads.suspend_deadline_ms / 1000
        delays_s = poll_delays_s(POLL_S)
        while self.is_overdue:
            if time.monotonic() >= end_s:
                return False
            await asyncio.sleep(next(delays_s))
        return True


class _DiskDir(MemberDir):
    """The disk below a member's error gate. It has only the attributes of a block device."""

    @property
    def block_dir(self) -> Path:
        return self.path


class _StallDetector:
    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._earlier: set[tuple[MemberDir, str, int]] = set()

    def has_found_stall(self, *, below_gates: bool) -> bool:
        """Return whether a member has had requests in flight since the last call, and has completed
        none. Writes are also counted apart, since a disk that holds them may still serve reads."""
        earlier, self._earlier = self._earlier, set()
        for member in self._table.members.values():
            with suppress(SysfsError):  # The member is being removed.
                self._sample(member.dir, is_busy=member.has_outstanding_io)
                if below_gates:
                    disk = _DiskDir(
                        self._table.md.root / "dev/block/{}:{}".format(*member.disk_number)
                    )
                    self._sample(disk, is_busy=any(disk.in_flight))
        return not earlier.isdisjoint(self._earlier)

    def _sample(self, device: MemberDir, *, is_busy: bool) -> None:
        if is_busy:
            self._earlier.add((device, "all", device.completed_requests))
        if device.writes_in_flight:
            self._earlier.add((device, "writes", device.sectors_written))


@dataclass
class Calls:
    _array: KernelArray
    threads: Threads
    _stop_awaits_copy: Callable[[], bool]

    def lane(self, purpose: str = "") -> Lane:
        """Return the array's main lane, or the one for `purpose`, which timeouts then name."""
        return Lane(self.threads, f"{purpose} {self._array.md.dir.name}".lstrip())

    async def run[T](self, call: Callable[[], T], deadline_ms: int = 0) -> T:
        # A copy in user space bypasses the error gates, so they do not show its slow requests.
        return await self.lane().run(call, self.while_md_waits(self._stop_awaits_copy), deadline_ms)

    async def run_while_working[T](self, call: Callable[[], T]) -> T:
        """Like `run`, but count the deadline from the call's last progress, for `DISK_TIMEOUT_S` at
        most. A call that hangs thus holds up a leave or a failover no longer than with `run`."""
        watched, md_waits = WatchedCall(call), self.while_md_waits(self._stop_awaits_copy)
        end_s, idle_samples = time.monotonic() + DISK_TIMEOUT_S, 0

        def keep_waiting() -> bool:
            nonlocal idle_samples
            is_working = time.monotonic() < end_s and watched.is_working()
            idle_samples = 0 if is_working else idle_samples + 1
            return idle_samples < _SAMPLES_PER_DEADLINE or md_waits()

        sample_ms = self.threads.deadline_ms // _SAMPLES_PER_DEADLINE
        return await self.lane().run(watched, keep_waiting, sample_ms)

    async def run_to_end[T](self, call: Callable[[], T]) -> T:
        """Run a call whose outcome the driver must record, and give up only once md has hung."""
        lane, keep_waiting = self.lane(), self.while_md_waits(lambda: True)
        while not await lane.wait_for_timed_out_call() and keep_waiting():
            continue
        return await lane.run(call, keep_waiting)

    def while_md_waits(self, or_while: Callable[[], bool] = lambda: False) -> Callable[[], bool]:
        """Return a predicate that extends a deadline while md waits for a disk. A dying disk can
        delay md on all hosts, and each that reported md as hung would be fenced. A disk that holds
        a request is waited for without limit. Any other sign counts for `DISK_TIMEOUT_S` after
        that, since a deadlocked md has requests in flight too."""
        table, stalls = self._array.table, _StallDetector(self._array.table)
        end_s = time.monotonic() + DISK_TIMEOUT_S

        def waits() -> bool:
            nonlocal end_s
            is_stalled = stalls.has_found_stall(below_gates=or_while())
            if is_stalled or table.io_waits_at_gate or table.direct_io.is_outstanding:
                end_s = time.monotonic() + DISK_TIMEOUT_S
                return True
            return self._array.ranges.awaits_preempted_writes or (
                time.monotonic() < end_s and (table.waits_for_devices or or_while())
            )

        return waits

    def while_range_move_waits(self) -> Callable[[], bool]:
        """Like `while_md_waits`, but also extend while a failed write blocks a range move. A
        timeout makes the writer ask the next node to move, and two blocked nodes deadlock."""
        writes, table = self._array.blocked_writes, self._array.table
        return self.while_md_waits(
            lambda: writes.md_awaits_failed_writes and bool(table.pending_failure())
        )
