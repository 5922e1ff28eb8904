"""The simulated execution of a sync, one block at a time. Each `LimitSync` is one *step*.

A step may end early, skip blocks or be cancelled by `StopSync`. Its reply says how much was planned
and how much was copied. The embedded driver checks the write gate per block, the kernel's per step.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING

from mdcluster.core.effects import Effect, LimitSync, StartSync, StopSync
from mdcluster.core.events import Event, SyncReached, SyncStopped
from mdcluster.core.model.array import SCRUB_KINDS, RepairPolicy, SyncKind
from mdcluster.core.model.ids import ArrayId
from tests.sim.bad_sectors import UnreadableValue
from tests.sim.disks import BLOCK_SECTORS, SIZE_SECTORS
from tests.sim.mdmodel import RESUMABLE_KINDS, MdArray, MdMember, Sync
from tests.sim.scrubbing import Damaged

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.world import World

WRITE_GATE_CLOSED = "the gate is shut"
INTERRUPTED = "interrupted: a member came or went"
KINDS_DURING_RECOVERY = (SyncKind.RECOVER, SyncKind.BITMAP, SyncKind.REPAIR)
"""The kinds of sync that may run while a member is recovering."""


def _differs(one, other):
    return one != other or isinstance(one, Damaged) != isinstance(other, Damaged)


@dataclass
class EarlyStep:
    """A sync step that md begins ahead of its `LimitSync`, which later becomes `limit_effect`."""

    array: ArrayId
    serial: int
    hi_sectors: int
    limit_effect: LimitSync | None = None
    ended: bool = False
    answer: SyncReached | None = None


class SyncSteps:
    """The mixin of `ArrayShell` that runs syncs."""

    host: Host
    world: World

    def done(self, effect: Effect, event: Event | None) -> None:
        raise NotImplementedError

    def md(self, array: ArrayId) -> MdArray | None:
        raise NotImplementedError

    def check_write_gate(self) -> bool:
        raise NotImplementedError

    def start_sync(self, effect: StartSync) -> None:
        array = self.md(effect.array)
        if array is not None:
            kind, position = effect.kind, effect.position_sectors
            if self.world.quirks.kernel_md:
                if array.recovering and kind not in KINDS_DURING_RECOVERY:
                    kind = SyncKind.RECOVER
                position = position if kind in RESUMABLE_KINDS or not array.bitmap else 0
            # The kernel driver starts no sync thread while a failure is pending.
            array.sync = Sync(effect.serial, kind, position, has_thread=array.clean)
            array.sync.repair = effect.repair
        self.done(effect, None)

    def stop_sync(self, effect: StopSync) -> None:
        """Stop the sync, and reply once the current block is copied and md is not jammed."""
        array = self.md(effect.array)
        if array is not None and array.sync is not None:
            array.sync.stopping = array.sync.cancelled = True
            if array.waits_for_failed_write and (last := array.last_copies()):
                array.unblock_early(last)  # a last copy is never failed, so no commit would free md
            if array.sync.copying or array.waits_for_failed_write:
                self.host.later(500, self.stop_sync, effect)
                return
            array.sync = None
            if not array.is_moving_range:
                array.early_unblock_members.clear()
        self.done(effect, SyncStopped(effect.array, effect.serial))

    def limit_sync(self, effect: LimitSync) -> None:
        array = self.md(effect.array)
        sync = array.sync if array is not None else None
        if sync is not None and sync.cancelled:
            self._end_without_reply(effect)
            return
        if array is None or sync is None or sync.serial != effect.serial:
            self._report_step(effect, 0, 0, 0, SIZE_SECTORS, "no such pass is running")
            return
        if sync.lead is not None:
            self._adopt_early_step(effect, sync)
        else:
            self._begin(effect, array, sync)

    def _adopt_early_step(self, effect: LimitSync, sync: Sync) -> None:
        lead, sync.lead = sync.lead, None
        if effect.hi_sectors != lead.hi_sectors:
            self.world.check.fail(f"(6) {self.host.name} asks for a step that is not md's lead")
        if not self.check_write_gate():
            self._report_step(effect, 0, 0, 0, SIZE_SECTORS, WRITE_GATE_CLOSED)
            return
        lead.limit_effect = effect
        if lead.ended:
            self._answer(lead, lead.answer)

    def _answer(self, effect: LimitSync | EarlyStep, event: SyncReached | None) -> None:
        if isinstance(effect, EarlyStep):
            effect.ended, effect.answer = True, event
            if effect.limit_effect is None:
                return
            effect = effect.limit_effect
        array = self.md(effect.array)
        reached = event is not None and event.position_sectors == effect.hi_sectors
        if (
            effect.lead_sectors
            and reached
            and self.host.arrays_outlive_daemon
            and array
            and array.sync
        ):
            self.world.event_counts["leads"] += 1
            array.sync.lead = EarlyStep(effect.array, effect.serial, effect.lead_sectors)
            self._begin(array.sync.lead, array, array.sync)
        self.done(effect, event)

    def _begin(self, effect: LimitSync | EarlyStep, array: MdArray, sync: Sync) -> None:
        if sync.interrupted or (array.recovering and sync.kind not in KINDS_DURING_RECOVERY):
            self._report_step(effect, 0, 0, 0, SIZE_SECTORS, INTERRUPTED)
            return
        mask = array.blocks_to_copy(sync, sync.position, effect.hi_sectors)
        blocks = [block for block in range(SIZE_SECTORS // BLOCK_SECTORS) if mask >> block & 1]
        planned = len(blocks)
        if (
            self.host.arrays_outlive_daemon
            and not isinstance(effect, EarlyStep)
            and not self.check_write_gate()
        ):
            # The kernel copies a whole step by itself, so the write gate is checked only here.
            self._report_step(effect, 0, 0, 0, SIZE_SECTORS, WRITE_GATE_CLOSED)
            return
        sync.unreadable, listed = self.world.check.bad_sectors.unreadable_in_step(
            array, sync.kind, blocks
        )
        if not listed:
            at = sync.position
            self._report_step(effect, at, planned, 0, at, "", unreadable=sync.unreadable)
            return
        if blocks and self.world.rng.random() < self.world.quirks.short_step_probability:
            self.world.event_counts["copies_cut_short"] += 1
            if self._cut_short(effect, sync, planned):
                return
            left_out = blocks.pop(self.world.rng.randrange(planned))  # the reply's count shows this
            sync.skipped_chunks |= array.round_to_chunks(1 << left_out)
        self.world.event_counts["windows"] += 1
        sync.copying, sync.mismatched, sync.mismatches = True, 0, ()
        sync.has_thread |= array.clean  # a pending failure delays the start of md's sync thread
        self._copy_next(effect, array, sync, deque(blocks), (planned, 0))

    def _cut_short(self, effect: LimitSync, sync: Sync, planned: int) -> bool:
        """End the step at once, with or without an error, or return False to let it run."""
        draw = self.world.rng.random()
        if draw < 0.3:
            self._report_step(effect, 0, planned, 0, SIZE_SECTORS, "the resync was interrupted")
        elif draw < 0.6:
            self._report_step(effect, sync.position, planned, 0, SIZE_SECTORS, "")
        return draw < 0.6

    def _end_without_reply(self, effect: LimitSync) -> None:
        """End a step without a reply, which the driver may do after a `StopSync`."""
        self._answer(effect, None)

    def _report_step(
        self,
        effect: LimitSync,
        at: int,
        planned: int,
        copied: int,
        next_dirty: int,
        problem: str,
        mismatched: int = 0,
        unreadable=(),
        *,
        mismatches=(),
    ) -> None:
        planned, copied = planned * BLOCK_SECTORS, copied * BLOCK_SECTORS
        event = SyncReached(
            effect.array,
            effect.serial,
            at,
            planned,
            copied,
            next_dirty,
            problem,
            mismatched,
            self.world.quirks.write_count,
            unreadable,
            mismatches,
        )
        self._answer(effect, event)

    def _copy_next(
        self,
        effect: LimitSync,
        array: MdArray,
        sync: Sync,
        blocks: deque[int],
        count: tuple[int, int],
    ) -> None:
        """Read the next block and schedule its write. `count` is (planned, copied) in blocks."""
        again = (effect, array, sync, blocks, count)
        if sync.stopping:
            sync.copying = False
            if sync.cancelled and self.world.rng.random() < 0.5:
                self._end_without_reply(effect)
            else:
                self._report_step(effect, sync.position, *count, SIZE_SECTORS, "stopped")
            return
        if not blocks:
            sync.copying = False
            sync.position = effect.hi_sectors
            next_dirty = array.next_dirty(effect.hi_sectors)
            self._report_step(
                effect,
                effect.hi_sectors,
                *count,
                next_dirty,
                "",
                sync.mismatched * BLOCK_SECTORS,
                sync.unreadable,
                mismatches=sync.mismatches,
            )
            return
        block = blocks[0]
        under_way = [*(w for w in array.in_flight if w.pending), *array.blocked_writes]
        if any(write.block == block for write in under_way) and not sync.interrupted:
            self.host.md_later(1000, self._copy_next, *again)  # md's barrier awaits local writes
            return
        sources = array.in_sync_with_copy(block)
        problem = INTERRUPTED if sync.interrupted else "" if sources else "no member in sync"
        if not problem and not sources[0].disk.is_readable_by(self.host.index):
            problem = "read error"
        if not problem and not self.host.arrays_outlive_daemon and not self.check_write_gate():
            problem = WRITE_GATE_CLOSED
        if problem:
            sync.copying = False
            position = array.layout.position_sectors(block)
            self._report_step(effect, position, *count, SIZE_SECTORS, problem)
            return
        sync.busy_block = block
        self.world.check.copying(self.host, array, block, sources[0])
        value = self.world.check.bad_sectors.best_copy(array, block)
        if sync.kind is SyncKind.REPAIR:
            value = self.world.check.scrubs.choose(
                array, block, sync.repair or RepairPolicy(), value
            )
        elif sync.kind is SyncKind.CHECK:
            sync.mismatches += self.world.check.scrubs.compare(array, block)
        self.world.check.scrubs.copying(array, sync, block, value)
        delay_us = self.world.rng.randrange(200, 1500) + sources[0].disk.slow_us
        self.host.md_later(delay_us, self._copy_write, *again, sources[0], value)

    def _copy_write(
        self,
        effect: LimitSync,
        array: MdArray,
        sync: Sync,
        blocks: deque[int],
        count: tuple[int, int],
        source: MdMember,
        value: int,
    ) -> None:
        block = blocks.popleft()
        self.world.check.copying(self.host, array, block, source)
        recovers = sync.kind is SyncKind.RECOVER  # a recovery writes only to recovering members
        targets = [leg for leg in array.members_with_copy(block) if not (recovers and leg.in_sync)]
        if sync.kind in SCRUB_KINDS:
            self.world.event_counts["blocks_compared"] += 1
            self.world.check.scrubs.work.compared(array.uuid, effect.serial, block)
            targets = [
                leg for leg in targets if leg.in_sync and _differs(leg.disk.data[block], value)
            ]
            sync.mismatched += len(targets)
        problem, targets = "", [] if sync.kind is SyncKind.CHECK else targets
        if not isinstance(value, UnreadableValue):  # every kind of sync repairs a bad sector
            targets += [
                x
                for x in array.members_with_copy(block)
                if isinstance(x.disk.data[block], UnreadableValue)
            ]
        elif (targets := [leg for leg in targets if not leg.in_sync]) and (
            not self.world.check.bad_sectors.is_listed(array.state, block)
        ):
            problem, targets = "a sector went bad in this step", []
        for leg in targets:
            if leg.disk.is_writable_by(self.host.index) and leg.disk.device == leg.device:
                self.world.check.disk_written(self.host, leg.disk)
                leg.disk.data[block] = value
            else:
                problem = f"write error on {leg.device}"
                array.member_error(leg, "write error of the resync")
        sync.busy_block = -1
        if problem:
            sync.copying = False
            array.resubmit()
            position = array.layout.position_sectors(block)
            self._report_step(effect, position, *count, SIZE_SECTORS, problem)
            return
        if sync.kind not in SCRUB_KINDS:
            array.copied(block)
            self.world.event_counts["blocks_copied"] += 1
        array.resubmit()
        self._copy_next(effect, array, sync, blocks, (count[0], count[1] + 1))
