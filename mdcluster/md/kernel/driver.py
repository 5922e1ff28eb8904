"""The `Driver` for the kernel's md, whose arrays appear as /dev/md/NAME.

The parts of `KernelArray` do the blocking work. This module gives each call a thread and a
deadline. The calls of one array run one at a time. Sync steps, error gates and suspended ranges are
exempt, because they can wait for writes that only a later call unblocks.
"""

import asyncio
import logging
import os
import subprocess
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from mdcluster.blockdev import DiskIdentity, read_attribute
from mdcluster.core._backoff import doubled
from mdcluster.core.model.array import ArrayState, Member, SyncKind
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ARRAYS_MAX, ArrayId, DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.rules.sync.bad_sectors import range_in_repair
from mdcluster.core.rules.sync.crash_repair import is_repairing
from mdcluster.md import driver as md
from mdcluster.md._interface import Listener, NeedsRestart
from mdcluster.md.activity import ActivitySample, RequestCounts
from mdcluster.md.io_counters import IoCounters, disk_counters
from mdcluster.md.kernel._deletion import restore_parameter
from mdcluster.md.kernel._thin_copy import has_thin_target
from mdcluster.md.kernel.array import CLOSE_RETRY_S, CLOSE_WAIT_S, METADATA_TYPE, KernelArray
from mdcluster.md.kernel.array_watcher import ArrayWatcher, FailureCallback
from mdcluster.md.kernel.device.array_device import DISK_TIMEOUT_S, kernel_version, poll_delays_s
from mdcluster.md.kernel.device.block_size import block_bytes_of
from mdcluster.md.kernel.device.takeover_file import read_takeover_file
from mdcluster.md.kernel.error_gates.device import remove_unused_gates
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePhase, GatePolicy
from mdcluster.md.kernel.flush_monitor import FlushMonitor
from mdcluster.md.kernel.linux.openers import find_opener
from mdcluster.md.kernel.linux.sysfs import SYS, ArrayDir, external_arrays
from mdcluster.md.kernel.parts.admission import WritesBlockedError
from mdcluster.md.kernel.parts.read_only import block_reads
from mdcluster.md.kernel.poll_thread import PollThread
from mdcluster.md.kernel.sync import KernelSync, next_dirty
from mdcluster.md.raid import GeometryError
from mdcluster.md.scrub import Scrub
from mdcluster.workers import IoTimeoutError, Workers
from mdcluster.write_gate import GateCheck

log = logging.getLogger(__name__)
T = TypeVar("T")

SYNC_STEP_DEADLINE_MS: Final = 24 * 3_600_000
"""The deadline for copying one sync window. It is practically unlimited: `stop_sync` can abort."""
THREADS_PER_ARRAY: Final = 8
"""The worker threads allowed per array. Sync steps, suspended ranges, error gates and member checks
each need a thread. A hanging disk can block them all, and a further call must still find one."""
POLL_S: Final = 0.02
WRITE_DRAIN_TIMEOUT_S: Final = 1.0
"""How long a node that has lost its I/O lease lets writes finish before it closes error gates."""
_HELD_QUIESCE_MS: Final = 250
REATTACH_DEADLINE_MS: Final = 60_000
STOP_RETRY_S: Final = 0.5
STOP_RETRY_MAX_S: Final = 16.0
MODULES: Final = ("md_mod", "raid1", "raid10")
_WRITE_REFUSED_MESSAGE: Final = "the last copy has refused a write"
_READ_FAILED_MESSAGE: Final = "the last copy has a bad sector"
_STALE_BAD_BLOCKS_MESSAGE: Final = NeedsRestart("md hides sectors that another node has rewritten")
_ARRAY_BROKEN_MESSAGE: Final = NeedsRestart("md has given up on the last copy")


@dataclass(eq=False, slots=True)
class _RunningArray:
    array: KernelArray
    watcher: ArrayWatcher
    sync: KernelSync | None = None
    paused: bool = False  # This node has no I/O lease, so the error gates must hold all I/O.
    unwritable: Collection[DeviceId] = ()  # These members refused the last superblock write.
    is_crash_repair: bool = False  # The current sync operation is the repair after a node's crash.


