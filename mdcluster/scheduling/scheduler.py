"""The one scheduler for the daemon's blocking work: few threads at a time, and urgent work first.

Python runs one thread at a time, and the event loop needs its turn to renew the leases. So however
much work is queued, only `TURNS_MAX` jobs compete for the CPU. A job that waits for a disk gives up
its turn but keeps its thread, since a thread that hangs in the kernel cannot be taken back. Further
threads therefore exist only for the requests that the kernel holds.

A less urgent job counts as having arrived later, by the value of its `Urgency`. It is overtaken
for that long at most, and cannot starve.
"""

import asyncio
import heapq
import itertools
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import IntEnum
from queue import Empty, SimpleQueue
from typing import Final

TURNS_MAX: Final = 4
TICK_S: Final = 0.01
"""While jobs wait for a turn, the running ones are examined this often."""
BLOCKED_AFTER_S: Final = 0.1
"""In a busy process, a job that has used no CPU time for this long is waiting for a device."""
TURN_MAX_S: Final = 1.0
RUSH_WAIT_S: Final = 0.05
RUSH_S: Final = 1.0
"""After an event's work has waited `RUSH_WAIT_S` for its turn, there is a rush for this long."""
RUSH_DELAY_MAX_S: Final = 10.0
IDLE_THREADS_MAX: Final = 8
IDLE_S: Final = 3.0
"""An idle thread ends after this time."""


class Urgency(IntEnum):
    """The values are the seconds for which more urgent work may overtake."""

    LEASE = -1  # Work that a lease depends on needs no turn.
    WRITES = 0  # An application's writes wait for this.
    FLUSH = 1  # The periodic flushes of the members.
    START = 2  # An array starts, or a command waits.
    REPAIR = 3  # Re-adds, and the preparation of syncs.
    BACKGROUND = 5  # Scans and checks.


@dataclass(slots=True, eq=False)
class Priority:
    """The urgency of related jobs. A change also moves the jobs that are already queued."""

    urgency: Urgency


PRIORITIES: Final = {urgency: Priority(urgency) for urgency in Urgency}
current_priority: ContextVar[Priority] = ContextVar("priority", default=PRIORITIES[Urgency.START])
"""The priority of the jobs that the current task submits."""


@contextmanager
def with_urgency(urgency: Urgency) -> Iterator[None]:
    token = current_priority.set(PRIORITIES[urgency])
    try:
        yield
    finally:
        current_priority.reset(token)


@dataclass(slots=True, eq=False)
class Quota:
    """A limit on the threads that a group of jobs may keep, even if they all hang."""

    threads_max: int
    threads: int = 0
    last_start_s: float = 0.0


@dataclass(slots=True, eq=False)
class ScheduledJob:
    call: Callable[[], None]
    priority: Priority
    quota: Quota | None = None
    queued_s: float = field(default_factory=time.monotonic)
    started_s: float | None = None


@dataclass(slots=True, eq=False)
class _Turn:
    began_s: float
    used_cpu_at_s: float
    thread_id: int = 0
    cpu_s: float = -1.0


