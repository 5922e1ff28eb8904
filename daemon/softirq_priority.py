"""Keeps a busy real-time daemon from starving the kernel's threads on a host with one CPU.

Each write to an array passes several kernel threads of normal priority. So a busy daemon stands
still for a fifth of the time, in pauses that are too short to matter for its leases.

It also lends its priority to ksoftirqd, which could lose those pauses to the other threads.
Before Linux 6.5, all network traffic waits while that thread waits for the CPU (softirq.c,
ksoftirqd_running), and so does RCU, which md needs to suspend writes. The work that follows a lost
lease would then cost the next lease, again and again.
"""

import ctypes
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from mdcluster.daemon.resources import REALTIME_PRIORITY

PERIOD_S: Final = 0.25
RUN_S: Final = 0.04
PAUSE_S: Final = 0.01
BUSY_SHARE: Final = 0.4
"""A busy daemon uses this much of the CPU. Its helper process may use the rest."""
LOAN_S: Final = 10.0
_LENT: Final = os.SCHED_RR, REALTIME_PRIORITY
"""With a higher priority, a flood of packets would keep the daemon from ending the loan."""
_NORMAL: Final = os.SCHED_OTHER, 0
_THREAD_NAME: Final = "softirq"
_PF_KTHREAD: Final = 0x00200000  # linux/sched.h


@contextmanager
def lending_priority() -> Iterator[None]:
    is_alone = os.cpu_count() == 1 and os.sched_getscheduler(0) == os.SCHED_RR
    is_nested = any(thread.name == _THREAD_NAME for thread in threading.enumerate())
    if is_nested or not (pid := is_alone and find_ksoftirqd(Path("/proc"))):
        yield
        return
    ended = threading.Event()
    thread = threading.Thread(target=_watch, args=(pid, ended), name=_THREAD_NAME, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def find_ksoftirqd(proc: Path) -> int | None:
    for pid in sorted(int(name) for name in os.listdir(proc) if name.isdecimal()):
        with suppress(OSError):  # The process has ended.
            name, _, rest = (proc / f"{pid}/stat").read_bytes().rpartition(b") ")
            if name.endswith(b"(ksoftirqd/0") and int(rest.split()[6]) & _PF_KTHREAD:
                return pid
    return None


def _watch(pid: int, ended: threading.Event) -> None:
    loan = PriorityLoan(pid, time.monotonic(), time.process_time())
    with suppress(PermissionError):  # This thread must interrupt the others.
        os.sched_setparam(0, os.sched_param(REALTIME_PRIORITY + 1))
    libc = ctypes.PyDLL(None)  # Its calls keep the global lock, so all of Python stands still.
    while not ended.wait(RUN_S if loan.is_busy else PERIOD_S):
        loan.update(time.monotonic(), time.process_time())
        if loan.is_busy:
            libc.usleep(round(PAUSE_S * 1e6))
    loan.end()


class PriorityLoan:
    def __init__(self, pid: int, now_s: float, cpu_s: float) -> None:
        self._pid, self._sample = pid, (now_s, cpu_s)
        self._until_s: float | None = now_s  # A killed daemon may have left a loan.
        self.is_busy = True  # The daemon is starting.

    def update(self, now_s: float, cpu_s: float) -> None:
        (before_s, cpu_before_s), self._sample = self._sample, (now_s, cpu_s)
        self.is_busy = cpu_s - cpu_before_s >= BUSY_SHARE * (now_s - before_s)
        if self.is_busy:
            self._until_s = now_s + LOAN_S
            self._change(_NORMAL, _LENT)
        elif self._until_s is not None and now_s >= self._until_s:
            self.end()

    def end(self) -> None:
        self._until_s = None
        self._change(_LENT, _NORMAL)

    def _change(self, old: tuple[int, int], new: tuple[int, int]) -> None:
        """A priority that the administrator has chosen stays."""
        with suppress(PermissionError):
            found = os.sched_getscheduler(self._pid), os.sched_getparam(self._pid).sched_priority
            if found == old:
                os.sched_setscheduler(self._pid, new[0], os.sched_param(new[1]))
