"""The md device of a kernel array: its geometry, sysfs attributes and raid thread."""

import errno
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.host.devnames import kernel_names
from mdcluster.md.kernel.linux.ioctl import MdDevice
from mdcluster.md.kernel.linux.kthreads import KernelThreads
from mdcluster.md.kernel.linux.sysfs import ArrayDir, MemberDir, SysfsError, block_name
from mdcluster.md.raid import Geometry, geometry_of
from mdcluster.md.results import ArrayBusyError, DriverError
from mdcluster.scheduling.scheduler import start_at_once

DEV: Final = Path("/dev")
_KERNEL_THREADS: Final = KernelThreads()
POLL_S: Final = 0.005
_POLL_MAX_S: Final = 0.1
_LOOPS_AT_FULL_PACE: Final = 4
_CROWDED_POLL_MAX_S: Final = 1.0
_polling_loops: set[object] = set()
RECHECK_DELAY_S: Final = 0.1
"""The gap between two checks that must both show no failing member before writes are unblocked."""
MD_TIMEOUT_S: Final = 10.0
DISK_TIMEOUT_S: Final = 300.0
"""How long a disk may take to answer. SCSI commonly makes five retries of 30 s, plus bus resets."""
DISK_UNRESPONSIVE_AFTER_S: Final = 1.0
_OPEN_WAIT_S: Final = 0.5
_WRITE_PENDING: Final = "write-pending"
WRITE_BLOCKING_STATES: Final = ("clean", _WRITE_PENDING)
"""The array states in which md blocks the next write until the driver writes "active". Suspending
writes in these states would wait for that write (md.c, md_write_start and mddev_suspend)."""


def kernel_version() -> tuple[int, int]:
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int("".join(takewhile(str.isdecimal, minor)) or 0)


TESTED_KERNELS: Final = ((6, 1), (6, 12), (7, 3))
OLDEST_KERNEL_SERIES: Final = (6, 1)
"""The only kernel series known to lack the md changes of Linux 6.7 to 6.9. Vendors backport those,
so any other kernel before 6.9 gets the work-arounds for both the old and the new behaviour."""


