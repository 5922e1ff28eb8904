"""The request queue of one member, with a limit on I/O threads and a deadline per request.

The deadline measures the device, not the queueing. It runs from when a thread starts the request
or, for a waiting request, from the queue's last progress. An idle queue has no thread and no timer.
Consecutive small reads and writes are submitted as one AIO batch.
"""

import asyncio
import errno
import os
import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from mdcluster.md.io import aio, threads
from mdcluster.md.io.counters import IoCounters
from mdcluster.md.io.threads import completions_of

THREADS_MAX: Final = 4
_SPAWN_RETRY_S: Final = 0.05
_aio_contexts = aio.ContextPool()


class RequestTimeoutError(OSError):
    """A member's I/O request missed its deadline. The request itself is still running."""

    def __init__(self, why: str, path: str, late_result: asyncio.Future[Any]) -> None:
        super().__init__(errno.ETIMEDOUT, why, path)
        self._late_result = late_result

    async def final_result(self) -> Any:
        """Wait without a deadline for the timed-out request, and return its result or raise."""
        return await asyncio.shield(self._late_result)


class IoRequest:
    """A blocking function call to run in an I/O thread. Cancelling `future` does not stop it."""

    future: asyncio.Future[Any]  # gets the outcome, or RequestTimeoutError at the deadline
    started_s: float
    ended_s = 0.0
    transfer: aio.AioTransfer | None = (
        None  # this request in AIO form, or None if it cannot use AIO
    )

    def __init__(self, call: Callable[..., Any], *arguments: Any) -> None:
        self.call = call
        self.arguments = arguments
        self.is_write = self.is_resync_write = self.has_started = False
        self.result: Any = None
        self.error: Exception | None = None
        self.late_result: asyncio.Future[Any] | None = None  # gets the outcome after a timeout
        self.group: IoGroup | None = None

    def run(self) -> None:
        try:
            self.result = self.call(*self.arguments)
        except Exception as error:  # noqa: BLE001 - the waiting task re-raises it
            self.error = error

    def resolve(self, error: Exception | None) -> None:
        future = self.late_result or self.future
        if not future.done():
            if error is None:
                future.set_result(self.result)
            else:
                future.set_exception(error)
                future.exception()  # Mark the error as retrieved, since the waiter may be gone.
        if (group := self.group) is not None and not group.succeeded.done():
            group.remaining -= 1
            if error is not None or not group.remaining:
                group.succeeded.set_result(error is None)


class IoGroup:
    """Requests awaited together. `succeeded` resolves to False at the first error or timeout."""

    def __init__(self, requests: Sequence[IoRequest]) -> None:
        self.succeeded: asyncio.Future[bool] = requests[0].future.get_loop().create_future()
        self.remaining = len(requests)
        for request in requests:
            request.group = self


