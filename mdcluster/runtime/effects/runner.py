"""The executor's queues, and the ways in which its parts run work and report the results."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from mdcluster.core import effects, events
from mdcluster.core.backoff import doubled
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.model.reasons import Refusal
from mdcluster.md.driver import Driver
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS, ArrayRecords, error_text
from mdcluster.runtime.effects.priorities import Priorities, WorkOrigin
from mdcluster.runtime.effects.work_queues import Work, WorkQueues
from mdcluster.runtime.interfaces import Applier
from mdcluster.scheduling.scheduler import Urgency, current_priority
from mdcluster.scheduling.workers import IoTimeoutError

log = logging.getLogger("mdcluster.runtime.effects.executor")

EventCallback = Callable[[events.Event], None]
Handlers = dict[type[effects.Effect], Callable[[Any], None]]

_cause: ContextVar[WorkOrigin] = ContextVar("cause", default=WorkOrigin(None, Urgency.START))  # noqa: B039

RETRY_MIN_S = 0.05
RETRY_MAX_S = 2.0


class Runner(WorkQueues):
    def __init__(
        self,
        driver: Driver,
        applier: Applier,
        feed: EventCallback,
        on_fatal_error: Callable[[BaseException], None],
    ) -> None:
        super().__init__(on_fatal_error)
        self.feed = feed
        self._priorities = Priorities()
        self.arrays = ArrayRecords(driver, applier, self.put)
        self.is_running = self.arrays.is_running

    def start(self, starter: Callable[[Any], None], effect: effects.Effect) -> None:
        """Call `starter`, so that the work which it queues has the urgency of `effect`."""
        token = _cause.set(self._priorities.cause_of(effect))
        try:
            starter(effect)
        finally:
            _cause.reset(token)

    def put(self, key: Hashable, work: Work) -> None:
        cause = _cause.get()
        priority, note_end = self._priorities.begin(cause)

        async def prioritized() -> None:
            _cause.set(cause)  # Work that this work queues is for the same effect.
            current_priority.set(priority)
            try:
                await work()
            finally:
                note_end()

        super().put(key, prioritized)

    def in_array_queue[EffectT](
        self, work: Callable[[EffectT], Awaitable[None]]
    ) -> Callable[[Any], None]:
        def put(effect: Any) -> None:
            self.put(effect.array, partial(work, effect))

        return put

    def queue_with_result[EffectT](
        self,
        key: Hashable,
        call: Callable[[EffectT], Awaitable[events.Event]],
        effect: EffectT,
        failed: Callable[[str], events.Event],
    ) -> None:
        """Queue `call` and feed its result to the core. On error, feed `failed(message)`."""

        async def work() -> None:
            try:
                event = await call(effect)
            except EXPECTED_ERRORS as error:
                log.error("%s: %s", type(effect).__name__, error_text(error))
                event = failed(error_text(error))
            self.feed(event)

        self.put(key, work)

    def queue_with_error_reply[EffectT](
        self,
        key: Hashable,
        call: Callable[[EffectT], Awaitable[Refusal | None]],
        effect: EffectT,
        answer: Callable[[str], events.Event],
    ) -> None:
        """Queue `call`, and feed the core `answer(text)`, where `text` is its error or ''."""

        async def work(effect: EffectT) -> events.Event:
            return answer(problem_text(await call(effect)))

        self.queue_with_result(key, work, effect, answer)

    def queue_unless_busy(self, key: Hashable, work: Work) -> None:
        if not self.busy(key):
            self.put(key, work)

    def queue_after_array_work(self, array: ArrayId, key: Hashable, work: Work) -> None:
        """Put `work` into the queue `key` after all work now queued for `array` has finished."""

        async def start() -> None:
            self.put(key, work)

        self.put(array, start)

    async def retry_on_timeout(self, what: str, array: ArrayId, call: Work) -> None:
        """Retry `call` while it times out, since writes wait for it and the core never repeats it.
        Later work in the same queue waits too, so the cluster notices a node whose md hangs."""
        pause_s, logged = RETRY_MIN_S, ""
        while True:
            try:
                await call()
                return
            except IoTimeoutError as error:
                if str(error) != logged:
                    logged = str(error)
                    log.warning("array %s: cannot %s, retrying: %s", array, what, logged)
            except EXPECTED_ERRORS as error:
                log.error("array %s: %s: %s", array, what, error_text(error))
                return
            await asyncio.sleep(pause_s)
            if not self.is_running(array):
                return
            pause_s = doubled(pause_s, RETRY_MAX_S)


def problem_text(refusal: Refusal | None) -> str:
    """Return the `problem` of a completion event."""
    return "" if refusal is None else str(refusal)


@contextmanager
def logging_errors(what: str, array: ArrayId) -> Iterator[None]:
    try:
        yield
    except EXPECTED_ERRORS as error:
        log.error("array %s: %s: %s", array, what, error_text(error))