class KernelDriver:
    """The `Driver` for the kernel's md. It needs root, and belongs to one event loop.
    `check_write_gate` is called before md may copy. `suspend_deadline_ms` limits the time to
    change a suspended range, and `write_deadline_ms` any other call. Both are extended, up to
    `DISK_TIMEOUT_S`, while md waits for a disk. `gates=None` disables error gates."""

    def __init__(
        self,
        check_write_gate: GateCheck,
        *,
        write_deadline_ms: int = 10_000,
        suspend_deadline_ms: int = 5_000,
        takeover_dir: Path = Path("/run/mdcluster"),
        sysfs_root: Path = SYS,
        gates: ErrorGates | None = None,
    ) -> None:
        self._gates = gates or ErrorGates(GatePolicy(), enabled=False)
        self._check_write_gate = check_write_gate
        self._deadline_ms = write_deadline_ms
        self._suspend_deadline_ms = suspend_deadline_ms
        self._takeover_dir, self._sysfs_root = takeover_dir, sysfs_root
        self._workers = Workers(THREADS_PER_ARRAY * ARRAYS_MAX)
        self._arrays: dict[ArrayId, _RunningArray] = {}
        self._discarding: set[ArrayId] = set()  # arrays whose assembly has timed out
        self._read_leases: dict[ArrayId, int] = {}
        self._unknown_arrays: tuple[ArrayDir, ...] = ()
        self._listeners: list[Listener] = []
        self._unstarted_watchers: list[ArrayWatcher] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._poll_thread = PollThread()
        self._flush_monitor = FlushMonitor(
            lambda: (running.array for running in self._arrays.values()),
            lambda array, device, why: self._failure_callback(array)(device, why, FailureKind.NONE),
            write_deadline_ms,
            lambda array: self._run_in_worker(array, array.shape.reload_gates),
        )

    @property
    def serial_holds(self) -> bool:  # whether nodes must take turns to move a suspended range
        """Whether nodes must move their suspended ranges one at a time. Before Linux 6.7, a move
        drains I/O under md's lock, and a write error meanwhile hangs md (suspend_lo_store)."""
        return kernel_version() < (6, 7)

    @property
    def _close_wait_s(self) -> float:
        """How long to wait for programs to close an array. This is less than the call's deadline,
        so that a stop cannot take effect after its caller has given up."""
        return min(CLOSE_WAIT_S, self._deadline_ms / 2000)

    # --- takeover from an earlier daemon -------------------------------------------------------

    @property
    def outlives_daemon(self) -> bool:
        return True

    @property
    def strangers(self) -> tuple[str, ...]:
        return tuple(place.name for place in self._unknown_arrays if place.exists())

    @property
    def in_use(self) -> dict[DeviceId, DiskIdentity]:
        return dict(pair for array in self._arrays for pair in self.in_use_by(array).items())

    def in_use_by(self, array: ArrayId) -> dict[DeviceId, DiskIdentity]:
        running = self._arrays.get(array)
        members = running.array.table.members.values() if running else ()
        return {m.device: (0, os.makedev(*m.disk_number)) for m in members if not m.failed}

    def member_on(self, disk: DiskIdentity) -> DeviceId | None:
        members = (m for one in self._arrays.values() for m in [*one.array.table.members.values()])
        return next((m.device for m in members if (0, os.makedev(*m.disk_number)) == disk), None)

    async def inherit(self, states: Iterable[ArrayState]) -> tuple[ArrayId, ...]:
        """Take over the running arrays in `states`, and only log the others. Raise DriverError if
        an array has no takeover file in /run, as its UUID is unknown and it would seem stopped."""
        known = {state.uuid: state for state in states}
        await asyncio.to_thread(restore_parameter, self._sysfs_root, self._takeover_dir)
        for array_dir in external_arrays(METADATA_TYPE, self._sysfs_root):
            if array_dir.state in ("clear", "inactive"):
                continue
            notes = read_takeover_file(self._takeover_dir / f"{array_dir.name}.json")
            if notes is None:
                raise md.DriverError(
                    f"the kernel runs cluster array {array_dir.name}, but {self._takeover_dir} "
                    f"has no record of it; stop it (mdadm --stop /dev/{array_dir.name})"
                )
            state = known.get(notes.array)
            if state is None:
                log.error(
                    "the kernel runs cluster array %s, which this node has no record of; stop it "
                    "(mdadm --stop /dev/%s), or restore the state directory",
                    array_dir.name,
                    array_dir.name,
                )
                self._unknown_arrays += (array_dir,)
                continue
            array = self._new_array(state, notes.read_only, array_dir.name)
            needs_bitmap = state.trusts_bitmap and not notes.read_only
            if needs_bitmap and not (array_dir.path / "bitmap/metadata").exists():
                # The previous daemon died before adding the bitmap, so the array had no writes.
                await self._run_to_end(array, array.stop)
                continue
            await self._run_to_end(array, partial(array.inherit, notes))
            running = _RunningArray(array, self._new_watcher(array))
            self._arrays[state.uuid] = running
            self._unstarted_watchers.append(running.watcher)
            self._flush_monitor.start()
        if self._gates.enabled:
            await asyncio.to_thread(remove_unused_gates)
        await asyncio.gather(
            *(self._try_quiesce(running.array) for running in self._arrays.values())
        )
        return tuple(self._arrays)

    async def _try_quiesce(self, target: KernelArray) -> None:
        """Suspend an inherited array's writes and stop its sync. If a slow disk causes a timeout,
        leave the rest to `stop_sync`: a long wait at startup could get this node fenced."""
        deadline_ms = self._suspend_deadline_ms
        if target.table.has_closed_gate:  # Its I/O cannot drain before this daemon has started.
            deadline_ms = min(deadline_ms, _HELD_QUIESCE_MS)
        try:
            await self._workers.run(_quiesce_worker_key(target), deadline_ms, target.quiesce)
        except IoTimeoutError:
            if not target.table.waits_for_disk_or_failure:
                if await self._wait_for_timed_out_call(_quiesce_worker_key(target)):
                    return
                raise
            log.warning(
                "array %s: taken over, but md is waiting for an unresponsive or failed disk; "
                "changes are delayed until that I/O ends",
                target.md.name,
            )

    async def _ensure_quiesced(self, target: KernelArray) -> None:
        while not await self._wait_for_timed_out_call(_quiesce_worker_key(target)):
            continue
        if not target.quiesced:
            extend = _slow_disk_deadline_extender(target)
            await self._workers.run(
                _quiesce_worker_key(target), self._deadline_ms, target.quiesce, extend
            )

    # --- start and stop ------------------------------------------------------------------------

    async def assemble(
        self,
        state: ArrayState,
        paths: dict[DeviceId, str],
        slot_offset_sectors: int,
        *,
        read_only: bool,
    ) -> None:
        if state.uuid in self._arrays:
            raise md.DriverError(f"array {state.name} is already assembled")
        if state.uuid in self._discarding:
            raise IoTimeoutError(f"array {state.name}: an earlier start has not ended yet")
        read_only = read_only or slot_offset_sectors < 0
        try:
            array = self._new_array(state, read_only)
        except GeometryError as error:
            raise md.DriverError(f"array {state.name} cannot be assembled: {error}") from error
        key, assembled = array.md.dir.name, threading.Event()

        def assemble() -> None:
            _assemble(array, paths, slot_offset_sectors, self._sysfs_root)
            assembled.set()

        try:
            await self._run_in_worker(array, assemble)
        except IoTimeoutError:
            self._discarding.add(state.uuid)
            self._run_in_background(self._discard_late_assembly(array, key, assembled))
            raise
        running = _RunningArray(array, self._new_watcher(array))
        self._arrays[state.uuid] = running
        # `run` starts the watcher, but blocks if an error gate closes. So a failure starts it too.
        array.table.on_member_failing = running.watcher.start

    async def _discard_late_assembly(
        self, array: KernelArray, key: str, assembled: threading.Event
    ) -> None:
        """Undo an assembly that ends after its timeout. It would keep its disks and error gates."""
        try:
            while not await self._wait_for_timed_out_call(key):
                continue
            if assembled.is_set():
                await self._workers.run(key, self._deadline_ms, array.stop, lambda: True)
        except (md.DriverError, IoTimeoutError) as error:
            log.error("array %s: cannot undo a start that timed out: %s", array.md.name, error)
        finally:
            self._discarding.discard(array.md.state.uuid)

    def _new_array(self, state: ArrayState, read_only: bool, kernel_name: str = "") -> KernelArray:
        return KernelArray(
            state,
            read_only=read_only,
            kernel_name=kernel_name,
            notes_dir=self._takeover_dir,
            root=self._sysfs_root,
            gates=self._gates,
        )

    def _new_watcher(self, target: KernelArray) -> ArrayWatcher:
        loop, array = asyncio.get_running_loop(), target.md.state.uuid

        def notify(found: Ranges, device: DeviceId | None) -> None:
            for listener in list(self._listeners):
                listener.bad_sectors(array, found, device)

        def stopped() -> None:
            log.warning("array %s: another program has stopped it on this node", target.md.name)
            for listener in list(self._listeners):
                listener.on_foreign_stop(array)

        return ArrayWatcher(
            target,
            self._failure_callback(array),
            lambda *report: _call_in_loop(loop, partial(notify, *report)),
            self._poll_thread,
            on_foreign_stop=partial(_call_in_loop, loop, stopped),
        )

    def _failure_callback(self, array: ArrayId) -> FailureCallback:
        loop = asyncio.get_running_loop()

        def notify(device: DeviceId, why: str, kind: FailureKind) -> None:
            for listener in list(self._listeners):
                listener.member_failed(array, device, why, kind)

        return lambda device, why, kind: _call_in_loop(loop, partial(notify, device, why, kind))

    async def run(self, array: ArrayId) -> None:
        running = self._running_array(array)
        await self._run_to_end(running.array, running.array.run)
        self._flush_monitor.start()
        running.watcher.start()
        await self._apply_gate_pause(running)
        if self._read_leases.get(array) == 0:
            await self._block_reads(running.array)

    async def set_read_only(self, array: ArrayId, on: bool) -> None:
        running = self._running_array(array)
        target = running.array
        if target.md.read_only or target.md.rejects_writes == on:
            return
        if on and running.sync is not None:
            await self._run_in_worker(target, running.sync.interrupt)
        await self._run_to_end(target, lambda: target.set_read_only(on, self._close_wait_s))

    async def why_in_use(self, array: ArrayId) -> str:
        """Return why `stop` would be refused, or ''. Give udev time to close the array first."""
        target = self._running_array(array).array
        end_s = time.monotonic() + self._close_wait_s
        key = f"openers of {target.md.dir.name}"
        find = partial(find_opener, target.md.device_path, self._sysfs_root)
        while True:
            opener = await self._workers.run(key, self._deadline_ms, find)
            why = opener.description if opener else target.table.pending_failure()
            if not why or (opener and opener.is_persistent) or time.monotonic() >= end_s:
                return why and f"array {target.md.name} is in use on this node ({why})"
            await asyncio.sleep(CLOSE_RETRY_S)

    async def set_bitmap(
        self, array: ArrayId, slot_offset_sectors: int, chunk_sectors: int = 0
    ) -> None:
        target = self._running_array(array).array
        await self._run_in_worker(
            target, lambda: target.shape.set_bitmap(slot_offset_sectors, chunk_sectors)
        )

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        """Stop the array. `force` suspends new writes, drains those in flight, and then fails all
        I/O if this kernel allows that. The array stops once its users have closed it."""
        running = self._running_array(array)
        target = running.array
        if not force and target.table.pending_failure():
            raise md.ArrayBusyError(
                f"array {target.md.name}: a member failure has not been applied on every node yet"
            )
        if running.sync is not None:
            await self.stop_sync(array)
        if force and not target.md.was_stopped_by_others:
            await self._suspend_for_stop(running)
        retry_s = STOP_RETRY_S
        stop = partial(self._stop, running, 0 if force else self._close_wait_s)
        io_fails = target.md.read_only or target.md.rejects_writes
        while True:
            try:
                clean = await self._run_to_end(target, stop)
                break
            except md.ArrayBusyError as error:
                if not force:
                    raise
                if retry_s == STOP_RETRY_S:
                    await self._try_block_reads(target)
                    log.warning(
                        "%s; its I/O fails or waits, and it will be stopped once it is closed",
                        error,
                    )
                io_fails = io_fails or await self._fail_all_io(running)
                await asyncio.sleep(retry_s)  # Back off, because the kernel logs each attempt.
                retry_s = doubled(retry_s, STOP_RETRY_MAX_S)
        running.watcher.stop()
        del self._arrays[array]
        return clean

    def _stop(self, running: _RunningArray, timeout_s: float) -> bool:
        """Stop the array. If unused, first unpause its error gates so md can write the bitmap."""
        target = running.array
        if running.paused and find_opener(target.md.device_path, self._sysfs_root) is None:
            target.pause_gates(False)
        try:
            return target.stop(timeout_s)
        except md.ArrayBusyError:
            target.pause_gates(running.paused)
            raise

    async def _fail_all_io(self, running: _RunningArray) -> bool:
        running.array.ranges.suspend_all_requested = True
        if not running.array.table.io_waits_at_gate:
            self._suspend_in_background(running.array)
        try:
            return await self._run_to_end(running.array, running.array.fail_all_io)
        except md.DriverError as error:
            log.error("array %s: cannot make its I/O fail: %s", running.array.md.name, error)
            return False

    async def _suspend_for_stop(self, running: _RunningArray) -> None:
        target = running.array
        for member in target.table.members.values():
            if member.gate:
                member.gate.stop_reporting_failure()
        # Do not wait for I/O at a closed error gate: it may never drain, and a stop can do without.
        if target.table.io_waits_at_gate:
            target.ranges.suspend_all_requested = True
            self._suspend_in_background(target)
            return
        try:
            await self._suspend_all_writes(target, True)
        except md.DriverError as error:
            # A warning is enough, because md's write-pending state blocks the writes too.
            log.warning("array %s: %s", running.array.md.name, error)

    async def close(self) -> None:
        """Stop managing the arrays, which keep running. On a spectator, reads fail from now on."""
        leased = [one.array for array, one in self._arrays.items() if array in self._read_leases]
        await asyncio.gather(*map(self._try_block_reads, leased))
        for running in self._arrays.values():
            running.watcher.stop()
        self._arrays.clear()
        self._flush_monitor.stop()
        self._gates.close()

    # --- members -------------------------------------------------------------------------------

    def raises_block_size(self) -> bool:
        return kernel_version() < (6, 18)

    def postpone_gates(self, until: Callable[[], bool]) -> None:
        self._gates.may_create = until

    def committed(self, state: ArrayState) -> None:
        if running := self._arrays.get(state.uuid):
            running.watcher.committed(state)
            running.is_crash_repair = is_repairing(state) and not range_in_repair(state)
            running.array.bad_blocks.committed(state)
            running.array.failures.close_dropped_members_gates(state)

    async def release_gates(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        target = self._running_array(array).array
        members = (target.table.members.get(device) for device in devices)
        if waiting := [m.device for m in members if m and m.failed and m.gate_holds_io]:
            key = f"release of {target.md.dir.name}"  # a new thread, as `hasten` may be blocked
            release = partial(
                target.failures.stop_waiting_for_io, frozenset(waiting), applied_everywhere=True
            )
            await self._workers.run(
                key, self._deadline_ms, release, _range_move_deadline_extender(target)
            )

    async def fail(self, array: ArrayId, device: DeviceId) -> None:
        target = self._running_array(array).array
        await self._run_in_worker(target, lambda: target.failures.fail(device, DISK_TIMEOUT_S))

    async def split(self, array: ArrayId, device: DeviceId) -> None:
        """Drain all writes, then fail the member. Otherwise md would acknowledge a write that was
        still queued for the member, without sending it there."""
        target = self._running_array(array).array

        def drain_and_fail() -> None:
            with ExitStack() as suspended:
                with suppress(WritesBlockedError):  # md is already blocking writes.
                    suspended.enter_context(target.ranges.all_suspended())
                target.failures.fail(device, DISK_TIMEOUT_S)

        await self._run_in_worker(target, drain_and_fail)

    async def hasten(self, array: ArrayId, failed: Iterable[DeviceId], *, free: bool) -> None:
        target, failed = self._running_array(array).array, frozenset(failed)
        if free:
            target.blocked_writes.allow_unblock_for(failed)
        hasten = partial(target.failures.stop_waiting_for_io, failed, applied_everywhere=free)
        key = f"hasten {target.md.dir.name}"
        if self._workers.is_overdue(key):
            # The previous `hasten` is still blocked, and does not know of members failed since.
            target.failures.fail_io_that_md_awaits(failed, applied_everywhere=free)
        else:
            await self._workers.run(key, self._suspend_deadline_ms, hasten)

    async def unblock(self, array: ArrayId, device: DeviceId) -> None:
        target = self._running_array(array).array
        await self._run_in_worker(target, lambda: target.failures.unblock(device))

    async def activate(self, array: ArrayId) -> None:
        """Unblock writes. First start any suspension that a member failure has delayed."""
        target = self._running_array(array).array
        self._suspend_in_background(target)
        await self._run_in_worker(target, target.admission.activate)
        for member in target.roles.replaced_members():
            with suppress(WritesBlockedError):  # The next `activate` tries again.
                await self._run_in_worker(target, partial(target.roles.vacate_role, member))
        await self.add_gates(array)

    async def add_gates(self, array: ArrayId) -> None:
        running = self._running_array(array)
        target = running.array
        due = target.table.ungated_members if self._gates.may_create() else []
        if not (target.md.read_only or target.bad_blocks.repair_pending):
            due += [m for m in target.bad_blocks.members_with_stale_entries() if m not in due]
        attached = (m for m in target.table.members.values() if not m.failed and m not in due)
        for member in (*due, *(m for m in attached if m in target.bad_blocks.disabled_spares)):
            busy = running.sync or target.table.recovering_members or target.table.has_path_outage
            if (
                busy
                or running.paused
                or target.md.rejects_writes
                or not target.admission.writes_allowed
            ):
                return
            try:
                await self._run_in_worker(
                    target, partial(target.roles.reattach, member), REATTACH_DEADLINE_MS
                )
            except md.DriverError as error:
                log.warning("%s could not be attached again yet: %s", member.path, error)
                return

    async def remove(self, array: ArrayId, device: DeviceId) -> None:
        target = self._running_array(array).array
        await self._run_in_worker(target, lambda: target.roles.remove(device))

    async def add(self, array: ArrayId, member: Member, path: str) -> None:
        running = self._running_array(array)
        target = running.array
        if running.sync is not None:
            await self._run_in_worker(target, running.sync.interrupt)
        await self._run_in_worker(target, lambda: target.roles.add(member, path))

    async def why_not_change(self, array: ArrayId, *, reshape: bool) -> str:
        target = self._running_array(array).array
        for member in [*target.table.members.values()]:
            if target.table.is_last_in_sync_copy(member) and member.is_gone:
                return md.LAST_COPY_GONE_MESSAGE.format(member.path)
        if target.md.is_linux_6_1 and not reshape:
            return ""
        key = f"members of {target.md.dir.name}"  # A separate thread, so other calls need not wait.
        return await self._workers.run(
            key, self._deadline_ms, target.table.why_members_cannot_change
        )

    async def take_in(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        target, devices = self._running_array(array).array, tuple(devices)
        await self._run_in_worker(target, lambda: target.roles.mark_in_sync(devices))

    async def set_raid_disks(self, array: ArrayId, raid_disks: int) -> None:
        target = self._running_array(array).array
        await self._run_in_worker(target, lambda: target.shape.set_raid_disks(raid_disks))

    async def set_size(self, array: ArrayId, size_sectors: int, visible_sectors: int) -> None:
        target = self._running_array(array).array
        await self._run_in_worker(
            target, lambda: target.shape.set_size(size_sectors, visible_sectors)
        )

    # --- suspended ranges, reads and bitmaps -----------------------------------------------------

    async def set_unreadable(self, array: ArrayId, unreadable: Ranges) -> None:
        target = self._running_array(array).array
        await self._run_in_worker(target, lambda: target.bad_blocks.set_unreadable(unreadable))

    async def hold(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        target = self._running_array(array).array
        empty = lo_sectors >= hi_sectors
        target.ranges.requested_sectors = (0, 0) if empty else (lo_sectors, hi_sectors)
        # A range change would wait for blocked writes, and before Linux 6.7 hold md's lock too.
        why = target.admission.why_writes_wait
        if why and not empty:
            raise md.DriverError(f"array {target.md.name}: {why}")
        if not why:  # Writes are not blocked. If they were, `activate` would set the range later.
            await self._apply_suspended_range(target)

    def write_count(self, array: ArrayId) -> int | None:
        return self._running_array(array).array.md.dir.write_count

    async def hold_all(self, array: ArrayId, on: bool) -> None:
        """Suspend or resume all I/O. The error gates close last, so md can finish its writes."""
        running = self._running_array(array)
        running.paused = on
        if not on:
            await self._apply_gate_pause(running)
        suspending = asyncio.create_task(self._suspend_all_writes(running.array, on))
        # If this call fails or is cancelled first, nobody else looks at the task's error.
        suspending.add_done_callback(lambda task: task.cancelled() or task.exception())
        if on:
            await asyncio.wait([suspending], timeout=WRITE_DRAIN_TIMEOUT_S)
            await self._apply_gate_pause(running)
        if suspending.done() or not running.array.table.io_waits_at_gate:
            await suspending
        else:  # Draining the writes ends only when a later call opens the error gates.
            self._finish_suspend_in_background(running.array, suspending)

    async def _apply_gate_pause(self, running: _RunningArray) -> None:
        """Pause or resume the error gates. Skip an inactive array, which must read its bitmap."""
        target = running.array
        if any(m.gate for m in target.table.members.values()) and not target.md.is_stopped:
            key = f"gates of {target.md.dir.name}"
            await self._workers.run(
                key, self._deadline_ms, lambda: target.pause_gates(running.paused), lambda: True
            )

    async def _suspend_all_writes(self, target: KernelArray, on: bool) -> None:
        target.ranges.suspend_all_requested = on
        if not target.admission.why_writes_wait:  # If md blocks writes, `activate` suspends later.
            await self._apply_suspended_range(target)

    async def _apply_suspended_range(self, target: KernelArray) -> None:
        """Give md the requested suspended range. For an inactive array, `run` does so later."""
        if target.md.read_only or target.md.is_stopped:
            return
        key = f"suspended range of {target.md.dir.name}"
        try:
            deadline_ms = self._suspend_deadline_ms
            suspend = partial(target.ranges.suspend, deadline_ms / 1000)
            await self._workers.run(
                key, deadline_ms, suspend, _range_move_deadline_extender(target)
            )
        except IoTimeoutError as error:
            if why := target.table.pending_failure() or target.admission.why_writes_wait:
                raise md.DriverError(f"array {target.md.name}: failure pending: {why}") from None
            if not await self._wait_for_timed_out_call(key):
                raise md.HungError(
                    f"array {target.md.name}: md hung while moving a suspended range: {error}"
                ) from None
            await self._apply_suspended_range(target)

    async def _wait_for_timed_out_call(self, key: str) -> bool:
        """Wait a little longer for the timed-out call under `key`. Return whether it has ended."""
        end_s = time.monotonic() + self._suspend_deadline_ms / 1000
        delays_s = poll_delays_s(POLL_S)
        while self._workers.is_overdue(key):
            if time.monotonic() >= end_s:
                return False
            await asyncio.sleep(next(delays_s))
        return True

    def _suspend_in_background(self, target: KernelArray) -> None:
        """Update md's suspended range in a task: on Linux 6.12 it can block until `activate`."""
        if target.md.read_only or target.ranges.is_request_applied:
            return
        self._finish_suspend_in_background(target, self._apply_suspended_range(target))

    def _finish_suspend_in_background(
        self, target: KernelArray, suspending: Awaitable[None]
    ) -> None:
        async def logged() -> None:
            try:
                await suspending
            except md.DriverError as error:
                log.error("array %s: cannot suspend all writes: %s", target.md.name, error)

        self._run_in_background(logged())

    def _run_in_background(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def pin_reads(self, array: ArrayId, on: bool) -> None:
        target = self._running_array(array).array
        target.reads.pinned, target.reads.distrusted_at_takeover = on, frozenset()
        if target.md.dir.state != "inactive":
            await self._run_in_worker(target, target.reads.apply)

    def avoid_reads(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        self._running_array(array).array.reads.avoided_members = frozenset(devices)

    async def allow_reads(self, array: ArrayId, until_ms: int) -> None:
        self._read_leases[array] = until_ms
        if running := self._arrays.get(array):
            if until_ms:
                running.array.reads.blocked = False
            else:
                await self._block_reads(running.array)

    async def _block_reads(self, target: KernelArray) -> None:
        """Make a spectator's reads fail. For an inactive array, `run` does so later."""
        if target.md.read_only and not target.md.is_stopped:
            target.reads.blocked = True
            key = f"reads of {target.md.dir.name}"
            await self._workers.run(key, self._deadline_ms, partial(block_reads, target.table))

    async def _try_block_reads(self, target: KernelArray) -> None:
        try:
            await self._block_reads(target)
        except (md.DriverError, IoTimeoutError, OSError) as error:
            log.error("array %s: cannot block its reads: %s", target.md.name, error)

    async def set_bits(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        target = self._writable_array(array)
        lo, hi = target.md.geometry.range_to_suspend(lo_sectors, hi_sectors)
        slot = target.bitmap.slot
        assert slot is not None

        def mark() -> None:
            is_thin = has_thin_target(target, SyncKind.RESYNC)
            with target.roles.guard_bitmap_update():
                slot.prepare_for_sync(is_thin=is_thin)
                (slot.set_without_md if is_thin else slot.set)(lo, hi)
                target.bitmap.mark_chunks_md_will_copy()

        await self._run_in_worker(target, mark)

    async def merge_bits(self, array: ArrayId, slot_offsets_sectors: tuple[int, ...]) -> None:
        """Copy these slots' bits into our slot. Also mark any other chunk that md will copy."""
        target = self._writable_array(array)
        slot = target.bitmap.slot
        assert slot is not None

        def merge() -> None:
            is_thin = has_thin_target(target, SyncKind.BITMAP)
            with target.roles.guard_bitmap_update():
                slot.prepare_for_sync(is_thin=is_thin)
                slot.merge(slot_offsets_sectors)
                target.bitmap.mark_chunks_md_will_copy()

        await self._run_in_worker(target, merge)

    # --- syncs -----------------------------------------------------------------------------------

    def note_unwritable(self, array: ArrayId, devices: Collection[DeviceId]) -> None:
        if running := self._arrays.get(array):
            running.unwritable = devices

    def check_sources_with(self, find_foreign_write: md.SourceCheck) -> None:
        """Do nothing: md reads and writes in one step, so only the check before a window runs."""

    async def begin_sync(
        self, array: ArrayId, kind: SyncKind, position_sectors: int, scrub: Scrub
    ) -> None:
        running, target = self._running_array(array), self._writable_array(array)
        if running.sync is not None:
            raise md.DriverError(
                f"array {target.md.name}: a {running.sync.kind} was already started"
            )
        if not 0 <= position_sectors <= target.md.geometry.size_sectors:
            raise md.DriverError(
                f"array {target.md.name}: invalid sync position {position_sectors}"
            )
        sources = {member.device for member in target.table.in_sync_members}
        if kind is SyncKind.RECOVER and sources.intersection(running.unwritable):
            # Copy in user space. md would rewrite the source's bitmap, and abort at the error.
            target.bad_blocks.recovery_source_failed = True
        sync = KernelSync(
            target,
            kind,
            position_sectors,
            self._check_write_gate,
            scrub,
            is_crash_repair=running.is_crash_repair,
        )
        await self._run_to_end(target, sync.start)
        running.sync = sync

    async def limit_sync(self, array: ArrayId, hi_sectors: int) -> md.SyncStep:
        return await self.slide_sync(array, hi_sectors, 0)

    async def slide_sync(self, array: ArrayId, hi_sectors: int, lead_sectors: int) -> md.SyncStep:
        sync = self._running_array(array).sync
        if sync is None:
            raise md.DriverError(
                f"array {self._running_array(array).array.md.name}: no sync was started"
            )
        key = f"copying of {self._running_array(array).array.md.dir.name}"
        return await self._workers.run(
            key, SYNC_STEP_DEADLINE_MS, lambda: sync.copy_up_to(hi_sectors, lead_sectors)
        )

    async def stop_sync(self, array: ArrayId) -> None:
        running = self._running_array(array)
        await self._ensure_quiesced(running.array)
        sync = running.sync
        if sync is not None:
            await self._stop_copying(running.array, sync)
            if running.sync is sync:
                running.sync = None

    async def _stop_copying(self, target: KernelArray, sync: KernelSync) -> None:
        """Stop the sync. Raise HungError if md hangs, because all other nodes are waiting."""
        try:
            await self._run_in_worker(target, sync.stop)
        except IoTimeoutError as error:
            if not await self._wait_for_timed_out_call(target.md.dir.name):
                text = f"array {target.md.name}: md hung while stopping a sync: {error}"
                raise md.HungError(text) from None
            await self._run_in_worker(target, sync.stop)

    def next_dirty(self, array: ArrayId, from_sectors: int) -> int:
        running = self._running_array(array)
        if running.sync is not None:
            return running.sync.next_dirty(from_sectors)
        return next_dirty(running.array, from_sectors)

    # --- status ----------------------------------------------------------------------------------

    def status(self, array: ArrayId) -> md.ArrayStatus:
        running = self._running_array(array)
        target, sync = running.array, running.sync
        lo, hi = target.md.suspended_sectors
        members = target.table.members.values()
        return md.ArrayStatus(
            array=array,
            members=target.table.member_statuses(),
            write_pending=target.md.write_pending or any(m.gate_holds_io for m in members),
            thread_idle=target.md.raid_thread_idle,
            writes_in_flight=target.table.writes_in_flight,
            suspend_lo_sectors=lo,
            suspend_hi_sectors=hi,
            sync_kind=sync.kind if sync else None,
            sync_completed_sectors=sync.position_sectors if sync else 0,
            openers=target.md.holder_count,
            raid_disks=target.md.state.raid_disks,
            size_sectors=target.md.state.size_sectors,
            visible_sectors=target.md.visible_sectors,
            read_only=target.md.rejects_writes,
            has_bitmap=target.bitmap.slot is not None,
            device=target.md.dir.name,
            block_bytes=block_bytes_of(target.md.dir),
            unreadable=target.bad_blocks.unreadable,
        )

    def unreachable(self) -> list[tuple[ArrayId, DeviceId]]:
        return [
            (array, member.device)
            for array, running in self._arrays.items()
            for member in running.array.table.members.values()
            if member.has_path_outage or member.gate_phase is GatePhase.FAILING
        ]

    def ungated(self) -> list[tuple[ArrayId, DeviceId]]:
        return [
            (a, m.device)
            for a, one in self._arrays.items()
            for m in one.array.table.ungated_members
        ]

    def io_counters(self) -> Iterator[tuple[ArrayId, DeviceId, IoCounters]]:
        for array, running in [*self._arrays.items()]:
            for member in [*running.array.table.members.values()]:
                errors = member.gate.path_errors if member.gate else 0
                yield array, member.device, disk_counters(member.disk_number, errors)

    def request_counts(self, array: ArrayId) -> tuple[list[int], list[int]]:
        return self._running_array(array).array.md.dir.request_counts

    def activity(self, array: ArrayId) -> ActivitySample:
        """Return request counts. They omit reads of listed sectors, which md fails in silence."""
        target = self._running_array(array).array
        array_dir, members = target.md.dir, [*target.table.members.values()]
        writes, reads = target.failures.refused_writes, target.bad_blocks.failed_reads
        error = _WRITE_REFUSED_MESSAGE if writes else _READ_FAILED_MESSAGE
        counts, refusal = RequestCounts(*array_dir.request_counts, writes + reads, error), ""
        if not target.md.read_only and array_dir.state == "broken":
            refusal = _ARRAY_BROKEN_MESSAGE
        elif not target.md.read_only and target.bad_blocks.hides_rewritten_sectors:
            refusal = _STALE_BAD_BLOCKS_MESSAGE
        counters = {m.device: disk_counters(m.disk_number, 0) for m in members if not m.failed}
        return ActivitySample(counts, counters, refusal)

    def arrays(self) -> tuple[ArrayId, ...]:
        return tuple(self._arrays)

    def listen(self, events: Listener) -> None:
        """Add a listener. Inherited arrays are watched only from now on, so no report is lost."""
        self._listeners.append(events)
        watchers, self._unstarted_watchers = self._unstarted_watchers, []
        for watcher in watchers:
            watcher.start()

    def device_path(self, array: ArrayId) -> str:
        return self._running_array(array).array.md.device_path

    def _running_array(self, array: ArrayId) -> _RunningArray:
        running = self._arrays.get(array)
        if running is None:
            raise md.DriverError(f"array {array} is not assembled on this node")
        return running

    def _writable_array(self, array: ArrayId) -> KernelArray:
        target = self._running_array(array).array
        if target.md.read_only or target.md.rejects_writes:
            raise md.DriverError(f"array {target.md.name} is read-only on this node")
        return target

    async def _run_in_worker(
        self, target: KernelArray, call: Callable[[], T], deadline_ms: int | None = None
    ) -> T:
        key, md_waits = target.md.dir.name, _slow_disk_deadline_extender(target)
        running, end_s = self._arrays.get(target.md.state.uuid), time.monotonic() + DISK_TIMEOUT_S

        def extend() -> bool:
            # A copy in user space bypasses the error gates, so they do not show its slow requests.
            stop_waits = bool(running and running.sync and running.sync.stop_awaits_copy)
            return md_waits() or (stop_waits and time.monotonic() < end_s)

        return await self._workers.run(key, deadline_ms or self._deadline_ms, call, extend)

    async def _run_to_end(self, target: KernelArray, call: Callable[[], T]) -> T:
        """Run a call whose outcome the driver must record, and give up only once md has hung."""
        key, end_s = target.md.dir.name, time.monotonic() + DISK_TIMEOUT_S

        def keep_waiting() -> bool:
            return time.monotonic() < end_s or target.table.io_waits_at_gate

        while not await self._wait_for_timed_out_call(key) and keep_waiting():
            continue
        return await self._workers.run(key, self._deadline_ms, call, keep_waiting)

    def raise_if_call_is_late(self, array: ArrayId) -> None:
        device = self._running_array(array).array.md
        if self._workers.is_overdue(device.dir.name):
            raise IoTimeoutError(f"array {device.name}: an earlier change has not ended yet")


def _quiesce_worker_key(target: KernelArray) -> str:
    return f"taking over {target.md.dir.name}"


def _slow_disk_deadline_extender(target: KernelArray) -> Callable[[], bool]:
    """Return a predicate that extends a deadline while md waits for a disk. A dying disk can delay
    md for minutes on all hosts, and each host that reported md as hung would be fenced."""
    end_s = time.monotonic() + DISK_TIMEOUT_S
    return lambda: (
        target.table.io_waits_at_gate
        or (time.monotonic() < end_s and target.table.waits_for_devices)
    )


def _range_move_deadline_extender(target: KernelArray) -> Callable[[], bool]:
    """Like `_slow_disk_deadline_extender`, but also extend while a failed write blocks a range
    move. A timeout makes the writer ask the next node to move, and two blocked nodes deadlock."""
    end_s = time.monotonic() + DISK_TIMEOUT_S
    return lambda: (
        target.table.io_waits_at_gate
        or (
            time.monotonic() < end_s
            and (
                target.table.waits_for_devices
                or (
                    target.blocked_writes.md_awaits_failed_writes
                    and bool(target.table.pending_failure())
                )
            )
        )
    )


def _assemble(
    array: KernelArray, paths: dict[DeviceId, str], slot_offset_sectors: int, root: Path
) -> None:
    if not _md_is_loaded(root / "module/md_mod"):
        _load_modules()  # modprobe also waits for a load that another caller has begun.
    array.assemble(paths, slot_offset_sectors)


def _md_is_loaded(module: Path) -> bool:
    """Return whether md has finished initializing. Writing `new_array` before that crashes the
    kernel. Only a loadable module has `holders`, which appears before its parameters do."""
    if not (module / "parameters/new_array").exists():
        return False
    return not (module / "holders").exists() or read_attribute(module, "initstate") == "live"


def _load_modules() -> None:
    for module in MODULES:
        try:
            subprocess.run(["modprobe", module], check=True, capture_output=True, timeout=30)
        except (OSError, subprocess.SubprocessError) as error:
            raise md.DriverError(
                f"the kernel module {module} cannot be loaded: {error}; the driver needs md with"
                " raid1 and raid10 (CONFIG_BLK_DEV_MD, CONFIG_MD_RAID1, CONFIG_MD_RAID10)"
            ) from None


def _call_in_loop(loop: asyncio.AbstractEventLoop, call: Callable[[], None]) -> None:
    if not loop.is_closed():
        loop.call_soon_threadsafe(call)