class IoQueue:
    """The request queue of one member. Call its methods only from the event loop.

    `on_write_timeout` gets a future for the return of a timed-out write. `before_batch` gets
    whether an AIO batch has writes, and may raise OSError to have its requests run one by one.
    """

    def __init__(
        self,
        path: str,
        deadline_ms: int,
        on_write_timeout: Callable[[asyncio.Future[Any]], None] = lambda _: None,
        on_idle: Callable[[], None] = lambda: None,
        before_batch: Callable[[bool], None] = lambda _: None,
    ) -> None:
        self.outstanding: dict[IoRequest, None] = {}  # an ordered set; includes timed-out requests
        self.counters = IoCounters()
        self._path = path
        self._deadline_ms = deadline_ms
        self._on_write_timeout = on_write_timeout
        self._on_idle = on_idle
        self._before_batch = before_batch
        self._loop = asyncio.get_running_loop()
        self._completions = completions_of(self._loop)
        self._timer: asyncio.TimerHandle | None = None
        self._request_done: asyncio.Event | None = None
        self._last_progress_s = 0.0
        self._is_shut_down = False
        self._lock = threading.Lock()  # serialises starting threads and taking waiting requests
        self._waiting: deque[IoRequest] = deque()
        self._thread_count = 0
        self._thread_starting = False  # Threads start one at a time; each starts the next.

    def submit(self, request: IoRequest) -> IoRequest:
        """Queue the request and return it. Its future never resolves before this call returns."""
        request.future = self._loop.create_future()
        request.started_s = self._loop.time()
        self.outstanding[request] = None
        if self._is_shut_down:
            self._fail_as_shut_down([request])
            return request
        if self._timer is None:
            self._arm_timer(request.started_s)
        self._waiting.append(request)
        if not self._thread_starting:
            self._start_thread()
        return request

    def shut_down(self) -> None:
        """Fail the requests that no thread has started, and all later requests."""
        self._is_shut_down = True
        with self._lock:
            waiting = list(self._waiting)
            self._waiting.clear()
        self._fail_as_shut_down(waiting)

    async def wait_for_requests(self, matches: Callable[[IoRequest], bool]) -> None:
        while any(map(matches, self.outstanding)):
            self._request_done = self._request_done or asyncio.Event()
            await self._request_done.wait()

    def _fail_as_shut_down(self, requests: list[IoRequest]) -> None:
        for request in requests:
            request.error = self._shut_down_error()
        self._loop.call_soon(self._complete, requests)

    def _shut_down_error(self) -> OSError:
        return OSError(errno.ENODEV, "the member is no longer in use", self._path)

    def _start_thread(self) -> None:
        with self._lock:
            if self._thread_starting or self._thread_count >= THREADS_MAX or not self._waiting:
                return
            self._thread_starting = True
            self._thread_count += 1
        try:
            threads.spawn(self._serve_requests)
        except RuntimeError:  # The host is out of threads. Retry rather than fail the member.
            with self._lock:
                self._thread_starting = False
                self._thread_count -= 1
            self._completions.post(
                lambda wake: self._loop.call_later(_SPAWN_RETRY_S, wake), self._start_thread
            )

    def _serve_requests(self) -> None:
        self._thread_starting = False
        while True:
            context = _aio_contexts.acquire() if len(self._waiting) > 1 else None
            batch = self._take_batch(aio.BATCH_MAX if context else 1)
            if self._waiting and self._thread_count < THREADS_MAX:
                self._start_thread()
            if context is not None and len(batch) > 1:
                self._run_batch(context, batch)
                continue
            if context is not None:
                _aio_contexts.release(context)
            if not batch:
                return
            batch[0].run()
            self._post_completion(batch)

    def _take_batch(self, limit: int) -> list[IoRequest]:
        with self._lock:
            waiting = self._waiting
            if not waiting:
                self._thread_count -= 1
                return []
            batch = [waiting.popleft()]
            while len(batch) < limit and batch[0].transfer and waiting and waiting[0].transfer:
                batch.append(waiting.popleft())
        self._last_progress_s = now_s = self._loop.time()
        for request in batch:
            request.started_s = now_s
            request.has_started = True
        return batch

    def _run_batch(self, context: aio.Context, batch: list[IoRequest]) -> None:
        transfers = [request.transfer for request in batch if request.transfer]
        left = dict(enumerate(batch))
        try:
            self._before_batch(any(request.is_write for request in batch))
        except OSError:
            transfers = []
        for results in context.run(transfers):
            ended = []
            for index, result in results:
                if result < 0:
                    batch[index].error = OSError(-result, os.strerror(-result))
                if result < 0 or result == len(transfers[index].buffer):
                    ended.append(left.pop(index))
            self._post_completion(ended)
            for request in left.values():  # The device is responding, so restart the deadlines.
                request.started_s = self._last_progress_s
        _aio_contexts.release(context)
        self._run_one_by_one(list(left.values()))

    def _run_one_by_one(self, requests: list[IoRequest]) -> None:
        """Run, one by one, the requests that AIO rejected or completed only in part."""
        for request in requests:
            request.has_started = False
        for request in requests:
            if self._is_shut_down:
                request.error = self._shut_down_error()
            else:
                request.started_s, request.has_started = self._loop.time(), True
                request.run()
            self._post_completion([request])

    def _post_completion(self, requests: list[IoRequest]) -> None:
        self._last_progress_s = now_s = self._loop.time()
        for request in requests:
            request.ended_s = now_s
        self._completions.post(self._complete, requests)

    def _complete(self, requests: list[IoRequest]) -> None:
        for request in requests:
            del self.outstanding[request]
            if request.has_started:
                self.counters.requests += 1
                self.counters.time_ms += 1000 * max(request.ended_s - request.started_s, 0)
                if isinstance(request.error, OSError) and not request.late_result:
                    self.counters.errors += 1
            request.resolve(request.error)
        if self._request_done is not None:
            self._request_done.set()
            self._request_done = None
        if not self.outstanding:
            self._on_idle()

    def _arm_timer(self, since_s: float) -> None:
        due_s = since_s + self._deadline_ms / 1000
        self._timer = self._loop.call_at(due_s, self._check_deadlines, due_s)

    def _check_deadlines(self, due_s: float) -> None:
        self._timer = None
        now_s, deadline_s = self._loop.time(), self._deadline_ms / 1000
        stalled = now_s - due_s >= deadline_s / 4  # A late timer means that this process stalled.
        starts_s = []
        for request in self.outstanding:
            if request.late_result is not None:
                continue
            if stalled:
                request.started_s = now_s
            since_s = request.started_s
            if not request.has_started:
                since_s = max(since_s, self._last_progress_s)
            if now_s < since_s + deadline_s:
                starts_s.append(since_s)
            else:
                self._time_out_request(request)
        if starts_s:
            self._arm_timer(min(starts_s))

    def _time_out_request(self, request: IoRequest) -> None:
        late = self._loop.create_future()
        self.counters.errors += 1
        if request.is_write:
            self._on_write_timeout(late)
        request.resolve(
            RequestTimeoutError(f"no answer within {self._deadline_ms} ms", self._path, late)
        )
        request.late_result = late
