"""A kernel timer that kills this process if it stalls between a deadline check and a feed.

No program can check a clock and feed a watchdog in one step. But the kernel sends a POSIX timer's
signal from the timer interrupt, and SIGKILL also ends a stopped or swapped-out process before it
runs another instruction (`posix_timer_fn` in kernel/time/posix-timers.c, `complete_signal` in
kernel/signal.c). So no system call begins after the timer has expired.

We trust the kernel not to stall twice. A call that has begun can still feed late, as can one whose
timer interrupt is delayed. The process then exits, and the kernel feeds again. The host is reset
too late only if the delay of that feed and the exit together take more than a watchdog period.

The timer cannot tell a stall before a feed from a slow feed. IPMI's driver waits for the BMC
(`__ipmi_heartbeat` in drivers/char/ipmi/ipmi_watchdog.c), so a BMC that is slower than the rest of
the I/O lease ends the daemon too. A daemon that is blocked for so long has lost its lease anyway.
"""

import ctypes
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from mdcluster.core.effects import ALWAYS
from mdcluster.core.watchdog_wait import FEED_SLACK_MS

SIGEV_SIGNAL = 0
SIGEV_THREAD_ID = 4
TIMER_ABSTIME = 1
SLOWEST_CLOCK_PERCENT = 89
"""A time daemon can slow the timer's clock by a little over a tenth (adjtimex(2))."""

TimerSpec = ctypes.c_long * 4
"""`struct itimerspec`: the seconds and nanoseconds of the interval, and then of the expiry."""


class SignalEvent(ctypes.Structure):
    """`struct sigevent`, with room for the fields that a plain signal does not use."""

    _fields_ = (
        ("value", ctypes.c_void_p),
        ("signal", ctypes.c_int),
        ("notify", ctypes.c_int),
        ("thread", ctypes.c_int),
        ("unused", ctypes.c_byte * 64),
    )


class KillTimer:
    """The constructor raises `OSError` if the kernel has no timer to spare."""

    def __init__(self, clock_ms: Callable[[], int]) -> None:
        self._clock_ms = clock_ms
        self._library = ctypes.CDLL(None, use_errno=True)
        if not hasattr(self._library, "timer_create"):  # glibc before 2.34
            self._library = ctypes.CDLL("librt.so.1", use_errno=True)
        self._id = ctypes.c_void_p()
        event = self._fatal_event()
        self._call("timer_create", time.CLOCK_BOOTTIME, ctypes.byref(event), ctypes.byref(self._id))

    def _fatal_event(self) -> SignalEvent:
        if os.getpid() != 1:
            return SignalEvent(None, signal.SIGKILL, SIGEV_SIGNAL)
        # The first process of a container ignores a timer's SIGKILL (`sig_task_ignored`). A handler
        # in the feeding thread ends it instead, and also runs before that thread's next call.
        self._library.signal(signal.SIGRTMAX, self._library["_exit"])
        return SignalEvent(None, signal.SIGRTMAX, SIGEV_THREAD_ID, threading.get_native_id())

    @contextmanager
    def before(self, deadline_ms: int) -> Iterator[bool]:
        """Yield whether the deadline is still ahead. If it is, the process is killed unless the
        block ends within `FEED_SLACK_MS` of the deadline."""
        # The timer's clock is read first, so that a pause here only makes the expiry earlier.
        now_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
        left_ms = deadline_ms - self._clock_ms()
        if left_ms <= 0 or deadline_ms == ALWAYS:
            yield left_ms > 0
            return
        self._set(now_ns + (left_ms + FEED_SLACK_MS) * SLOWEST_CLOCK_PERCENT * 10_000)
        try:
            yield self._clock_ms() < deadline_ms
        finally:
            self._set(0)

    def close(self) -> None:
        self._call("timer_delete", self._id)

    def _set(self, expiry_ns: int) -> None:
        """Arm the timer, or disarm it with 0."""
        spec = TimerSpec(0, 0, *divmod(expiry_ns, 1_000_000_000))
        self._call("timer_settime", self._id, TIMER_ABSTIME, spec, None)

    def _call(self, name: str, *arguments: object) -> None:
        if getattr(self._library, name)(*arguments):
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
