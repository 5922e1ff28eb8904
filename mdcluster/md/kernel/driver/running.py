"""One assembled array: its parts, its stop and its status."""

import asyncio
import time
from functools import partial
from typing import Final

from mdcluster.core.backoff import doubled
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.md import results as md
from mdcluster.md.activity import ActivitySample, RequestCounts
from mdcluster.md.io.counters import disk_counters
from mdcluster.md.kernel.array import CLOSE_RETRY_S, CLOSE_WAIT_S, KernelArray
from mdcluster.md.kernel.device.block_size import block_bytes_of
from mdcluster.md.kernel.driver.calls import Calls, Threads, log
from mdcluster.md.kernel.driver.members import Members
from mdcluster.md.kernel.driver.suspension import Suspension
from mdcluster.md.kernel.driver.syncs import Syncs
from mdcluster.md.kernel.linux.openers import find_opener
from mdcluster.scheduling.tasks import start_monitor
from mdcluster.scheduling.workers import IoTimeoutError

STOP_RETRY_S: Final = 0.5
STOP_RETRY_MAX_S: Final = 16.0
MARKS_DELAY_S: Final = 1.0
"""The time from a commit until md's stale marks are dropped. It doubles at each attempt."""
MARKS_DELAY_MAX_S: Final = 60.0
_WRITE_REFUSED_MESSAGE: Final = "the last copy has refused a write"
_READ_FAILED_MESSAGE: Final = "the last copy has a bad sector"
_STALE_BAD_BLOCKS_MESSAGE: Final = "md hides sectors that are readable again"
_ARRAY_BROKEN_MESSAGE: Final = "md has given up on the last copy"


