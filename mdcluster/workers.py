"""Worker threads for device I/O that may hang, with deadlines and one call per device at a time.

A thread that hangs in the kernel can be neither killed nor joined. Each call therefore has its own
daemon thread, which is reused if the call returns. The caller gives up at the deadline, but the
device stays locked until the call has really returned. A newer write thus never overtakes a late
write, and a hanging device is refused at once instead of using up another thread.
"""

import asyncio
import contextlib
import queue
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TypeVar

from mdcluster.errors import MdclusterError


class IoTimeoutError(MdclusterError):
    """A device did not answer in time. The request may still take effect later."""


THREADS_MAX = 128
IDLE_THREADS_MAX = 8
"""The number of idle threads to keep. Starting a thread takes longer than a write of 4 KiB."""
THREAD_START_PAUSE_S = 0.02
"""At most `IDLE_THREADS_MAX` new threads start within this time."""
THREAD_START_PAUSE_MAX_S = 2.0
"""The longest pause between thread starts under CPU load, when they could starve the event loop."""
T = TypeVar("T")
_Jobs = queue.SimpleQueue[Callable[[], None] | None]


@dataclass(slots=True, eq=False)
class _DeviceQueue:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    callers: int = 0  # the calls that are running or waiting for the device
    overdue: bool = False  # A call has passed its deadline and is still running.


class Workers:
    """A thread pool for one event loop. Calls with the same key (a device path) never overlap."""

    def __init__(self, threads_max: int = THREADS_MAX) -> None:
        self._queues: dict[str, _DeviceQueue] = {}
        self._busy_threads = 0
        self._last_start_s = 0.0  # when a thread last began a call
        self._threads_max = threads_max
        self._idle_threads = 0
        self._thread_start_limiter = asyncio.Semaphore(IDLE_THREADS_MAX)
        self._jobs: _Jobs = queue.SimpleQueue()
        self._idle = asyncio.Event()
        self._idle.set()
        weakref.finalize(self, _stop_idle_threads, self._jobs)

    @property
    def running_calls(self) -> int:
        """The number of calls still running in threads, even if their deadline has passed."""
        return self._busy_threads

    async def wait_idle(self) -> None:
        """Wait until no call is running in a thread, not even a call past its deadline."""
        await self._idle.wait()

    def is_overdue(self, key: str) -> bool:
        queue = self._queues.get(key)
        return queue is not None and queue.overdue

    async def run(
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
        queue.callers += 1
        loop = asyncio.get_running_loop()
        end_s = loop.time() + deadline_ms / 1000
        try:
            while not await _try_acquire(queue.lock, end_s):
                if not keep_waiting():
                    raise _timeout_error(key, deadline_ms)
                end_s += deadline_ms / 1000
        except BaseException:
            self._leave_queue(key, queue)
            raise
        future: asyncio.Future[T] | None = None
        queued_s = loop.time()
        try:
            async with self._thread_start_limiter:
                await self._wait_for_thread(key, deadline_ms)
                end_s += loop.time() - queued_s  # The wait for a thread extends the deadline.
                future = self._start_call(key, queue, call)
                # A lone call holds up no other, so watching it closely would only cost CPU time.
                is_alone = self._busy_threads == 1
                await _wait_until_done_or_in_io(
                    future,
                    min(loop.time() + THREAD_START_PAUSE_MAX_S, end_s),
                    THREAD_START_PAUSE_MAX_S if is_alone else THREAD_START_PAUSE_S,
                )
        finally:
            if future is None:
                queue.lock.release()
                self._leave_queue(key, queue)
        while not future.done():
            done, _ = await asyncio.wait({future}, timeout=max(end_s - loop.time(), 0))
            if not done and not keep_waiting():
                queue.overdue = True
                raise _timeout_error(key, deadline_ms)
            end_s += deadline_ms / 1000
        return future.result()

    async def _wait_for_thread(self, key: str, deadline_ms: int) -> None:
        """Wait for a free thread. Raising at once could get a healthy member marked as faulty."""
        while self._busy_threads >= self._threads_max:
            if (time.monotonic() - self._last_start_s) * 1000 >= deadline_ms:
                raise IoTimeoutError(f"{key}: {self._busy_threads} device I/O requests are hung")
            await asyncio.sleep(THREAD_START_PAUSE_S)

    def _leave_queue(self, key: str, queue: _DeviceQueue) -> None:
        queue.callers -= 1
        if not queue.callers:
            self._queues.pop(key, None)

    def _start_call(
        self, key: str, queue: _DeviceQueue, call: Callable[[], T]
    ) -> "asyncio.Future[T]":
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()

        def returned(result: T | None, error: BaseException | None) -> None:
            self._busy_threads -= 1
            self._recycle_thread()
            if not self._busy_threads:
                self._idle.set()
            queue.overdue = False
            queue.lock.release()
            self._leave_queue(key, queue)
            if error is None:
                future.set_result(result)  # type: ignore[arg-type]
            else:
                future.set_exception(error)
                future.exception()  # Mark the exception as retrieved, as the caller may be gone.

        def work() -> None:
            result: T | None = None
            error: BaseException | None = None
            try:
                result = call()
            except BaseException as raised:  # noqa: BLE001 - The caller gets the exception.
                error = raised
            with contextlib.suppress(RuntimeError):  # The loop is closed, so no caller is waiting.
                loop.call_soon_threadsafe(returned, result, error)

        self._busy_threads += 1
        self._last_start_s = time.monotonic()
        self._idle.clear()
        self._dispatch(work)
        return future

    def _dispatch(self, work: Callable[[], None]) -> None:
        self._jobs.put(work)
        if self._idle_threads:
            self._idle_threads -= 1
        else:
            threading.Thread(
                target=_run_jobs, args=(self._jobs,), name="member", daemon=True
            ).start()

    def _recycle_thread(self) -> None:
        if self._idle_threads < IDLE_THREADS_MAX:
            self._idle_threads += 1
        else:
            self._jobs.put(None)


async def _wait_until_done_or_in_io(
    access: "asyncio.Future[T]", end_s: float, poll_s: float
) -> None:
    """Wait until `access` is done, or is waiting for its device rather than for the CPU."""
    clock_s = asyncio.get_running_loop().time
    while not access.done() and (began_s := clock_s()) < end_s:
        cpu_s = time.process_time()
        await asyncio.wait({access}, timeout=min(poll_s, end_s - began_s))
        if time.process_time() - cpu_s < (clock_s() - began_s) / 2:
            return


async def _try_acquire(lock: asyncio.Lock, end_s: float) -> bool:
    try:
        async with asyncio.timeout_at(end_s):
            return await lock.acquire()
    except TimeoutError:
        return False


def _run_jobs(jobs: _Jobs) -> None:
    while (work := jobs.get()) is not None:
        work()
        del work  # An idle thread must not keep the last call's result and caller alive.


def _stop_idle_threads(jobs: _Jobs) -> None:
    for _ in range(IDLE_THREADS_MAX):
        jobs.put(None)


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
