"""One thread that waits for changes in all kernel arrays, so that idle arrays cost nothing.

md signals most changes on its sysfs files. A bad sector shows only in the kernel log, and a
removed disk only in a uevent. An event that names no array triggers a check of every array. A slow
round-robin check of all arrays finds the changes that were not announced at all.
"""

import os
import re
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple, Protocol

from mdcluster.md.kernel.parts.read_errors import KMSG
from mdcluster.scheduling.workers import monotonic_ms

POLL_MS: Final = 200
"""The time between two checks of an array whose changes md may not signal."""
_ARRAYS_AT_FULL_PACE: Final = 8
"""More arrays than this share the rate of polls, up to `_POLL_MAX_MS` between two checks of one."""
_POLL_MAX_MS: Final = 2000
ROUND_ROBIN_INTERVAL_MS: Final = 1000
ROUND_ROBIN_BATCH_SIZE: Final = 4
MD_LOG_PREFIX: Final = b";md/raid"
_NETLINK_KOBJECT_UEVENT: Final = 15  # linux/netlink.h
_KERNEL_UEVENT_GROUP: Final = 1
_EVENT_BYTES_MAX: Final = 8192
_FAILED_READ: Final = re.compile(rb"[0-7],[^;]*;.* error, dev (\S+), sector (\d+) op 0x0:")
_FAILED_CHECKSUM: Final = re.compile(
    rb"[0-7],[^;]*;.*: (\S+): Checksum failed at sector (0x[0-9a-f]+)"
)
_FAILED_BITMAP_WRITE: Final = re.compile(rb"[0-7],[^;]*;md: super_written gets error=-?(\d+)")
_MD_MESSAGE: Final = re.compile(rb"[0-7],[^;]*;md/raid\d*:(md\S+?): ")
_FAILED_READS_MAX: Final = 64

Subscribe = Callable[[int], bool]
"""Registers an open sysfs file for change notifications, and returns whether that succeeded."""


class FailedBitmapWrite(NamedTuple):
    at_s: float
    errno: int


class FailedRead(NamedTuple):
    """The record of a failed read, by the block layer (blk_print_req_error) or by dm-integrity."""

    at_s: float
    device: str
    sector: int


class WatchedArray(Protocol):
    """An array that `PollThread` watches. Both methods run in that thread, and must not block."""

    def check(self, subscribe: Subscribe) -> bool:
        """Check the array. Return True to request another check after `POLL_MS`."""

    def close(self) -> None: ...


