"""The md device of a kernel array: its shape, sysfs attributes and raid thread. Blocking."""

import errno
import logging
import os
import re
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Final

from mdcluster.core.model import ArrayState
from mdcluster.devnames import kernel_names
from mdcluster.md.driver import ArrayBusyError, DriverError
from mdcluster.md.kernel.ioctl import MdDevice
from mdcluster.md.kernel.kthreads import KernelThreads
from mdcluster.md.kernel.released import released_names
from mdcluster.md.kernel.sysfs import (
    ArrayDir,
    AttributeFault,
    MemberDir,
    block_name,
)
from mdcluster.md.raid import Geometry, geometry_of

log = logging.getLogger(__name__)

DEV: Final = Path("/dev")
_THREADS: Final = KernelThreads()
TRY_S: Final = 0.005
SAMPLE_GAP_S: Final = 0.1
"""Of two looks that are to show that nothing else fails."""
GIVE_UP_S: Final = 10.0
DEVICES_S: Final = 300.0
"""How long a disk may keep what was sent to it: of a SCSI one five retries of 30 s are usual, and
resets of its bus."""
SILENT_S: Final = 1.0
_OPEN_S: Final = 0.5
_PENDING: Final = "write-pending"
FIRST_ASKS: Final = ("clean", _PENDING)
"""States in which md lets the next write wait until it is told `active`. To hold writes then would
wait for that one (md_write_start and mddev_suspend of drivers/md/md.c)."""


def kernel_version() -> tuple[int, int]:
    """Of the kernel that runs here."""
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int("".join(takewhile(str.isdecimal, minor)) or 0)


TESTED_KERNELS: Final = ((6, 1), (6, 12), (7, 3))
OLD_MD: Final = (6, 1)
"""The only series known to lack md's changes of 6.7 to 6.9. Vendors backport them, so every other
older kernel gets the work-arounds for both behaviours."""


class ArrayDevice:
    """kernel_name: of one that runs. root, dev: where sysfs and the device nodes are."""

    def __init__(
        self, state: ArrayState, *, read_only: bool, kernel_name: str, root: Path, dev: Path
    ) -> None:
        self.shown_sectors = state.exposed_sectors
        # as md has it, which need not be what was committed last
        self.state = replace(state, size_sectors=state.used_sectors, former_sectors=None)
        self.read_only = read_only  # a spectator's or a snapshot's: md itself writes nothing
        self.shut = state.readonly and not read_only  # read-only for applications
        self.dir = ArrayDir(kernel_name or kernel_names(state.name)[0], root)
        self.root, self.dev = root, dev
        self.geometry: Geometry = geometry_of(self.state)
        self.thread: Path | None = None  # of the raid thread in /proc
        self.opened: MdDevice | None = None
        self._wants_open = False
        self._opening = threading.Lock()

    @property
    def name(self) -> str:
        return self.state.name

    @property
    def device_path(self) -> str:
        """The block device of the array."""
        return str(self.dev / self.dir.name)

    @property
    def holders(self) -> int:
        """Devices of the kernel that stand on it. (Mounts and programs show when it is stopped.)"""
        try:
            return len(os.listdir(self.dir.path.parent / "holders"))
        except OSError:
            return 0

    @property
    def suspended_sectors(self) -> tuple[int, int]:
        """[lo, hi) in which writes wait; md has these files only once the array runs."""
        try:
            lo, hi = self.dir.suspended_sectors
        except AttributeFault as error:
            if error.errno != errno.ENOENT:
                raise
            return 0, 0
        return (lo, hi) if lo < hi else (0, 0)

    @property
    def write_pending(self) -> bool:
        return self.dir.state == _PENDING

    @property
    def thread_idle(self) -> bool:
        """Whether the raid thread sleeps: no failed access is being repeated."""
        if self.thread is None:
            self.thread = self.find_thread()
        try:
            text = (self.thread / "stat").read_text() if self.thread else ""
        except OSError:
            self.thread = None
            return False
        state = re.search(r"\) (\S)", text)
        return state is not None and state[1] in "SI"

    def find_thread(self) -> Path | None:
        """md_register_thread of drivers/md/md.c names it so; kernels since 5.17 show all of it."""
        return _THREADS.find(f"{self.dir.name}_raid{self.state.level}")

    @property
    def mismatched_sectors(self) -> int:
        """What the check or repair under way has found different so far, in whole requests."""
        return int(self.dir.read("mismatch_cnt"))

    @property
    def is_old_md(self) -> bool:
        return kernel_version() == OLD_MD

    def until(
        self, condition: Callable[[], bool], problem: str, patience_s: float = GIVE_UP_S
    ) -> None:
        """DriverError with the problem if it does not come in time."""
        end_s = time.monotonic() + patience_s
        while not condition():
            if time.monotonic() >= end_s:
                raise DriverError(f"array {self.name}: {problem} within {patience_s:g} s")
            time.sleep(TRY_S)

    def set_faulty(self, number: tuple[int, int]) -> None:
        """The ioctl takes no lock of md's. A running array is not opened for it: that would wait
        behind a `sync`, which may be waiting for this very member."""
        try:
            if (opened := self.opened) is not None:
                opened.set_disk_faulty(number)
            elif self._wants_open:
                self.member_dir(number).write("state", "faulty")
            else:
                with MdDevice(self.device_path) as array:
                    array.set_disk_faulty(number)
        except (ArrayBusyError, AttributeFault) as error:
            if isinstance(error, AttributeFault) and error.errno != errno.EBUSY:
                raise
            # Once md has given up on a last member, it answers EBUSY for the others too.
            if "faulty" not in self.member_dir(number).flags:
                raise ArrayBusyError(str(error)) from None

    def keep_open(self) -> None:
        """md then refuses other programs a stop or a change to read-only (do_md_stop and
        md_set_readonly). An open that waits behind a `sync` is completed in the background."""

        def open_device() -> None:
            try:
                device = MdDevice(self.device_path)
            except DriverError as error:
                log.warning("array %s: cannot protect it from being stopped: %s", self.name, error)
                return
            with self._opening:
                if self._wants_open and self.opened is None:
                    self.opened = device
                    return
            device.close()

        self._wants_open = True
        thread = threading.Thread(target=open_device, name="md open", daemon=True)
        thread.start()
        thread.join(_OPEN_S)

    def close(self) -> None:
        """A close that waits behind a `sync` is completed in the background."""
        with self._opening:
            opened, self.opened, self._wants_open = self.opened, None, False
        if opened is not None:
            thread = threading.Thread(target=opened.close, name="md close", daemon=True)
            thread.start()
            thread.join(_OPEN_S)

    def member_dir(self, number: tuple[int, int]) -> MemberDir:
        return self.dir.member(block_name(number, self.root).replace("/", "!"))


def run_in_thread(step: Callable[[], None], meanwhile: Callable[[], None]) -> None:
    """Call `meanwhile` until the step has ended. If that raises, the step goes on alone."""
    ended, problems = threading.Event(), list[DriverError]()

    def work() -> None:
        try:
            step()
        except DriverError as error:
            problems.append(error)
        finally:
            ended.set()

    threading.Thread(target=work, name="md step", daemon=True).start()
    while not ended.wait(TRY_S):
        meanwhile()
    if problems:
        raise problems[0]


__getattr__ = released_names(__name__)
