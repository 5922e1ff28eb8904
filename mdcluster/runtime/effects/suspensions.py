"""Suspended ranges, pinned reads and read leases."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from mdcluster.core import effects, events
from mdcluster.core.model.ids import ArrayId
from mdcluster.md import results as md
from mdcluster.md.driver import Driver
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS, error_text
from mdcluster.runtime.effects.runner import Handlers, Runner

MD_IDLE_POLLS_MAX = 8
MD_IDLE_POLL_INTERVAL_S = 0.002


@dataclass
class SuspensionEffects:
    _run: Runner
    _driver: Driver

    def handlers(self) -> Handlers:
        return {
            effects.SetSuspendedRange: self._begin_suspend_range,
            effects.PinReads: self._run.in_array_queue(self._pin_reads),
            effects.AllowReads: self._begin_allow_reads,
        }

    def _begin_allow_reads(self, effect: effects.AllowReads) -> None:
        """Set the read lease outside the array's queue, which an earlier `Apply` may block."""
        allow = partial(self._driver.allow_reads, effect.array, effect.until_ms)
        retrying = partial(self._run.retry_on_timeout, "block reads", effect.array, allow)
        self._run.put((effect.array, "reads"), retrying)

    def _begin_suspend_range(self, effect: effects.SetSuspendedRange) -> None:
        array = effect.array

        async def start() -> None:
            self._run.arrays.record_suspended_range(array, effect.lo_sectors, effect.hi_sectors)
            has_ended = self._run.arrays.make_has_stopped_check(array)
            self._run.put((array, "hold"), partial(self._suspend_range, effect, has_ended))

        self._run.put(array, start)

    async def _suspend_range(
        self, effect: effects.SetSuspendedRange, has_ended: Callable[[], bool]
    ) -> None:
        """Suspend writes to a range. For a stopped array, report success: a start restores it."""
        array, clean, problem, hung = effect.array, True, "", False
        count = None
        try:
            if self._run.is_running(array) and has_ended():  # The request predates a restart.
                clean, problem = False, "the array was restarted"
            elif self._run.is_running(array):
                await self._driver.suspend_range(array, effect.lo_sectors, effect.hi_sectors)
                clean = await self._is_clean(array)
                count = self._driver.write_count(array)
        except EXPECTED_ERRORS as error:
            clean, problem, hung = False, error_text(error), isinstance(error, md.HungError)
        lo, hi = effect.lo_sectors, effect.hi_sectors
        self._run.feed(events.RangeSuspended(array, lo, hi, clean, problem, hung, count))

    async def _is_clean(self, array: ArrayId) -> bool:
        """Return whether md is idle and clean. Moving a suspended range briefly wakes md's thread,
        which may need this CPU, so sleep between polls."""
        for _ in range(MD_IDLE_POLLS_MAX):
            if (status := self._driver.status(array)).thread_idle:
                return status.clean
            await asyncio.sleep(MD_IDLE_POLL_INTERVAL_S)
        return False

    async def _pin_reads(self, effect: effects.PinReads) -> None:
        pin_reads = partial(self._run.arrays.pin_reads, effect.array, effect.on, effect.avoid)
        await self._run.retry_on_timeout("pin reads", effect.array, pin_reads)
