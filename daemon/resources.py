"""Process limits, memory locking and priority that keep the daemon responsive on a busy host.

Each is optional, so an unprivileged daemon, such as the sandbox's, runs without them.
"""

import ctypes
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from mdcluster.host.syscalls import tune_allocator

DESCRIPTOR_LIMIT: Final = 65_536
"""32 nodes with 8 links each exceed the usual 1024 open files, and ZeroMQ would then abort."""
MCL_ALL: Final = 1 | 2 | 4  # MCL_CURRENT, MCL_FUTURE, MCL_ONFAULT: asm-generic/mman.h
_PR_SET_IO_FLUSHER: Final = 57
REALTIME_PRIORITY: Final = 2
"""The daemon's SCHED_RR priority. Its background work runs one level lower."""


def tune_process() -> None:
    """Set limits, memory locking and priority. Call this before any thread starts."""
    _raise_descriptor_limit()
    tune_allocator()
    _lock_memory()
    _allocate_without_io()
    _use_realtime_scheduling()


def tune_failover_agent() -> None:
    """Be on time on a busy host, but pass none of the daemon's privileges on to the services."""
    os.umask(0o022)
    _lock_memory()
    ctypes.CDLL(None).prctl(_PR_SET_IO_FLUSHER, *[ctypes.c_ulong(0)] * 4)
    with suppress(OSError):
        priority = os.sched_param(REALTIME_PRIORITY)
        os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, priority)


@contextmanager
def lower_priority() -> Iterator[None]:
    """Lower this thread's priority for background work, so that other threads need not wait for
    its time slices. It stays real-time, since it could otherwise be starved holding the GIL."""
    before = os.sched_getparam(0)
    if before.sched_priority > 1:
        os.sched_setparam(0, os.sched_param(before.sched_priority - 1))
    try:
        yield
    finally:
        with suppress(PermissionError):
            os.sched_setparam(0, before)


def _raise_descriptor_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = DESCRIPTOR_LIMIT if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTOR_LIMIT)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, most), hard))


def _lock_memory() -> None:
    """Lock the daemon in memory, as mdmon does. Writes that wait for the daemon can exhaust memory,
    and a page fault in the daemon would then deadlock."""
    ctypes.CDLL(None).mlockall(MCL_ALL)


def _allocate_without_io() -> None:
    """Keep memory allocations from waiting for writeback to an array that waits for the daemon."""
    ctypes.CDLL(None).prctl(_PR_SET_IO_FLUSHER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def _use_realtime_scheduling() -> None:
    """Switch to real-time scheduling, as corosync does. On a busy host the threads could otherwise
    wait for a CPU, and for each other, until the leases expire and the host is fenced."""
    for priority in (1, REALTIME_PRIORITY):  # RLIMIT_RTPRIO may allow only priority 1.
        with suppress(PermissionError):
            os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(priority))
