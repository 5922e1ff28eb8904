"""A check that repeats in its own task, so that its hang delays no other check."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from mdcluster.scheduling.clock import boottime_ms

log = logging.getLogger("mdcluster.daemon")

SHORT_PERIOD_MS: Final = 10_000
PERIOD_MAX_MS: Final = 60_000
_CPU_SHARE: Final = 0.005


class PeriodicCheck[Input, Result]:
    """Runs `check` when the value of `subject` changes, and `period_ms(result)` after the last run.
    A check that takes much CPU time runs less often, but at least every `period_max_ms`."""

    def __init__(
        self,
        subject: Callable[[], Input],
        check: Callable[[Input], Awaitable[Result]],
        period_ms: Callable[[Result], int] = lambda _: PERIOD_MAX_MS,
        period_max_ms: int = PERIOD_MAX_MS,
    ) -> None:
        self._period_max_ms = period_max_ms
        self._subject, self._check, self._period_ms = subject, check, period_ms
        self.result: Result | None = None
        self.checked_ms = 0
        self._checked_subject: Input | None = None
        self._due_ms = 0
        self._running: asyncio.Task[None] | None = None
        self._queued: asyncio.Task[None] | None = None
        self._parts: set[asyncio.Task[None]] = set()

    def start_if_due(self) -> None:
        is_idle = not (self._running or self._queued)
        if is_idle and (boottime_ms() >= self._due_ms or self._subject() != self._checked_subject):
            self.start()

    def start(self) -> asyncio.Task[None]:
        """Queue a run to follow the current one, if any, and return its task.
        If a run is queued already, return that run's task."""
        self._queued = self._queued or asyncio.create_task(self._run())
        return self._queued

    def start_part(self, part: Callable[[], Awaitable[Result]]) -> asyncio.Task[None]:
        """Run a part of a check whose result lists defects, and return its task.

        The whole check runs instead if a defect is known, and afterwards if the part finds one. So
        a result never has to be merged from several runs.
        """
        if self.result is None or self.result:
            return self.start()
        self._parts.add(task := asyncio.create_task(self._run_part(part)))
        task.add_done_callback(self._parts.discard)
        return task

    def close(self) -> None:
        for task in filter(None, (self._running, self._queued, *self._parts)):
            task.cancel()

    async def _run_part(self, part: Callable[[], Awaitable[Result]]) -> None:
        with suppress(Exception):  # The whole check would meet the same error, and logs it.
            found = await part()
            self.result = self.result or found  # The caller may not wait for the whole check.
            if not self.result:
                return
        await asyncio.wait([self.start()])

    async def _run(self) -> None:
        if self._running:
            await asyncio.wait([self._running])
        self._running, self._queued = self._queued, None
        began_ms, began_s, period_ms = boottime_ms(), time.process_time(), self._period_max_ms
        try:
            self._checked_subject = subject = self._subject()
            self.result, self.checked_ms = await self._check(subject), began_ms
            affordable_ms = round(1000 * (time.process_time() - began_s) / _CPU_SHARE)
            period_ms = min(max(self._period_ms(self.result), affordable_ms), self._period_max_ms)
        except Exception:  # The result then expires, and the forecast becomes unknown.
            log.exception("a check for the forecast has failed")
        finally:
            self._running, self._due_ms = None, boottime_ms() + period_ms
