"""Holding back an array's I/O: suspended ranges, paused error gates and a spectator's reads."""

import asyncio
from collections.abc import Awaitable
from dataclasses import dataclass
from functools import partial
from typing import Final

from mdcluster.md import results as md
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.driver.calls import Calls, log
from mdcluster.md.kernel.parts.read_only import block_reads
from mdcluster.scheduling.scheduler import PRIORITIES, Urgency, current_priority
from mdcluster.scheduling.workers import IoTimeoutError

WRITE_DRAIN_TIMEOUT_S: Final = 1.0
"""How long a node that has lost its I/O lease lets writes finish before it closes error gates."""


@dataclass
class Suspension:
    _array: KernelArray
    _calls: Calls
    paused: bool = False  # This node has no I/O lease, so the error gates must hold all I/O.

    async def suspend_range(self, lo_sectors: int, hi_sectors: int) -> None:
        empty = lo_sectors >= hi_sectors
        self._array.ranges.requested_sectors = (0, 0) if empty else (lo_sectors, hi_sectors)
        # A range change would wait for blocked writes, and before Linux 6.7 hold md's lock too.
        why = self._array.admission.why_writes_wait
        if why and not empty:
            raise md.DriverError(f"array {self._array.md.name}: {why}")
        if not why:  # Writes are not blocked. If they were, `activate` would set the range later.
            await self._apply_suspended_range()

    async def suspend_all(self, on: bool) -> None:
        """Suspend or resume all I/O. The error gates close last, so md can finish its writes."""
        self.paused = on
        if not on:
            await self.apply_gate_pause()
        suspending = asyncio.create_task(self._suspend_all_writes(on))
        # If this call fails or is cancelled first, nobody else looks at the task's error.
        suspending.add_done_callback(lambda task: task.cancelled() or task.exception())
        if on:
            await asyncio.wait([suspending], timeout=WRITE_DRAIN_TIMEOUT_S)
            await self.apply_gate_pause()
        if suspending.done() or not self._array.table.io_waits_at_gate:
            await suspending
        else:  # Draining the writes ends only when a later call opens the error gates.
            self._finish_suspend_in_background(suspending)

    async def apply_gate_pause(self) -> None:
        """Pause or resume the error gates. Skip an inactive array, which must read its bitmap."""
        if (
            any(m.gate for m in self._array.table.members.values())
            and not self._array.md.is_stopped
        ):
            lane = self._calls.lane("gates of")
            await lane.run(lambda: self._array.pause_gates(self.paused), lambda: True)

    async def suspend_for_stop(self) -> None:
        for member in self._array.table.members.values():
            if member.gate:
                member.gate.stop_reporting_failure()
        # Do not wait for I/O at a closed error gate: it may never drain, and a stop can do without.
        if self._array.table.io_waits_at_gate:
            self._array.ranges.suspend_all_requested = True
            self.suspend_in_background()
            return
        try:
            await self._suspend_all_writes(True)
        except md.DriverError as error:
            # A warning is enough, because md's write-pending state blocks the writes too.
            log.warning("array %s: %s", self._array.md.name, error)

    async def fail_all_io(self) -> bool:
        self._array.ranges.suspend_all_requested = True
        if not self._array.table.io_waits_at_gate:
            self.suspend_in_background()
        try:
            return await self._calls.run_to_end(self._array.fail_all_io)
        except md.DriverError as error:
            log.error("array %s: cannot make its I/O fail: %s", self._array.md.name, error)
            return False

    async def _suspend_all_writes(self, on: bool) -> None:
        self._array.ranges.suspend_all_requested = on
        if not self._array.admission.why_writes_wait:  # Otherwise `activate` suspends them later.
            await self._apply_suspended_range()

    async def _apply_suspended_range(self) -> None:
        """Give md the requested suspended range. For an inactive array, `run` does so later."""
        if self._array.md.read_only or self._array.md.is_stopped:
            return
        lane, name = self._calls.lane("suspended range of"), self._array.md.name
        try:
            deadline_ms = lane.threads.suspend_deadline_ms
            suspend = partial(self._array.ranges.suspend, deadline_ms / 1000)
            await lane.run(suspend, self._calls.while_range_move_waits(), deadline_ms)
        except IoTimeoutError as error:
            if why := self._array.table.pending_failure() or self._array.admission.why_writes_wait:
                raise md.DriverError(f"array {name}: failure pending: {why}") from None
            if not await lane.wait_for_timed_out_call():
                raise md.HungError(
                    f"array {name}: md hung while moving a suspended range: {error}"
                ) from None
            await self._apply_suspended_range()

    def suspend_in_background(self) -> None:
        """Update md's suspended range in a task: on Linux 6.12 it can block until `activate`."""
        if self._array.md.read_only or self._array.ranges.is_request_applied:
            return
        self._finish_suspend_in_background(self._apply_suspended_range())

    def _finish_suspend_in_background(self, suspending: Awaitable[None]) -> None:
        async def logged() -> None:
            current_priority.set(PRIORITIES[Urgency.WRITES])
            try:
                await suspending
            except md.DriverError as error:
                log.error("array %s: cannot suspend all writes: %s", self._array.md.name, error)

        self._calls.threads.run_in_background(logged())

    async def block_reads(self) -> None:
        """Make a spectator's reads fail. For an inactive array, `run` does so later."""
        if self._array.md.read_only and not self._array.md.is_stopped:
            self._array.reads.blocked = True
            await self._calls.lane("reads of").run(partial(block_reads, self._array.table))

    async def try_block_reads(self) -> None:
        try:
            await self.block_reads()
        except (md.DriverError, IoTimeoutError, OSError) as error:
            log.error("array %s: cannot block its reads: %s", self._array.md.name, error)