class Scheduler:
    """This class is thread-safe. An exception in a job ends its thread, as in any other thread."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._timer_wakeup = threading.Condition(self._lock)
        self._has_timer_thread = self._is_ticking = False
        self.rush_until_s = 0.0
        self._ready: list[ScheduledJob] = []
        self._turns: dict[ScheduledJob, _Turn] = {}
        self._idle: list[SimpleQueue[ScheduledJob]] = []
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._timer_numbers = itertools.count()

    def submit(self, job: ScheduledJob) -> None:
        with self._lock:
            self._ready.append(job)
            self._dispatch()

    def cancel(self, job: ScheduledJob) -> bool:
        """Withdraw the job unless it has started. Return whether it will never run."""
        with self._lock:
            if job in self._ready:
                self._ready.remove(job)
            return job.started_s is None

    def call_at(self, at_s: float, call: Callable[[], None]) -> None:
        """Call `call` at this time of `time.monotonic`. It must not block."""
        with self._lock:
            heapq.heappush(self._timers, (at_s, next(self._timer_numbers), call))
            if self._timers[0][2] is call or not self._has_timer_thread:
                self._wake_timer_thread()

    def note_rush(self, for_s: float) -> None:
        self.rush_until_s = max(self.rush_until_s, time.monotonic() + for_s)

    # --- with the lock held ------------------------------------------------------------------

    def _dispatch(self) -> None:
        while job := self._next_job():
            # The job stays queued if the host refuses another thread.
            inbox = self._idle.pop() if self._idle else self._start_thread()
            self._note_start(job)
            inbox.put(job)
        if self._ready and len(self._turns) >= TURNS_MAX and not self._is_ticking:
            self._wake_timer_thread()
            self._is_ticking = True

    def _start_thread(self) -> SimpleQueue[ScheduledJob]:
        inbox: SimpleQueue[ScheduledJob] = SimpleQueue()
        threading.Thread(target=self._work, args=(inbox,), name="job", daemon=True).start()
        return inbox

    def _next_job(self) -> ScheduledJob | None:
        has_turn = len(self._turns) < TURNS_MAX
        able = (
            job
            for job in self._ready
            if (has_turn or job.priority.urgency is Urgency.LEASE)
            and (job.quota is None or job.quota.threads < job.quota.threads_max)
        )
        return min(able, key=_due_s, default=None)

    def _note_start(self, job: ScheduledJob) -> None:
        self._ready.remove(job)
        job.started_s = now_s = time.monotonic()
        if job.priority.urgency is not Urgency.LEASE:
            self._turns[job] = _Turn(now_s, now_s)
        is_periodic = job.priority.urgency in (Urgency.FLUSH, Urgency.BACKGROUND)
        if not is_periodic and now_s - job.queued_s >= RUSH_WAIT_S:
            self.note_rush(RUSH_S)
        if job.quota:
            job.quota.threads += 1
            job.quota.last_start_s = now_s

    def _wake_timer_thread(self) -> None:
        if self._has_timer_thread:
            self._timer_wakeup.notify()
        else:
            threading.Thread(target=self._keep_time, name="scheduler", daemon=True).start()
            self._has_timer_thread = True

    def _end_turns_of_blocked_jobs(self, now_s: float, *, is_busy: bool) -> None:
        for job, turn in list(self._turns.items()):
            if not turn.thread_id:
                continue
            cpu_s = time.clock_gettime(time.pthread_getcpuclockid(turn.thread_id))
            if cpu_s != turn.cpu_s:
                turn.cpu_s, turn.used_cpu_at_s = cpu_s, now_s
            blocked_s = now_s - turn.used_cpu_at_s
            is_blocked = blocked_s >= (BLOCKED_AFTER_S if is_busy else TICK_S)
            if is_blocked or now_s - turn.began_s >= TURN_MAX_S:
                del self._turns[job]

    # --- threads -----------------------------------------------------------------------------

    def _work(self, inbox: SimpleQueue[ScheduledJob]) -> None:
        while (job := self._receive(inbox)) is not None:
            if turn := self._turns.get(job):
                turn.thread_id = threading.get_ident()
            stays = False
            try:
                job.call()
                stays = len(self._idle) < IDLE_THREADS_MAX
            finally:
                with self._lock:
                    self._turns.pop(job, None)
                    if job.quota:
                        job.quota.threads -= 1
                    if stays:
                        self._idle.append(inbox)
                    self._dispatch()
            if not stays:
                return
            del job  # An idle thread must not keep the last call's result and caller alive.

    def _receive(self, inbox: SimpleQueue[ScheduledJob]) -> ScheduledJob | None:
        try:
            return inbox.get(timeout=IDLE_S)
        except Empty:
            with self._lock:
                if inbox not in self._idle:  # A job has arrived at the last moment.
                    return inbox.get_nowait()
                self._idle.remove(inbox)
                return None

    def _keep_time(self) -> None:
        tick_s, cpu_s = time.monotonic(), time.process_time()
        while True:
            with self._lock:
                now_s, due = time.monotonic(), []
                while self._timers and self._timers[0][0] <= now_s:
                    due.append(heapq.heappop(self._timers)[2])
                if self._is_ticking and now_s >= tick_s + TICK_S:
                    used_s = time.process_time() - cpu_s
                    self._end_turns_of_blocked_jobs(now_s, is_busy=used_s >= (now_s - tick_s) / 2)
                    tick_s, cpu_s = now_s, cpu_s + used_s
                    self._dispatch()
                    self._is_ticking = bool(self._ready) and len(self._turns) >= TURNS_MAX
                if not due and not self._sleep(now_s, tick_s + TICK_S):
                    self._has_timer_thread = False
                    return
            while due:
                due.pop(0)()

    def _sleep(self, now_s: float, next_tick_s: float) -> bool:
        """Wait for the next timer or tick. Return False if there has been none for `IDLE_S`."""
        times_s = [at_s for at_s, _, _ in self._timers[:1]]
        if self._is_ticking:
            times_s.append(next_tick_s)
        self._timer_wakeup.wait(min(times_s) - now_s if times_s else IDLE_S)
        return bool(times_s or self._timers or self._is_ticking)


def _due_s(job: ScheduledJob) -> float:
    return job.queued_s + job.priority.urgency


SCHEDULER: Final = Scheduler()
os.register_at_fork(after_in_child=SCHEDULER.reset)


def start_at_once(call: Callable[[], None]) -> None:
    """Run `call` in another thread, as a part of the caller's own turn."""
    SCHEDULER.submit(ScheduledJob(call, PRIORITIES[Urgency.LEASE]))


async def after_rush() -> None:
    """Let a costly periodic check wait until the daemon has caught up, for a limited time."""
    end_s = time.monotonic() + RUSH_DELAY_MAX_S
    while (left_s := min(SCHEDULER.rush_until_s, end_s) - time.monotonic()) > 0:  # noqa: ASYNC110
        await asyncio.sleep(left_s)


class Routine:
    """Work that runs on request, one run at a time. A request during a run causes another run."""

    def __init__(self, work: Callable[[], None], urgency: Urgency = Urgency.WRITES) -> None:
        self._work, self._priority = work, PRIORITIES[urgency]
        self._lock = threading.Lock()
        self._is_submitted = self._is_requested = False
        self._due_s: float | None = None

    def run(self) -> None:
        with self._lock:
            self._is_requested = True
            if self._is_submitted:
                return
            self._is_submitted = True
        SCHEDULER.submit(ScheduledJob(self._run_once, self._priority))

    def run_in(self, delay_s: float) -> None:
        """Run after the delay, unless another run begins before then."""
        at_s = time.monotonic() + delay_s
        with self._lock:
            if self._due_s is not None and self._due_s <= at_s:
                return
            self._due_s = at_s
        SCHEDULER.call_at(at_s, lambda: self._on_timer(at_s))

    def _on_timer(self, at_s: float) -> None:
        if self._due_s == at_s:
            self.run()

    def _run_once(self) -> None:
        with self._lock:
            self._is_requested, self._due_s = False, None
        self._work()
        with self._lock:
            self._is_submitted = is_due_again = self._is_requested
        if is_due_again:
            SCHEDULER.submit(ScheduledJob(self._run_once, self._priority))
