"""What the daemon needs of its host to answer in time, however busy that is.

Each is taken if this process may have it: a trial as an ordinary user goes without.
"""

import ctypes
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

DESCRIPTORS: Final = 65_536
"""32 nodes with 8 links each need over 1024, the usual limit; ZeroMQ aborts where there is none."""
MCL_ALL: Final = 1 | 2 | 4  # MCL_CURRENT, MCL_FUTURE, MCL_ONFAULT: asm-generic/mman.h
M_ARENA_MAX: Final = -8  # mallopt(3)
_PR_SET_IO_FLUSHER: Final = 57
PRIORITY: Final = 2
"""Before all ordinary programs, and before the daemon's own background work."""


def take_resources() -> None:
    """Before the first thread starts: all of them inherit it."""
    _allow_descriptors()
    _limit_arenas()
    _stay_in_memory()
    _allocate_without_io()
    _go_first()


@contextmanager
def in_background() -> Iterator[None]:
    """Let the other threads preempt this one. At their priority, a thread that computes makes each
    of their system calls wait for its time slice. It stays real-time, since it holds the GIL."""
    before = os.sched_getparam(0)
    if before.sched_priority > 1:
        os.sched_setparam(0, os.sched_param(before.sched_priority - 1))
    try:
        yield
    finally:
        with suppress(PermissionError):
            os.sched_setparam(0, before)


def _allow_descriptors() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = DESCRIPTORS if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, most), hard))


def _limit_arenas() -> None:
    """glibc gives threads their own heaps, which stay resident after a burst of device accesses."""
    with suppress(AttributeError):  # another C library
        ctypes.CDLL(None).mallopt(M_ARENA_MAX, 2)


def _stay_in_memory() -> None:
    """Memory may be short because of writes that wait for what the daemon does next: it must not
    wait for a page of its own then. mdmon does the same."""
    ctypes.CDLL(None).mlockall(MCL_ALL)


def _allocate_without_io() -> None:
    """An allocation must not wait for the writeback of an array that waits for the daemon."""
    ctypes.CDLL(None).prctl(_PR_SET_IO_FLUSHER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def _go_first() -> None:
    """Among programs that compute, its threads would wait for a processor, and in turn for each
    other, until leases have run out and the host is fenced. corosync does the same."""
    for priority in (1, PRIORITY):  # RLIMIT_RTPRIO may allow only the first
        with suppress(PermissionError):
            os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(priority))