class RunningArray:
    def __init__(self, array: KernelArray, threads: Threads) -> None:
        self.array = array
        self.calls = Calls(array, threads, self._stop_awaits_copy)
        self.suspension = Suspension(array, self.calls)
        self.syncs = Syncs(array, self.calls)
        self.members = Members(array, self.calls, self.suspension, self.syncs)
        self._marks_task: asyncio.Task[None] | None = None
        self._marks_delay_s = MARKS_DELAY_S

    def drop_stale_marks_soon(self, committed: ArrayState) -> None:
        self.array.stale_marks.committed(committed)
        self._marks_delay_s = MARKS_DELAY_S
        is_idle = self._marks_task is None or self._marks_task.done()
        if is_idle and self.array.stale_marks.are_suspected:
            self._marks_task = start_monitor("bitmap clearing", self._drop_stale_marks)

    async def _drop_stale_marks(self) -> None:
        marks = self.array.stale_marks
        while marks.are_suspected:
            await asyncio.sleep(self._marks_delay_s)
            self._marks_delay_s = doubled(self._marks_delay_s, MARKS_DELAY_MAX_S)
            try:
                if marks.may_drop:
                    await self.calls.run_to_end(marks.drop)
            except (md.DriverError, IoTimeoutError) as error:
                log.info("array %s: old bitmap bits stay for now: %s", self.array.md.name, error)

    def close(self) -> None:
        if self._marks_task is not None:
            self._marks_task.cancel()

    def _stop_awaits_copy(self) -> bool:
        return self.syncs.current is not None and self.syncs.current.stop_awaits_copy

    @property
    def _close_wait_s(self) -> float:
        """How long to wait for programs to close an array. This is less than the call's deadline,
        so that a stop cannot take effect after its caller has given up."""
        return min(CLOSE_WAIT_S, self.calls.threads.deadline_ms / 2000)

    async def set_read_only(self, on: bool) -> None:
        if self.array.md.read_only or self.array.md.rejects_writes == on:
            return
        if on:
            await self.syncs.interrupt()
        await self.calls.run_to_end(lambda: self.array.set_read_only(on, self._close_wait_s))

    async def why_in_use(self) -> Refusal | None:
        """Return why `stop` would be refused, or None. Give udev time to close the array first."""
        end_s = time.monotonic() + self._close_wait_s
        find = partial(find_opener, self.array.md.device_path, self.array.md.root)
        while True:
            opener = await self.calls.lane("openers of").run(find)
            why = opener.description if opener else self.array.table.pending_failure()
            if not why:
                return None
            if (opener and opener.is_persistent) or time.monotonic() >= end_s:
                cause = f"array {self.array.md.name} is in use on this node ({why})"
                return Refusal(Code.PREPARE_FAILED, cause)
            await asyncio.sleep(CLOSE_RETRY_S)

    async def stop(self, *, force: bool = False) -> bool:
        """Stop the array. `force` suspends new writes, drains those in flight, and then fails all
        I/O if this kernel allows that. The array stops once its users have closed it."""
        if force and not self.array.md.was_stopped_by_others:
            await self.suspension.suspend_for_stop()
        retry_s = STOP_RETRY_S
        stop = partial(self._stop, 0 if force else self._close_wait_s)
        io_fails = self.array.md.read_only or self.array.md.rejects_writes
        while True:
            try:
                return await self.calls.run_to_end(stop)
            except md.ArrayBusyError as error:
                if not force:
                    raise
                if retry_s == STOP_RETRY_S:
                    await self.suspension.try_block_reads()
                    log.warning(
                        "%s; its I/O fails or waits, and it will be stopped once it is closed",
                        error,
                    )
                io_fails = io_fails or await self.suspension.fail_all_io()
                await asyncio.sleep(retry_s)  # Back off, because the kernel logs each attempt.
                retry_s = doubled(retry_s, STOP_RETRY_MAX_S)

    def _stop(self, timeout_s: float) -> bool:
        """Stop the array. If unused, first unpause its error gates so md can write the bitmap."""
        if (
            self.suspension.paused
            and find_opener(self.array.md.device_path, self.array.md.root) is None
        ):
            self.array.pause_gates(False)
        try:
            return self.array.stop(timeout_s)
        except md.ArrayBusyError:
            self.array.pause_gates(self.suspension.paused)
            raise

    def status(self) -> md.ArrayStatus:
        sync = self.syncs.current
        lo, hi = self.array.md.suspended_sectors
        members = self.array.table.members.values()
        return md.ArrayStatus(
            array=self.array.md.state.uuid,
            members=self.array.table.member_statuses(),
            write_pending=self.array.md.write_pending or any(m.gate_holds_io for m in members),
            thread_idle=self.array.md.raid_thread_idle,
            writes_in_flight=self.array.table.writes_in_flight,
            suspend_lo_sectors=lo,
            suspend_hi_sectors=hi,
            sync_kind=sync.kind if sync else None,
            sync_completed_sectors=sync.position_sectors if sync else 0,
            openers=self.array.md.holder_count,
            raid_disks=self.array.md.state.raid_disks,
            size_sectors=self.array.md.state.size_sectors,
            visible_sectors=self.array.md.visible_sectors,
            read_only=self.array.md.rejects_writes,
            has_bitmap=self.array.bitmap.slot is not None,
            device=self.array.md.dir.name,
            block_bytes=block_bytes_of(self.array.md.dir),
            unreadable=self.array.bad_blocks.unreadable,
        )

    def activity(self) -> ActivitySample:
        """Return request counts. They omit reads of listed sectors, which md fails in silence."""
        array_dir, members = self.array.md.dir, [*self.array.table.members.values()]
        writes, reads = self.array.failures.refused_writes, self.array.bad_blocks.failed_reads
        error = _WRITE_REFUSED_MESSAGE if writes else _READ_FAILED_MESSAGE
        counts, refusal = RequestCounts(*array_dir.request_counts, writes + reads, error), ""
        if not self.array.md.read_only and array_dir.state == "broken":
            refusal = _ARRAY_BROKEN_MESSAGE
        elif not self.array.md.read_only and (
            self.array.bad_blocks.hides_rewritten_sectors or self.members.keeps_data_hidden
        ):
            refusal = _STALE_BAD_BLOCKS_MESSAGE
        counters = {m.device: disk_counters(m.disk_number, 0) for m in members if not m.failed}
        return ActivitySample(counts, counters, refusal, needs_restart=bool(refusal))
