"""An array's sync, including one that an earlier daemon has left, and the bits that it copies."""

from collections.abc import Collection
from dataclasses import dataclass
from functools import partial
from typing import Final

from mdcluster.core.model.array import ArrayState, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.sync.bad_sectors import range_in_repair
from mdcluster.core.rules.sync.crash_repair import is_repairing
from mdcluster.md import results as md
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.driver.calls import Calls, log
from mdcluster.md.kernel.sync.operation import KernelSync
from mdcluster.md.kernel.sync.position import is_rewind_due, rewind
from mdcluster.md.kernel.sync.thin_copy import has_thin_target
from mdcluster.md.scrub import ScrubRun
from mdcluster.scheduling.workers import IoTimeoutError
from mdcluster.write_gate import GateCheck

SYNC_STEP_DEADLINE_MS: Final = 24 * 3_600_000
"""The deadline for copying one sync window. It is practically unlimited: `stop_sync` can abort."""
_HELD_QUIESCE_MS: Final = 250


@dataclass
class Syncs:
    _array: KernelArray
    _calls: Calls
    current: KernelSync | None = None
    _unwritable: Collection[DeviceId] = ()  # These members refused the last superblock write.
    _is_crash_repair: bool = False  # The current sync operation is the repair after a node's crash.
    _is_copying: bool = False

    def committed(self, state: ArrayState) -> None:
        self._is_crash_repair = is_repairing(state) and not range_in_repair(state)

    def note_unwritable(self, devices: Collection[DeviceId]) -> None:
        self._unwritable = devices

    async def set_bits(self, lo_sectors: int, hi_sectors: int) -> None:
        array = self._writable_array()
        lo, hi = array.md.geometry.range_to_suspend(lo_sectors, hi_sectors)
        slot = array.bitmap.slot
        assert slot is not None

        def mark() -> None:
            is_thin = has_thin_target(array, SyncKind.RESYNC)
            with array.roles.guard_bitmap_update():
                slot.prepare_for_sync(is_thin=is_thin)
                (slot.set_without_md if is_thin else slot.set)(lo, hi)
                array.bitmap.mark_chunks_md_will_copy()

        await self._calls.run(mark)

    async def merge_bits(self, slot_offsets_sectors: tuple[int, ...]) -> None:
        """Copy these slots' bits into our slot. Also mark any other chunk that md will copy."""
        array = self._writable_array()
        slot = array.bitmap.slot
        assert slot is not None

        def merge() -> None:
            is_thin = has_thin_target(array, SyncKind.BITMAP)
            with array.roles.guard_bitmap_update():
                slot.prepare_for_sync(is_thin=is_thin)
                slot.merge(slot_offsets_sectors)
                array.bitmap.mark_chunks_md_will_copy()

        await self._calls.run(merge)

    async def begin(
        self, kind: SyncKind, position_sectors: int, scrub: ScrubRun, check: GateCheck
    ) -> None:
        array = self._writable_array()
        if self.current is not None:
            raise md.DriverError(
                f"array {array.md.name}: a {self.current.kind} was already started"
            )
        if not 0 <= position_sectors <= array.md.geometry.size_sectors:
            raise md.DriverError(f"array {array.md.name}: invalid sync position {position_sectors}")
        sources = {member.device for member in array.table.in_sync_members}
        if kind is SyncKind.RECOVER and sources.intersection(self._unwritable):
            # Copy in user space. md would rewrite the source's bitmap, and abort at the error.
            array.bad_blocks.recovery_source_failed = True
        await self.rewind_position()
        sync = KernelSync(
            array, kind, position_sectors, check, scrub, is_crash_repair=self._is_crash_repair
        )
        await self._calls.run_to_end(sync.start)
        self.current = sync

    async def slide(self, hi_sectors: int, lead_sectors: int) -> md.SyncStep:
        if self.current is None:
            raise md.DriverError(f"array {self._array.md.name}: no sync is running")
        copy = partial(self.current.copy_up_to, hi_sectors, lead_sectors)
        self._is_copying = True
        try:
            return await self._calls.lane("copying of").run(copy, deadline_ms=SYNC_STEP_DEADLINE_MS)
        finally:
            self._is_copying = False

    async def give_way(self) -> bool:
        """End the sync, whose window then fails, so that the writer stops it and starts it again.
        Return False if a window is still being copied."""
        if self._is_copying:
            await self.interrupt()
        elif (sync := self.current) is not None:
            self.current = None  # No window may begin during the stop.
            try:
                await self._stop_copying(sync)
            except BaseException:
                self.current = sync
                raise
        return not self._is_copying and self.current is None

    async def interrupt(self) -> None:
        if self.current is not None:
            await self._calls.run(self.current.interrupt)

    async def stop(self) -> None:
        takeover = self._calls.lane("taking over")
        while not await takeover.wait_for_timed_out_call():
            continue
        if not self._array.quiesced:
            await takeover.run(self._array.quiesce, self._calls.while_md_waits())
        if (sync := self.current) is not None:
            await self._stop_copying(sync)
            if self.current is sync:
                self.current = None

    async def rewind_position(self) -> None:
        """Let a raid10 pin all reads again. If that must wait, the next commit tries again."""
        try:
            if is_rewind_due(self._array):
                await self._calls.run(partial(rewind, self._array))
        except (md.DriverError, IoTimeoutError) as error:
            log.warning("array %s: cannot pin all reads yet: %s", self._array.md.name, error)

    async def _stop_copying(self, sync: KernelSync) -> None:
        """Stop the sync. Raise HungError if md hangs, because all other nodes are waiting."""
        try:
            await self._calls.run(sync.stop)
        except IoTimeoutError as error:
            if not await self._calls.lane().wait_for_timed_out_call():
                text = f"array {self._array.md.name}: md hung while stopping a sync: {error}"
                raise md.HungError(text) from None
            await self._calls.run(sync.stop)

    async def try_quiesce(self) -> None:
        """Suspend an inherited array's writes and stop its sync. If a slow disk causes a timeout,
        leave the rest to `stop_sync`: a long wait at startup could get this node fenced."""
        if self._array.quiesced:
            return
        lane, deadline_ms = self._calls.lane("taking over"), self._calls.threads.suspend_deadline_ms
        if self._array.table.has_closed_gate:  # Its I/O cannot drain before the daemon is up.
            deadline_ms = min(deadline_ms, _HELD_QUIESCE_MS)
        try:
            await lane.run(self._array.quiesce, deadline_ms=deadline_ms)
        except IoTimeoutError:
            if not self._array.table.waits_for_disk_or_failure:
                if await lane.wait_for_timed_out_call():
                    return
                raise
            log.warning(
                "array %s: taken over, but md is waiting for an unresponsive or failed disk; "
                "changes are delayed until that I/O ends",
                self._array.md.name,
            )

    def _writable_array(self) -> KernelArray:
        if self._array.md.read_only or self._array.md.rejects_writes:
            raise md.DriverError(f"array {self._array.md.name} is read-only on this node")
        return self._array
