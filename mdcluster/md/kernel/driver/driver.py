"""The `Driver` for the kernel's md, whose arrays appear as /dev/md/NAME.

This is the front of this package, which gives the blocking work of `KernelArray` its threads.
"""

import os
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from pathlib import Path

from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, Member, SyncKind
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.rules.copies.reads import Demotions
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.md import results as md
from mdcluster.md.activity import ActivitySample
from mdcluster.md.driver import Listener
from mdcluster.md.io.counters import IoCounters, disk_counters
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device.array_device import DISK_TIMEOUT_S, kernel_version
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.driver.arrays import Arrays
from mdcluster.md.kernel.driver.calls import Threads
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePhase
from mdcluster.md.kernel.linux.sysfs import SYS
from mdcluster.md.kernel.sync.operation import next_dirty
from mdcluster.md.scrub import ScrubRun
from mdcluster.scheduling.workers import IoTimeoutError
from mdcluster.write_gate import GateCheck


class KernelDriver:
    """The `Driver` for the kernel's md. It needs root, and belongs to one event loop.
    `check_write_gate` is called before md may copy. `suspend_deadline_ms` limits the time to
    change a suspended range, and `write_deadline_ms` any other call. Both are extended while md
    waits for a disk. `gates=None` disables error gates."""

    def __init__(
        self,
        check_write_gate: GateCheck,
        *,
        gates: ErrorGates,
        write_deadline_ms: int = 10_000,
        suspend_deadline_ms: int = 5_000,
        takeover_dir: Path = Path("/run/mdcluster"),
        sysfs_root: Path = SYS,
    ) -> None:
        self._gates = gates
        self._check_write_gate = check_write_gate
        threads = Threads(write_deadline_ms, suspend_deadline_ms)
        self._arrays = Arrays(threads, self._gates, takeover_dir, sysfs_root)

    @property
    def serial_suspend(self) -> bool:  # whether nodes must take turns to move a suspended range
        """Whether nodes must move their suspended ranges one at a time. Before Linux 6.7, a move
        drains I/O under md's lock, and a write error meanwhile hangs md (suspend_lo_store)."""
        return kernel_version() < (6, 7)

    @property
    def outlives_daemon(self) -> bool:
        return True

    @property
    def strangers(self) -> tuple[str, ...]:
        return self._arrays.strangers

    @property
    def in_use(self) -> dict[DeviceId, DiskIdentity]:
        return dict(
            pair for array in self._arrays.running for pair in self.in_use_by(array).items()
        )

    def in_use_by(self, array: ArrayId) -> dict[DeviceId, DiskIdentity]:
        running = self._arrays.running.get(array)
        members = running.array.table.members.values() if running else ()
        return {m.device: (0, os.makedev(*m.disk_number)) for m in members if not m.failed}

    def member_on(self, disk: DiskIdentity) -> DeviceId | None:
        members = (member for _, member in self._members())
        return next((m.device for m in members if (0, os.makedev(*m.disk_number)) == disk), None)

    async def inherit(self, states: Iterable[ArrayState]) -> tuple[ArrayId, ...]:
        return await self._arrays.inherit(states)

    def spare_steady_arrays(self, me: Incarnation) -> None:
        self._arrays.spares_steady_of = me

    def was_inherited_steady(self, array: ArrayId) -> bool:
        return self._arrays[array].array.was_inherited_steady

    async def assemble(
        self,
        state: ArrayState,
        paths: dict[DeviceId, str],
        slot_offset_sectors: int,
        *,
        read_only: bool,
    ) -> None:
        await self._arrays.assemble(state, paths, slot_offset_sectors, read_only)

    async def run(self, array: ArrayId) -> None:
        await self._arrays.run(array)

    async def set_read_only(self, array: ArrayId, on: bool) -> None:
        await self._arrays[array].set_read_only(on)

    async def why_in_use(self, array: ArrayId) -> Refusal | None:
        return await self._arrays[array].why_in_use()

    async def set_bitmap(
        self, array: ArrayId, slot_offset_sectors: int, chunk_sectors: int = 0
    ) -> None:
        await self._call(array, lambda it: it.shape.set_bitmap(slot_offset_sectors, chunk_sectors))

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        running = self._arrays[array]
        if not force:
            running.array.require_no_pending_failure()
        if running.syncs.current is not None:
            running.array.bad_blocks.hiding_members = frozenset()  # No member is attached again.
            await self.stop_sync(array)
        clean = await running.stop(force=force)
        self._arrays.forget(running)
        return clean

    async def close(self) -> None:
        await self._arrays.close()

    def raises_block_size(self) -> bool:
        return kernel_version() < (6, 18)

    def committed(self, state: ArrayState) -> None:
        self._arrays.committed(state)

    async def release_gates(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        await self._arrays[array].members.release_gates(devices)

    async def fail(self, array: ArrayId, device: DeviceId) -> None:
        await self._call(array, lambda it: it.failures.fail(device, DISK_TIMEOUT_S))

    async def split(self, array: ArrayId, device: DeviceId) -> None:
        await self._arrays[array].members.split(device)

    async def hasten(self, array: ArrayId, failed: Iterable[DeviceId], *, free: bool) -> None:
        await self._arrays[array].members.hasten(frozenset(failed), free=free)

    async def unblock(self, array: ArrayId, device: DeviceId) -> None:
        try:
            await self._call(array, lambda it: it.failures.unblock(device))
        finally:
            self._arrays.wake_watcher(array)  # A failure that is left must be reported again.

    async def activate(self, array: ArrayId) -> None:
        try:
            await self._arrays[array].members.activate()
        finally:
            self._arrays.wake_watcher(array)
        await self.add_gates(array)

    async def add_gates(self, array: ArrayId) -> None:
        await self._arrays[array].syncs.rewind_position()
        await self._arrays[array].members.add_gates()

    async def remove(self, array: ArrayId, device: DeviceId) -> None:
        await self._call(array, lambda it: it.roles.remove(device))

    async def add(self, array: ArrayId, member: Member, path: str) -> None:
        def add(target: KernelArray) -> None:
            # `hasten` may have failed the member for a newer commit, and let writes miss it.
            if target.table.is_dropped(member.device):
                raise md.DriverError(f"array {target.md.name}: a later change has dropped {path}")
            target.roles.add(member, path)

        await self._arrays[array].syncs.interrupt()
        await self._call(array, add)

    async def why_not_change(self, array: ArrayId, *, reshape: bool) -> Refusal | None:
        return await self._arrays[array].members.why_not_change(reshape=reshape)

    async def mark_in_sync(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        devices = tuple(devices)
        await self._call(array, lambda it: it.roles.mark_in_sync(devices))

    async def set_raid_disks(self, array: ArrayId, raid_disks: int) -> None:
        await self._call(array, lambda it: it.shape.set_raid_disks(raid_disks))

    async def set_size(self, array: ArrayId, size_sectors: int, visible_sectors: int) -> None:
        await self._call(array, lambda it: it.shape.set_size(size_sectors, visible_sectors))

    async def set_unreadable(self, array: ArrayId, unreadable: Ranges) -> None:
        await self._call(array, lambda it: it.bad_blocks.set_unreadable(unreadable))
        self._arrays.wake_watcher(array)  # md announces nothing if it gets no new entry.

    async def suspend_range(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        await self._arrays[array].suspension.suspend_range(lo_sectors, hi_sectors)

    def write_count(self, array: ArrayId) -> int | None:
        return self._arrays[array].array.md.dir.write_count

    async def suspend_all(self, array: ArrayId, on: bool) -> None:
        await self._arrays[array].suspension.suspend_all(on)

    async def pin_reads(self, array: ArrayId, on: bool) -> None:
        target = self._arrays[array].array
        target.reads.pinned = on
        if target.md.dir.state != "inactive":
            await self._arrays[array].calls.run(target.reads.apply)

    def avoid_reads(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        self._arrays[array].array.reads.avoided_members = frozenset(devices)

    def pass_over(self, array: ArrayId, devices: Demotions) -> None:
        self._arrays[array].array.reads.passed_over = devices

    async def allow_reads(self, array: ArrayId, until_ms: int) -> None:
        await self._arrays.allow_reads(array, until_ms)

    async def set_bits(self, array: ArrayId, lo_sectors: int, hi_sectors: int) -> None:
        await self._arrays[array].syncs.set_bits(lo_sectors, hi_sectors)

    async def merge_bits(self, array: ArrayId, slot_offsets_sectors: tuple[int, ...]) -> None:
        await self._arrays[array].syncs.merge_bits(slot_offsets_sectors)

    def note_unwritable(self, array: ArrayId, devices: Collection[DeviceId]) -> None:
        if running := self._arrays.running.get(array):
            running.syncs.note_unwritable(devices)

    def check_sources_with(self, find_foreign_write: md.SourceCheck) -> None:
        """Do nothing: md reads and writes in one step, so only the check before a window runs."""

    async def begin_sync(
        self, array: ArrayId, kind: SyncKind, position_sectors: int, scrub: ScrubRun
    ) -> None:
        if kind in SCRUB_KINDS:  # Stale bad blocks cannot be removed during the hours that follow.
            await self.add_gates(array)
        if not await self._arrays[array].members.end_redirects():
            raise md.DriverError("a member is still being attached again")
        await self._arrays[array].syncs.begin(kind, position_sectors, scrub, self._check_write_gate)

    async def limit_sync(self, array: ArrayId, hi_sectors: int) -> md.SyncStep:
        return await self.slide_sync(array, hi_sectors, 0)

    async def slide_sync(self, array: ArrayId, hi_sectors: int, lead_sectors: int) -> md.SyncStep:
        return await self._arrays[array].syncs.slide(hi_sectors, lead_sectors)

    async def stop_sync(self, array: ArrayId) -> None:
        syncs = self._arrays[array].syncs
        await syncs.stop()
        await syncs.rewind_position()
        await self._arrays[array].members.uncover_data()

    def next_dirty(self, array: ArrayId, from_sectors: int) -> int:
        running = self._arrays[array]
        if running.syncs.current is not None:
            return running.syncs.current.next_dirty(from_sectors)
        return next_dirty(running.array, from_sectors)

    def status(self, array: ArrayId) -> md.ArrayStatus:
        return self._arrays[array].status()

    def unreachable(self) -> list[tuple[ArrayId, DeviceId]]:
        return [
            (array, m.device)
            for array, m in self._members()
            if m.has_path_outage or m.gate_phase is GatePhase.FAILING
        ]

    def ungated(self) -> list[tuple[ArrayId, DeviceId]]:
        return [
            (a, m.device)
            for a, one in self._arrays.running.items()
            for m in (*one.array.table.ungated_members, *one.array.table.unguarded_members)
        ]

    def io_counters(self) -> Iterator[tuple[ArrayId, DeviceId, IoCounters]]:
        for array, member in self._members():
            errors = member.gate.path_errors if member.gate else 0
            yield array, member.device, disk_counters(member.disk_number, errors)

    def request_counts(self, array: ArrayId) -> tuple[list[int], list[int]]:
        return self._arrays[array].array.md.dir.request_counts

    def activity(self, array: ArrayId) -> ActivitySample:
        return self._arrays[array].activity()

    def arrays(self) -> tuple[ArrayId, ...]:
        return tuple(self._arrays.running)

    def listen(self, events: Listener) -> None:
        self._arrays.listen(events)

    def device_path(self, array: ArrayId) -> str:
        return self._arrays[array].array.md.device_path

    def raise_if_call_is_late(self, array: ArrayId) -> None:
        device = self._arrays[array].array.md
        if self._arrays[array].calls.lane().is_overdue:
            raise IoTimeoutError(f"array {device.name}: an earlier change has not ended yet")

    async def _call(self, array: ArrayId, step: Callable[[KernelArray], None]) -> None:
        running = self._arrays[array]
        try:
            await running.calls.run(partial(step, running.array))
        except md.DriverError:  # Blocked writes may be the cause, and the apply is tried again.
            await running.members.allow_writes_if_released()
            self._arrays.wake_watcher(array)
            raise

    def _members(self) -> list[tuple[ArrayId, AttachedMember]]:
        arrays = [*self._arrays.running.items()]
        return [(array, m) for array, one in arrays for m in one.array.table.members.values()]