class ArrayDevice:
    """An array's md device. `kernel_name` is set only for a running array, and `root` is /sys."""

    def __init__(
        self, state: ArrayState, *, read_only: bool, kernel_name: str, root: Path, dev: Path
    ) -> None:
        self.visible_sectors = state.block_device_sectors
        # The array's state as md has it now, which may lag behind the latest commit.
        self.state = replace(state, size_sectors=state.used_sectors, old_size_sectors=None)
        self.read_only = read_only  # md itself writes nothing, on a spectator or for a snapshot.
        # After `--readonly`, applications cannot write, but this node can make the array writable.
        self.rejects_writes = state.readonly and not read_only
        self.dir = ArrayDir(kernel_name or kernel_names(state.name)[0], root)
        self.root, self.dev = root, dev
        self.geometry: Geometry = geometry_of(self.state)
        self.raid_thread: Path | None = None  # the /proc directory of md's raid thread
        self.should_run = False
        self._changed = threading.Condition()

    @property
    def name(self) -> str:
        return self.state.name

    @property
    def device_path(self) -> str:
        return str(self.dev / self.dir.name)

    @property
    def holder_count(self) -> int:
        """The number of block devices stacked on the array. Mounts and programs are not counted."""
        try:
            return len(os.listdir(self.dir.path.parent / "holders"))
        except OSError:
            return 0

    @property
    def suspended_sectors(self) -> tuple[int, int]:
        """The range [lo, hi) in which writes wait. It is empty until the array runs."""
        try:
            lo, hi = self.dir.suspended_sectors
        except SysfsError as error:
            if error.errno != errno.ENOENT:
                raise
            return 0, 0
        return (lo, hi) if lo < hi else (0, 0)

    @property
    def was_stopped_by_others(self) -> bool:
        """Whether a program such as mdadm has stopped the array while no one had it open."""
        # The flag is read twice, since the driver may begin its own stop in between.
        return self.should_run and self.is_stopped and self.should_run

    @property
    def is_stopped(self) -> bool:
        try:
            return self.dir.state in ("clear", "inactive")
        except SysfsError as error:  # md answers EBUSY while it deletes the device.
            return error.errno in (errno.ENOENT, errno.ENODEV, errno.EBUSY)

    @property
    def write_pending(self) -> bool:
        return self.dir.state == _WRITE_PENDING

    @property
    def raid_thread_idle(self) -> bool:
        """Whether the raid thread is asleep, which shows that md is retrying no failed request."""
        if self.raid_thread is None:
            self.raid_thread = self.find_raid_thread()
        try:
            text = (self.raid_thread / "stat").read_text() if self.raid_thread else ""
        except OSError:
            self.raid_thread = None
            return False
        state = re.search(r"\) (\S)", text)
        return state is not None and state[1] in "SI"

    def find_raid_thread(self) -> Path | None:
        """Return the /proc directory of md's raid thread. /proc has its full name since 5.17."""
        return _KERNEL_THREADS.find(f"{self.dir.name}_raid{self.state.level}")

    @property
    def mismatched_sectors(self) -> int:
        """The mismatches found by the current check or repair, rounded up to whole requests."""
        return int(self.dir.read("mismatch_cnt"))

    @property
    def is_linux_6_1(self) -> bool:
        return kernel_version() == OLDEST_KERNEL_SERIES

    def note_change(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def wait_for_change(self, timeout_s: float) -> None:
        """Sleep, but wake up early if md announces a change of the array or of a member."""
        with self._changed:
            self._changed.wait(timeout_s)

    def wait_until(
        self, condition: Callable[[], bool], problem: str, timeout_s: float = MD_TIMEOUT_S
    ) -> None:
        end_s, delays_s = time.monotonic() + timeout_s, poll_delays_s()
        while not condition():
            if time.monotonic() >= end_s:
                raise DriverError(f"array {self.name}: {problem} within {timeout_s:g} s")
            self.wait_for_change(next(delays_s))

    def set_faulty(self, number: tuple[int, int]) -> None:
        """Fail a member, preferably by ioctl, which needs no md lock. If the array cannot be opened
        at once, use sysfs: open(2) waits behind a sync(2) that may wait for this member."""
        try:
            with self.opened_briefly() as opened:
                if opened is not None:
                    opened.set_disk_faulty(number)
                else:
                    self.member_dir(number).write("state", "faulty")
        except (ArrayBusyError, SysfsError) as error:
            if isinstance(error, SysfsError) and error.errno != errno.EBUSY:
                raise
            # Once md has marked the array as broken, it returns EBUSY even if it fails the member.
            if "faulty" not in self.member_dir(number).flags:
                raise ArrayBusyError(str(error)) from None

    @contextmanager
    def opened_briefly(self) -> Iterator[MdDevice | None]:
        """Yield the open device, or None if that takes long. The daemon must not keep it open:
        programs rely on Linux to write back and drop its page cache at their last close."""
        devices, has_tried, is_done = list[MdDevice](), threading.Event(), threading.Event()

        def hold() -> None:
            with suppress(DriverError), MdDevice(self.device_path) as device:
                devices.append(device)
                has_tried.set()
                is_done.wait()
            has_tried.set()
            is_closed.set()

        is_closed = threading.Event()
        start_at_once(hold)
        has_tried.wait(_OPEN_WAIT_S)
        try:
            yield next(iter(devices), None)
        finally:
            is_done.set()
            is_closed.wait(_OPEN_WAIT_S if devices else 0)

    def member_dir(self, number: tuple[int, int]) -> MemberDir:
        return self.dir.member(block_name(number, self.root).replace("/", "!"))


def poll_delays_s(delay_s: float = POLL_S) -> Iterator[float]:
    """Yield growing delays for a polling loop. The daemon has real-time priority, so fast polling
    in a long wait could starve the kernel threads that it waits for. Many loops at once
    slow down further, so that together they cost about as much as `_LOOPS_AT_FULL_PACE`."""
    _polling_loops.add(loop := object())
    try:
        while True:
            yield delay_s
            crowding = max(len(_polling_loops) / _LOOPS_AT_FULL_PACE, 1)
            growth = min(1 + crowding / 10, 2)
            delay_s = min(delay_s * growth, _POLL_MAX_S * crowding, _CROWDED_POLL_MAX_S)
    finally:
        _polling_loops.discard(loop)


def run_in_thread(step: Callable[[], None], poll: Callable[[], None]) -> None:
    """Run `step` in a thread, calling `poll` until it ends. If `poll` raises, `step` goes on."""
    ended, problems = threading.Event(), list[DriverError]()

    def work() -> None:
        try:
            step()
        except DriverError as error:
            problems.append(error)
        finally:
            ended.set()

    start_at_once(work)
    delays_s = poll_delays_s()
    while not ended.wait(next(delays_s)):
        poll()
    if problems:
        raise problems[0]
