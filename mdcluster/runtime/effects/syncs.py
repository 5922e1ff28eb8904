"""Bitmap slots, and the start, the windows and the stop of a sync."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from mdcluster.core import effects, events
from mdcluster.core.backoff import doubled
from mdcluster.core.model.array import SyncKind
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.copies.records import Copies
from mdcluster.md import results as md
from mdcluster.md.driver import BitsOnlyOnTargetsError, Driver
from mdcluster.md.scrub import SaveOverwritten, ScrubRun
from mdcluster.md.thin.map_policy import MapPolicy
from mdcluster.members.disks.blank_slots import is_slot_blank
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.slots import slot_offset_sectors
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS, error_text
from mdcluster.runtime.effects.header_poll import HeaderPoller
from mdcluster.runtime.effects.runner import Handlers, Runner, log

STOP_RETRY_MIN_S = 0.1
STOP_RETRY_MAX_S = 5.0


@dataclass
class SyncEffects:
    _run: Runner
    _driver: Driver
    _disks: MemberDisks
    _header_poller: HeaderPoller
    _saver_for_repair: Callable[[ArrayId], SaveOverwritten]
    _may_skip_blank: Callable[[], bool]
    _maps: dict[ArrayId, MapPolicy] = field(default_factory=dict)
    _start_errors: dict[ArrayId, str] = field(default_factory=dict)  # of the last `StartSync`
    _stop_counts: dict[ArrayId, int] = field(default_factory=dict)  # A stop cancels queued windows.

    def handlers(self) -> Handlers:
        return {
            effects.SetBits: self._run.in_array_queue(self._set_bitmap_bits),
            effects.MergeBits: self._run.in_array_queue(self._set_bitmap_bits),
            effects.ZeroSlot: lambda e: self._run.queue_with_error_reply(
                e.array,
                lambda e: self._disks.writer.zero_slot(self._disks.access.state(e.array), e.index),
                e,
                lambda why: events.SlotZeroed(e.array, e.incarnation, why),
            ),
            effects.ReadSlot: lambda e: self._run.queue_with_result(
                ("slot", e.array), self._read_slot, e, lambda _: events.SlotRead(e, is_blank=False)
            ),
            effects.StartSync: self._run.in_array_queue(self._start_sync),
            effects.LimitSync: self._queue_sync_up_to_limit,
            effects.StopSync: self._begin_stop_sync,
        }

    async def _set_bitmap_bits(self, effect: effects.SetBits | effects.MergeBits) -> None:
        array, problem, dirty = effect.array, "", 0
        try:
            if isinstance(effect, effects.SetBits):
                await self._driver.set_bits(array, effect.lo_sectors, effect.hi_sectors)
            else:
                await self._merge_bits(effect)
            dirty = self._driver.next_dirty(array, 0)
        except EXPECTED_ERRORS as error:
            problem = error_text(error)
        done, key = events.BitsSet(array, effect.serial, dirty, problem), (array, "guests")
        if self._disks.guest_areas.needs_mirror(array) or self._run.busy(key):
            # A recovery with nothing to copy ends after this event. Commits must not wait for it.
            self._run.put(key, partial(self._feed_after_mirror, done))
        else:
            self._run.feed(done)

    async def _feed_after_mirror(self, done: events.BitsSet) -> None:
        problem = done.problem or await self._mirror_guests(done.array)
        self._run.feed(replace(done, problem=problem))

    async def _mirror_guests(self, array: ArrayId) -> str:
        """Give the recovering members the guest area. Return the `problem` of a sync's step."""
        try:
            await self._disks.guest_areas.mirror(array)
        except EXPECTED_ERRORS as error:
            return error_text(error)
        return ""

    async def _read_slot(self, effect: effects.ReadSlot) -> events.SlotRead:
        return events.SlotRead(
            effect, await is_slot_blank(self._disks.access, effect.state, effect.slot.index)
        )

    async def _merge_bits(self, effect: effects.MergeBits) -> None:
        state = self._disks.access.state(effect.array)
        offsets = tuple(slot_offset_sectors(state, index) for index in effect.slots)
        try:
            await self._driver.merge_bits(effect.array, offsets)
        except BitsOnlyOnTargetsError:
            sync = state.sync
            if sync is None or (sync.serial, sync.kind) != (effect.serial, SyncKind.RECOVER):
                raise

    async def _start_sync(self, effect: effects.StartSync) -> None:
        """Start a sync. There is no completion event: the first `LimitSync` reports any error."""
        await self._run.wait_idle((effect.array, "sync"))
        self._start_errors.pop(effect.array, None)
        try:
            copies = Copies(self._disks.access.state(effect.array))
            maps = self._maps.setdefault(effect.array, MapPolicy(self._may_skip_blank))
            scrub = ScrubRun(effect.repair, self._saver_for_repair(effect.array), copies, maps)
            await self._driver.begin_sync(effect.array, effect.kind, effect.position_sectors, scrub)
        except EXPECTED_ERRORS as error:
            log.error("array %s: cannot start the resync: %s", effect.array, error_text(error))
            self._start_errors[effect.array] = error_text(error)

    def _queue_sync_up_to_limit(self, effect: effects.LimitSync) -> None:
        copy = partial(self._sync_up_to_limit, effect, self._stop_counts.get(effect.array, 0))
        self._run.queue_after_array_work(effect.array, (effect.array, "sync"), copy)

    async def _sync_up_to_limit(self, effect: effects.LimitSync, stops: int) -> None:
        array, serial = effect.array, effect.serial
        problem = await self._header_poller.find_foreign_write(array)
        if not problem and self._disks.guest_areas.needs_mirror(array):
            problem = await self._mirror_guests(array)
        if self._stop_counts.get(array, 0) != stops:
            return  # A later `StopSync` has cancelled this `LimitSync`.
        if why := self._start_errors.get(array, problem):
            self._run.feed(events.SyncReached(array, serial, 0, 0, 0, 0, why))
            return
        try:
            if effect.lead_sectors:
                step = await self._driver.slide_sync(array, effect.hi_sectors, effect.lead_sectors)
            else:
                step = await self._driver.limit_sync(array, effect.hi_sectors)
            count = self._driver.write_count(array)
        except EXPECTED_ERRORS as error:
            self._run.feed(events.SyncReached(array, serial, 0, 0, 0, 0, error_text(error)))
            return
        self._run.feed(
            events.SyncReached(
                array,
                serial,
                step.position_sectors,
                step.planned_sectors,
                step.copied_sectors,
                step.next_dirty_sectors,
                "",
                step.mismatched_sectors,
                count,
                step.unreadable,
                step.mismatches,
                step.blank,
            )
        )

    def _begin_stop_sync(self, effect: effects.StopSync) -> None:
        self._stop_counts[effect.array] = self._stop_counts.get(effect.array, 0) + 1
        self._run.put(effect.array, partial(self._stop_sync, effect))

    async def _stop_sync(self, effect: effects.StopSync) -> None:
        """Stop the sync, and report `SyncStopped` only once all copying has ended.

        The report follows the last `LimitSync` in a separate queue, because that copy may need work
        in the array's queue. If md hangs, the core is told, since all nodes wait for this node."""
        delay_s, hung = STOP_RETRY_MIN_S, False
        while self._run.is_running(effect.array):
            try:
                await self._driver.stop_sync(effect.array)
                break
            except md.HungError as error:
                if not hung:
                    hung = True
                    self._run.feed(
                        events.RangeSuspended(effect.array, 0, 0, False, error_text(error), hung)
                    )
            except EXPECTED_ERRORS as error:
                log.error("array %s: cannot stop the resync: %s", effect.array, error_text(error))
            await asyncio.sleep(delay_s)
            delay_s = doubled(delay_s, STOP_RETRY_MAX_S)
        self._start_errors.pop(effect.array, None)

        async def answer() -> None:
            self._run.feed(events.SyncStopped(effect.array, effect.serial))

        self._run.put((effect.array, "sync"), answer)
