"""Accesses to devices in threads that may be lost: each with a deadline, one a device at a time.

A thread that hangs in the kernel can be neither ended nor waited for. So each access has a
daemon thread to itself; one that came back is kept for the next. Whoever waits for an access
gives up at the deadline, but the device stays taken until the access has truly returned: a
late write is never overtaken by a newer one, and a device that hangs is refused at once instead
of taking one more thread for each attempt.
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


class AccessLateError(MdclusterError):
    """A device did not answer in time; what was asked of it may still happen."""


THREADS_MAX = 128
SPARE_MAX = 8
"""Threads kept for the next accesses: starting one takes longer than a write of 4 KiB."""
QUICK_S = 0.02
"""Accesses start SPARE_MAX at a time; one that takes longer than this lets the next one start."""
BUSY_MAX_S = 2.0
"""The same while this process is short of CPU time: more threads would starve the event loop."""
T = TypeVar("T")
_Jobs = queue.SimpleQueue[Callable[[], None] | None]


@dataclass(slots=True, eq=False)
class _Turn:
    """One device: who is at it, who waits for it, whether the access is over its deadline."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: int = 0
    late: bool = False


class Workers:
    """For one event loop. Keys are the paths of the devices."""

    def __init__(self, threads_max: int = THREADS_MAX) -> None:
        self._turns: dict[str, _Turn] = {}
        self._threads = 0
        self._started_s = 0.0  # of the newest access
        self._threads_max = threads_max
        self._spare = 0
        self._starting = asyncio.Semaphore(SPARE_MAX)
        self._jobs: _Jobs = queue.SimpleQueue()
        self._idle = asyncio.Event()
        self._idle.set()
        weakref.finalize(self, _dismiss, self._jobs)

    @property
    def outstanding(self) -> int:
        """Accesses that have not returned, late ones included."""
        return self._threads

    async def idle(self) -> None:
        """Until every access has returned, however late."""
        await self._idle.wait()

    def is_late(self, key: str) -> bool:
        """Whether an access to this device is over its deadline and has not returned."""
        turn = self._turns.get(key)
        return turn is not None and turn.late

    async def run(
        self,
        key: str,
        deadline_ms: int,
        call: Callable[[], T],
        goes_on: Callable[[], bool] = lambda: False,
    ) -> T:
        """What `call` returns or raises, from a thread; AccessLateError at the deadline, unless
        there is a reason to wait as long again: then `goes_on` says so, each time."""
        turn = self._turns.setdefault(key, _Turn())
        if turn.late:
            raise AccessLateError(
                f"{key}: an earlier I/O request timed out and is still pending; the device hangs, "
                "see the kernel log"
            )
        turn.users += 1
        loop = asyncio.get_running_loop()
        end_s = loop.time() + deadline_ms / 1000
        try:
            while not await _acquired(turn.lock, end_s):
                if not goes_on():
                    raise _late(key, deadline_ms)
                end_s += deadline_ms / 1000
        except BaseException:
            self._leave(key, turn)
            raise
        future: asyncio.Future[T] | None = None
        queued_s = loop.time()
        try:
            async with self._starting:
                await self._until_room(key, deadline_ms)
                end_s += loop.time() - queued_s  # our own queue is not the device's fault
                future = self._start(key, turn, call)
                await _until_slow(future, min(loop.time() + BUSY_MAX_S, end_s))
        finally:
            if future is None:
                turn.lock.release()
                self._leave(key, turn)
        while not future.done():
            done, _ = await asyncio.wait({future}, timeout=max(end_s - loop.time(), 0))
            if not done and not goes_on():
                turn.late = True
                raise _late(key, deadline_ms)
            end_s += deadline_ms / 1000
        return future.result()

    async def _until_room(self, key: str, deadline_ms: int) -> None:
        """Busy threads are waited for: an error here would fail a healthy member."""
        while self._threads >= self._threads_max:
            if (time.monotonic() - self._started_s) * 1000 >= deadline_ms:
                raise AccessLateError(f"{key}: {self._threads} device I/O requests are hung")
            await asyncio.sleep(QUICK_S)

    def _leave(self, key: str, turn: _Turn) -> None:
        turn.users -= 1
        if not turn.users:
            self._turns.pop(key, None)

    def _start(self, key: str, turn: _Turn, call: Callable[[], T]) -> "asyncio.Future[T]":
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()

        def returned(result: T | None, error: BaseException | None) -> None:
            self._threads -= 1
            self._keep_thread()
            if not self._threads:
                self._idle.set()
            turn.late = False
            turn.lock.release()
            self._leave(key, turn)
            if error is None:
                future.set_result(result)  # type: ignore[arg-type]
            else:
                future.set_exception(error)
                future.exception()  # seen, even if nobody waits for it any more

        def work() -> None:
            result: T | None = None
            error: BaseException | None = None
            try:
                result = call()
            except BaseException as raised:  # noqa: BLE001 - handed to whoever waits
                error = raised
            with contextlib.suppress(RuntimeError):  # the loop is closed: nobody waits
                loop.call_soon_threadsafe(returned, result, error)

        self._threads += 1
        self._started_s = time.monotonic()
        self._idle.clear()
        self._give_thread(work)
        return future

    def _give_thread(self, work: Callable[[], None]) -> None:
        """A spare one takes it from the queue; each spare one is there, or about to be."""
        self._jobs.put(work)
        if self._spare:
            self._spare -= 1
        else:
            threading.Thread(target=_serve, args=(self._jobs,), name="member", daemon=True).start()

    def _keep_thread(self) -> None:
        if self._spare < SPARE_MAX:
            self._spare += 1
        else:
            self._jobs.put(None)


async def _until_slow(access: "asyncio.Future[T]", end_s: float) -> None:
    """Return when it is done, or when it waits for its device rather than for this process."""
    clock_s = asyncio.get_running_loop().time
    while not access.done() and (began_s := clock_s()) < end_s:
        cpu_s = time.process_time()
        await asyncio.wait({access}, timeout=min(QUICK_S, end_s - began_s))
        if time.process_time() - cpu_s < (clock_s() - began_s) / 2:
            return


async def _acquired(lock: asyncio.Lock, end_s: float) -> bool:
    """Whether that came by then."""
    try:
        async with asyncio.timeout_at(end_s):
            return await lock.acquire()
    except TimeoutError:
        return False


def _serve(jobs: _Jobs) -> None:
    while (work := jobs.get()) is not None:
        work()
        del work  # or it would keep its results, and whoever wanted them, until the next


def _dismiss(jobs: _Jobs) -> None:
    for _ in range(SPARE_MAX):
        jobs.put(None)


def _late(key: str, deadline_ms: int) -> AccessLateError:
    return AccessLateError(f"{key}: no answer within {deadline_ms} ms")


@contextlib.contextmanager
def told_of_threads(broken: Callable[[BaseException], None]) -> Iterator[None]:
    """Have the event loop told of each thread that a bug has ended: what it did, nobody would do
    from then on, and nobody would know."""
    loop, before = asyncio.get_running_loop(), threading.excepthook

    def tell(ended: threading.ExceptHookArgs) -> None:
        if ended.exc_value is not None and not loop.is_closed():
            loop.call_soon_threadsafe(broken, ended.exc_value)

    threading.excepthook = tell
    try:
        yield
    finally:
        threading.excepthook = before
