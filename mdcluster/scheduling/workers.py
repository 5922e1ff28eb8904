"""Device I/O that may hang, in threads, with deadlines and one call per device at a time.

A thread that hangs in the kernel can be neither killed nor joined. The caller gives up at the
deadline, but the device stays locked until the call has really returned. A newer write thus never
overtakes a late write, and a hanging device is refused at once instead of using up another thread.

The threads are those of `scheduler.py`. The time that a call waits there for its turn counts
against no deadline, so a busy daemon takes no disk for hung.
"""

import asyncio
import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from mdcluster.errors import MdclusterError
from mdcluster.scheduling import scheduler
from mdcluster.scheduling.scheduler import (
    PRIORITIES,
    SCHEDULER,
    Priority,
    Quota,
    ScheduledJob,
    Urgency,
)


class IoTimeoutError(MdclusterError):
    """A device did not answer in time. The request may still take effect later."""


THREADS_MAX = 128


@dataclass(slots=True, eq=False)
class _Call:
    function: Callable[[], Any]
    priority: Priority
    result: asyncio.Future[Any]
    is_abandoned: bool = False  # Its caller has gone, so a later caller must notice that it hangs.


@dataclass(slots=True, eq=False)
class _DeviceQueue:
    """The calls for one device. Only the first is with the scheduler, as `job`."""

    calls: deque[_Call] = field(default_factory=deque)
    job: ScheduledJob | None = None
    earlier_jobs_s: float = 0.0
    overdue: bool = False  # The first call has passed its deadline and is still running.

    def busy_s(self) -> float:
        """Return the time on a clock that runs only while a thread is calling the device."""
        started_s = self.job.started_s if self.job else None
        return self.earlier_jobs_s + (0.0 if started_s is None else time.monotonic() - started_s)


class Workers:
    """Blocking calls for one event loop. Calls with the same key (a device path) never overlap.
    Without `urgency`, a call has the priority of the task that makes it."""

    def __init__(self, threads_max: int = THREADS_MAX, *, urgency: Urgency | None = None) -> None:
        self._queues: dict[str, _DeviceQueue] = {}
        self._quota = Quota(threads_max)
        self._priority = None if urgency is None else PRIORITIES[urgency]
        self._idle = asyncio.Event()
        self._idle.set()

    @property
    def running_calls(self) -> int:
        """The number of calls still running in threads, even if their deadline has passed."""
        jobs = [queue.job for queue in [*self._queues.values()]]
        started = sum(job is not None and job.started_s is not None for job in jobs)
        return min(started, self._quota.threads)

    async def wait_idle(self) -> None:
        """Wait until no call is queued or running in a thread, not even one past its deadline."""
        await self._idle.wait()

    def is_overdue(self, key: str) -> bool:
        queue = self._queues.get(key)
        return queue is not None and queue.overdue

    async def run[T](
        self,
        key: str,
        deadline_ms: int,
        call: Callable[[], T],
        keep_waiting: Callable[[], bool] = lambda: False,
    ) -> T:
        """Run `call` in a thread and return its result. At the deadline, raise `IoTimeoutError`,
        unless `keep_waiting` returns True, which extends the wait by another `deadline_ms`."""
        queue = self._queues.setdefault(key, _DeviceQueue())
        if queue.overdue:
            raise IoTimeoutError(
                f"{key}: an earlier I/O request timed out and is still pending; the device hangs, "
                "see the kernel log"
            )
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        own = _Call(call, self._priority or scheduler.current_priority.get(), result)
        deadline_s = left_s = deadline_ms / 1000
        end_s, waited_ms = queue.busy_s() + deadline_s, deadline_ms
        try:
            self._enqueue(key, queue, own)
            while not (await asyncio.wait({result}, timeout=left_s))[0]:
                self._raise_if_all_threads_hang(key, queue, deadline_s)
                if queue.busy_s() >= end_s:
                    if not keep_waiting():
                        is_late = queue.calls[0] is own or queue.calls[0].is_abandoned
                        queue.overdue |= is_late and _has_started(queue.job)
                        raise _timeout_error(key, waited_ms)
                    end_s, waited_ms = end_s + deadline_s, waited_ms + deadline_ms
                left_s = max(end_s - queue.busy_s(), min(deadline_s, scheduler.TICK_S))
        finally:
            if not result.done():
                self._withdraw(key, queue, own)
        return result.result()

    def _raise_if_all_threads_hang(self, key: str, queue: _DeviceQueue, deadline_s: float) -> None:
        """Raising as soon as no thread is free could get a healthy member marked as faulty."""
        quota = self._quota
        is_shut_out = not _has_started(queue.job) and quota.threads >= quota.threads_max
        if is_shut_out and time.monotonic() - quota.last_start_s >= deadline_s:
            raise IoTimeoutError(f"{key}: {quota.threads} device I/O requests are hung")

    def _enqueue(self, key: str, queue: _DeviceQueue, call: _Call) -> None:
        queue.calls.append(call)
        self._idle.clear()
        if queue.job is None:
            self._submit_first(key, queue)
        elif call.priority.urgency < queue.job.priority.urgency:
            queue.job.priority = call.priority  # The earlier call now holds up an urgent one.

    def _withdraw(self, key: str, queue: _DeviceQueue, call: _Call) -> None:
        """Drop the call of a caller that has given up, unless it has started."""
        call.is_abandoned = True
        if queue.calls[0] is not call:
            queue.calls.remove(call)
        elif queue.job and SCHEDULER.cancel(queue.job):
            self._advance(key, queue)

    def _advance(self, key: str, queue: _DeviceQueue) -> None:
        queue.calls.popleft()
        queue.job, queue.overdue = None, False
        if queue.calls:
            self._submit_first(key, queue)
            return
        del self._queues[key]
        if not self._queues:
            self._idle.set()

    def _submit_first(self, key: str, queue: _DeviceQueue) -> None:
        call = queue.calls[0]

        def returned(result: object, error: BaseException | None, busy_s: float) -> None:
            queue.earlier_jobs_s = busy_s
            self._advance(key, queue)
            if error is None:
                call.result.set_result(result)
            else:
                call.result.set_exception(error)
                call.result.exception()  # This marks it as retrieved, as the caller may be gone.

        def work() -> None:
            result, error = None, None
            try:
                result = call.function()
            except BaseException as raised:  # noqa: BLE001 - The caller gets the exception.
                error = raised
            loop = call.result.get_loop()
            with contextlib.suppress(RuntimeError):  # The loop is closed, so no caller is waiting.
                loop.call_soon_threadsafe(returned, result, error, queue.busy_s())

        priority = min((one.priority for one in queue.calls), key=lambda one: one.urgency)
        queue.job = ScheduledJob(work, priority, self._quota)
        SCHEDULER.submit(queue.job)


def _has_started(job: ScheduledJob | None) -> bool:
    return job is not None and job.started_s is not None


def _timeout_error(key: str, deadline_ms: int) -> IoTimeoutError:
    return IoTimeoutError(f"{key}: no answer within {deadline_ms} ms")


@contextlib.contextmanager
def reporting_thread_crashes(on_crash: Callable[[BaseException], None]) -> Iterator[None]:
    """Call `on_crash` on the event loop when a thread dies of an exception, so it is noticed."""
    loop, before = asyncio.get_running_loop(), threading.excepthook

    def report(ended: threading.ExceptHookArgs) -> None:
        if ended.exc_value is not None and not loop.is_closed():
            loop.call_soon_threadsafe(on_crash, ended.exc_value)

    threading.excepthook = report
    try:
        yield
    finally:
        threading.excepthook = before


def monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000