class PollThread:
    """The thread that checks all watched arrays. It runs only while needed, and is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._arrays: deque[WatchedArray] = deque()
        self._arrays_to_check: set[WatchedArray] = set()
        self.failed_reads: deque[FailedRead] = deque(maxlen=_FAILED_READS_MAX)
        self.failed_bitmap_writes: deque[FailedBitmapWrite] = deque(maxlen=_FAILED_READS_MAX)
        self._arrays_by_name: dict[bytes, WatchedArray] = {}
        self._arrays_to_close: list[WatchedArray] = []
        self._wake_fd: int | None = None  # an eventfd; None while the thread is not running

    def add(self, one: WatchedArray, kernel_name: str = "") -> None:
        with self._lock:
            if kernel_name:
                self._arrays_by_name[kernel_name.encode()] = one
            if one not in self._arrays:
                self._arrays.append(one)
            if self._wake_fd is None:
                self._wake_fd = fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
                threading.Thread(target=self._run, args=(fd,), name="sentinel", daemon=True).start()
        self.wake(one)

    def remove(self, one: WatchedArray) -> None:
        with self._lock:
            if self._wake_fd is not None and one in self._arrays:
                self._arrays.remove(one)
                for name in [k for k, named in self._arrays_by_name.items() if named is one]:
                    del self._arrays_by_name[name]
                self._arrays_to_close.append(one)
                os.eventfd_write(self._wake_fd, 1)

    def wake(self, one: WatchedArray) -> None:
        with self._lock:
            if self._wake_fd is not None:
                self._arrays_to_check.add(one)
                os.eventfd_write(self._wake_fd, 1)

    def _run(self, wake_fd: int) -> None:
        with ExitStack() as stack:
            stack.callback(os.close, wake_fd)
            poller = _Poller(stack, wake_fd, self, self._arrays_by_name)
            notified: set[WatchedArray] = set()
            polled: set[WatchedArray] = set()
            poll_at_ms = round_ms = 0
            sweeps = 0
            while (watched := self._collect_woken_arrays(notified)) is not None:
                now_ms = monotonic_ms()
                if now_ms >= poll_at_ms and (polled or sweeps):
                    due = watched if sweeps else polled
                    notified |= due
                    poll_at_ms, sweeps = now_ms + _poll_period_ms(len(due)), max(sweeps - 1, 0)
                if now_ms >= round_ms:
                    notified.update(self._next_round_robin())
                    round_ms = now_ms + ROUND_ROBIN_INTERVAL_MS
                polled = (polled - notified) & watched
                polled |= {one for one in notified & watched if poller.check(one)}
                polled |= poller.take_named() & watched  # These get a second check, as in a sweep.
                if not poller.has_kernel_events:
                    sweeps = 1
                until_ms = min(poll_at_ms, round_ms) if polled or sweeps else round_ms
                notified, had_event = poller.wait(until_ms - monotonic_ms())
                if had_event:
                    sweeps = 2  # Check all arrays twice: raid10 logs a rewrite before counting it.

    def _collect_woken_arrays(self, due: set[WatchedArray]) -> set[WatchedArray] | None:
        """Add the woken arrays to `due`. Return all watched arrays, or None if there are none."""
        with self._lock:
            while self._arrays_to_close:
                self._arrays_to_close.pop().close()
            due |= self._arrays_to_check
            self._arrays_to_check.clear()
            if not self._arrays:
                self._wake_fd = None
            return set(self._arrays) or None

    def _next_round_robin(self) -> list[WatchedArray]:
        with self._lock:
            self._arrays.rotate(ROUND_ROBIN_BATCH_SIZE)
            return list(self._arrays)[:ROUND_ROBIN_BATCH_SIZE]


def _poll_period_ms(arrays: int) -> int:
    return min(POLL_MS * max(arrays, _ARRAYS_AT_FULL_PACE) // _ARRAYS_AT_FULL_PACE, _POLL_MAX_MS)


class _Poller:
    def __init__(
        self,
        stack: ExitStack,
        wake_fd: int,
        thread: PollThread,
        arrays_by_name: Mapping[bytes, WatchedArray],
    ) -> None:
        self._thread, self._arrays_by_name = thread, arrays_by_name
        self._named: set[WatchedArray] = set()  # the arrays that md has just logged something about
        self._epoll = stack.enter_context(select.epoll())
        self._wake_fd = wake_fd
        self._epoll.register(wake_fd, select.EPOLLIN)
        self._arrays_by_fd: dict[int, WatchedArray] = {}
        self._event_streams: dict[int, bytes] = {}  # kmsg or uevent fd -> the text to look for
        self.has_kernel_events = False
        with suppress(OSError):
            log_fd = os.open(KMSG, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            stack.callback(os.close, log_fd)
            os.lseek(log_fd, 0, os.SEEK_END)
            self._listen(log_fd, MD_LOG_PREFIX)
            kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
            events = socket.socket(socket.AF_NETLINK, kind, _NETLINK_KOBJECT_UEVENT)
            stack.enter_context(events).bind((0, _KERNEL_UEVENT_GROUP))
            self._listen(events.fileno(), b"ACTION=remove")
            self.has_kernel_events = True

    def _listen(self, fd: int, text: bytes) -> None:
        self._epoll.register(fd, select.EPOLLIN)
        self._event_streams[fd] = text

    def check(self, one: WatchedArray) -> bool:
        def subscribe(fd: int) -> bool:
            try:  # Use edge triggering, because a removed sysfs file stays ready for ever.
                self._epoll.register(fd, select.EPOLLPRI | select.EPOLLET)
            except OSError:
                return False
            self._arrays_by_fd[fd] = one
            return True

        return one.check(subscribe)

    def wait(self, limit_ms: int) -> tuple[set[WatchedArray], bool]:
        """Return the arrays that md has signalled, and whether kmsg or a uevent had a match."""
        notified, had_event = set(), False
        for fd, _ in self._epoll.poll(max(limit_ms, 0) / 1000):
            if fd == self._wake_fd:
                os.eventfd_read(fd)
            elif fd in self._event_streams:
                had_event |= self._has_matching_event(fd)
            else:
                notified.add(self._arrays_by_fd[fd])
        return notified | self._named, had_event

    def take_named(self) -> set[WatchedArray]:
        named, self._named = self._named, set()
        return named

    def _has_matching_event(self, fd: int) -> bool:
        try:
            event = os.read(fd, _EVENT_BYTES_MAX)
        except BlockingIOError:
            return False
        except OSError:  # The kernel's buffer overflowed, and a lost message may have matched.
            return True
        if read := _FAILED_READ.match(event) or _FAILED_CHECKSUM.match(event):
            self._thread.failed_reads.append(
                FailedRead(time.monotonic(), read[1].decode(), int(read[2], 0))
            )
        if write := _FAILED_BITMAP_WRITE.match(event):
            self._thread.failed_bitmap_writes.append(
                FailedBitmapWrite(time.monotonic(), int(write[1]))
            )
        if message := _MD_MESSAGE.match(event):
            # Any other array is foreign, or is starting and gets a check when it is added.
            if one := self._arrays_by_name.get(message[1]):
                self._named.add(one)
            return False
        return bool(read or write) or self._event_streams[fd] in event
