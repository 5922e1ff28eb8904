"""Detection of members whose cache flushes fail, and of error gates that drop flushes.

md discards the result of a flush (md.c, md_end_flush). The daemon therefore periodically flushes
every member that was written since its last flush.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from mdcluster.core.model.ids import ARRAYS_MAX, ArrayId, DeviceId
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.attached_member import AttachedMember, flush_disk, status_of
from mdcluster.md.kernel.linux.sysfs import READ_BYTES_MAX
from mdcluster.md.results import DriverError
from mdcluster.metadata.device import WRITE_REJECTED_ERRNOS
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.tasks import start_job, start_monitor
from mdcluster.scheduling.timers import sleep_aligned
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

INTERVAL_S: Final = 2.0
"""The time between flushes. md's delay before it clears a bitmap bit must be longer than this."""


class FlushMonitor:
    """The task that flushes the members of all arrays. A hanging member delays no other member."""

    def __init__(
        self,
        arrays: Callable[[], Iterable[KernelArray]],
        report_failure: Callable[[ArrayId, DeviceId, str], None],
        deadline_ms: int,
        reload_gates: Callable[[KernelArray], Awaitable[None]],
    ) -> None:
        self._reload_gates = reload_gates
        self._arrays = arrays
        self._report_failure = report_failure
        self._deadline_ms = deadline_ms
        self._workers = Workers(2 * ARRAYS_MAX, urgency=Urgency.FLUSH)
        self._write_counters = _WriteCounters()
        self._sectors_written_at_flush: dict[AttachedMember, int] = {}
        self._flush_tasks: dict[AttachedMember, asyncio.Task[None]] = {}
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = self._task or start_monitor("flush monitor", self._run)

    def stop(self) -> None:
        for task in filter(None, (self._task, *self._flush_tasks.values())):
            task.cancel()
        self._task = None
        self._write_counters.read(())

    async def _run(self) -> None:
        while True:
            await sleep_aligned(INTERVAL_S)
            arrays = (array for array in self._arrays() if not array.md.read_only)
            members = {
                m: array for array in arrays for m in array.table.members.values() if _in_use(m)
            }
            written = await asyncio.to_thread(self._write_counters.read, members)
            self._sectors_written_at_flush = {
                m: self._sectors_written_at_flush.get(m, 0) for m in members
            }
            for member, sectors in written.items():
                is_due = sectors is None or sectors != self._sectors_written_at_flush[member]
                if is_due and member not in self._flush_tasks:
                    check = self._flush_member(members[member], member, sectors or 0)
                    self._flush_tasks[member] = start_job("flush of a member", check)

    async def _flush_member(self, array: KernelArray, member: AttachedMember, sectors: int) -> None:
        try:
            flush = partial(_flush_and_check_gate, member)
            why, is_stale = await self._workers.run(member.path, self._deadline_ms, flush)
            if is_stale and not why:
                await self._reload_gate(array, member)
        except IoTimeoutError:
            return  # A timeout does not prove that the member has failed.
        finally:
            del self._flush_tasks[member]
        self._sectors_written_at_flush[member] = sectors
        if not (why and _in_use(member) and member in array.table.members.values()):
            return
        status = status_of(member)  # `ArrayWatcher` reports the failures that md has noticed.
        if array in self._arrays() and not (status.faulty or status.blocked):
            self._report_failure(array.md.state.uuid, member.device, why)

    async def _reload_gate(self, array: KernelArray, member: AttachedMember) -> None:
        if array.table.io_waits_at_gate:
            return
        log.warning("%s has turned its write cache on; reloading its error gate", member.path)
        try:
            await self._reload_gates(array)
        except DriverError as error:  # The reload is retried after the member's next write.
            log.error("%s does not get the array's flushes yet: %s", member.path, error)


def _flush_and_check_gate(member: AttachedMember) -> tuple[str | None, bool]:
    """Return why the flush failed or None, and whether the member's error gate drops flushes."""
    return _flush(member), member.gate is not None and member.gate.device.drops_flushes


def _in_use(member: AttachedMember) -> bool:
    return member.entry.role >= 0 and not member.failed


class _WriteCounters:
    """The members' counts of written sectors. Each `stat` file stays open, to save CPU time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._fds: dict[AttachedMember, int] = {}
        self._last_readings: dict[AttachedMember, tuple[bytes, int | None]] = {}

    def read(self, members: Collection[AttachedMember]) -> dict[AttachedMember, int | None]:
        """Return the sectors written to each member, or None if the kernel does not count them."""
        written = {}
        with self._lock:
            for member in members:
                with suppress(OSError, DriverError):  # The member is being removed.
                    written[member] = self._sectors_written(member)
            for member in self._fds.keys() - written:
                os.close(self._fds.pop(member))
                self._last_readings.pop(member, None)
        return written

    def _sectors_written(self, member: AttachedMember) -> int | None:
        if member not in self._fds:
            try:
                self._fds[member] = os.open(
                    member.dir.block_dir / "stat", os.O_RDONLY | os.O_CLOEXEC
                )
            except FileNotFoundError:
                return None
        text = os.pread(self._fds[member], READ_BYTES_MAX, 0)
        if member not in self._last_readings or self._last_readings[member][0] != text:
            self._last_readings[member] = (
                text,
                member.dir.sectors_written if member.dir.has_iostats else None,
            )
        return self._last_readings[member][1]


def _flush(member: AttachedMember) -> str | None:
    """Flush the disk directly, since a daemon that blocked in the error gate could not exit. Ignore
    path errors if the member has an error gate, which delays md's own flushes during an outage."""
    return flush_disk(
        member.io_path,
        member.disk_number,
        only_errnos=WRITE_REJECTED_ERRNOS if member.gate else None,
    )
