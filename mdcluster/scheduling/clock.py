"""The clock of all leases, which no time daemon can slow."""

import time


class _UnslewedClock:
    """The clock of all leases: CLOCK_MONOTONIC_RAW plus the time that the host has spent suspended.

    chrony and systemd-timesyncd slew CLOCK_BOOTTIME by several percent, far more than `drift_ppm`.
    Timers still run on the slewed clock, so code that wakes must read this clock before it acts.
    """

    def __init__(self) -> None:
        self._suspended_ns = _suspended_ns()

    def now_ms(self) -> int:
        # A pause between two readings makes the estimate too low, so the highest one counts. The
        # raw clock is read last and includes that pause: the result is never older than this call.
        if (suspended_ns := _suspended_ns()) > self._suspended_ns:
            self._suspended_ns = suspended_ns
        return (self._suspended_ns + time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW)) // 1_000_000


def _suspended_ns() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) - time.clock_gettime_ns(time.CLOCK_MONOTONIC)


_CLOCK = _UnslewedClock()


def boottime_ms() -> int:
    """Return the time since boot. It runs during a suspend, and is neither set back nor slewed."""
    return _CLOCK.now_ms()
