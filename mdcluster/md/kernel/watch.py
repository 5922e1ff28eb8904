"""What the kernel's md tells of one array by itself: failures, and writes that it holds.

Two threads an array, for either may wait long:

* the watcher polls `state`, `unacknowledged_bad_blocks` and `errors` of each member, looks whether
  its device is there, and tells each failure once. md notifies most of it at once; a look every
  LOOK_MS catches the rest.
* the responder answers a write-pending that came by itself (the first write, the end of a sync):
  only of an array that was activated, and only after two samples SAMPLE_GAP_S apart in which
  nothing was failed, in flight or being repeated. It writes `array_state` in a thread of its own
  because whoever changes the array may wait for that very answer while holding md's lock.
"""

import contextlib
import os
import re
import select
import threading
import weakref
from collections.abc import Callable, Mapping
from typing import Final

from mdcluster.core.model import DeviceId, Doubt
from mdcluster.core.ranges import Ranges
from mdcluster.md.driver import DriverError
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.attached import Attached, status_of
from mdcluster.md.kernel.failure import Phase
from mdcluster.md.kernel.read_errors import failed_reads, kernel_log
from mdcluster.md.kernel.state import SAMPLE_GAP_S
from mdcluster.md.kernel.sysfs import READ_BYTES_MAX

LOOK_MS: Final = 200
RETRY_MS: Final = 1
"""Doubles while writes wait for an answer: md notifies write-pending only once."""
_WELL: Final = {
    "state": re.compile(rb"(?!.*(faulty|blocked))"),
    "unacknowledged_bad_blocks": re.compile(rb"\s*$"),
    "errors": re.compile(rb"0\s*$"),
}
"""How the files of a member begin while nothing is wrong with it."""

Report = Callable[[DeviceId, str, Doubt], None]
"""Called in the watcher's thread, once for each failure, and once more if it comes into doubt:
DriverEvents.member_failed."""


class Watch:
    """The two threads of one array, from `start` to `stop`."""

    def __init__(
        self,
        array: KernelArray,
        report: Report,
        report_bad_sectors: Callable[[Ranges, DeviceId | None], None] = lambda *_: None,
    ) -> None:
        self._array = array
        self._report_bad_sectors = report_bad_sectors
        self._marks: list[tuple[tuple[int, int], ...]] = []
        self._report = report
        self._told: dict[DeviceId, tuple[Doubt, int]] = {}
        self._starting = threading.Lock()
        self._closing = threading.Event()
        self._wrote = False
        self._refreezing = False
        self._wake_r, self._wake_w = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        weakref.finalize(self, _close, self._wake_r, self._wake_w)  # anybody may wake it until then
        self._threads = [
            threading.Thread(target=self._watch, name=f"watch {array.md.dir.name}", daemon=True),
            threading.Thread(target=self._respond, name=f"answer {array.md.dir.name}", daemon=True),
        ]

    def start(self) -> None:
        """A second call only wakes the watcher."""
        self._array.table.members_changed = self._array.table.failure_due = self.wake
        with self._starting:
            for thread in self._threads:
                if thread.ident is None:
                    thread.start()
        self.wake()

    def stop(self) -> None:
        """Ask both to end; they do so at their next look."""
        self._closing.set()
        self.wake()

    def wake(self) -> None:
        """Look again now: the members have changed."""
        with contextlib.suppress(OSError):
            os.write(self._wake_w, b"w")

    # --- failures ------------------------------------------------------------------------------

    def _watch(self) -> None:
        signs = _Signs(self._wake_r)
        try:
            while not self._closing.is_set():
                members = self._array.table.members
                due = any(member.held_at_gate for member in members.values())
                if signs.seen(members) or self._told or due:
                    self.look()
                self._check_frozen()
                self._check_rewritten()
                self._array.link.claim_if_free()
                signs.wait()
        finally:
            signs.close()

    def _check_rewritten(self) -> None:
        if not self._array.bad_blocks.unreadable:
            return
        with contextlib.suppress(DriverError):  # a member is being removed
            marks = [member.dir.bad_blocks for member in self._array.table.members.values()]
            if marks != self._marks and (rewritten := self._array.bad_blocks.rewritten()):
                self._report_bad_sectors(rewritten, None)
            self._marks = marks

    def _check_frozen(self) -> None:
        """Freezing may wait for a failed write that only this thread can report."""
        with contextlib.suppress(DriverError):  # the array is being stopped
            if not self._refreezing and self._array.freezer.was_unfrozen:
                self._refreezing = True
                threading.Thread(target=self._refreeze, name="refreeze", daemon=True).start()

    def _refreeze(self) -> None:
        with contextlib.suppress(DriverError):  # retried at the next look
            self._array.freezer.refreeze()
        self._refreezing = False

    def look(self) -> None:
        """Tell what has failed since the last look."""
        for member in self._array.table.members.values():
            count = member.unblocks + (member.gate.reports if member.gate else 0)
            why, doubt = self._why_failed(member)
            told = (doubt, count)
            if not why:
                self._told.pop(member.device, None)
            elif self._told.get(member.device) != told:
                self._told[member.device] = told
                if doubt is Doubt.MISSED and member.gate:  # no path error gets past a gate
                    self._report_failed_reads(member)
                self._report(member.device, why, doubt)

    def _report_failed_reads(self, member: Attached) -> None:
        """With `failfast`, a read of md's own sync fails it too, and no sector is logged."""
        window = self._array.bad_blocks.window
        found = failed_reads(kernel_log(), self._array.md.dir.name, member.dir.name)
        if not found and window and self._array.reads.uses_failfast:
            found = (window,)
        if found:
            self._report_bad_sectors(found, member.device)

    def _why_failed(self, member: Attached) -> tuple[str, Doubt]:
        """'' while it works, or while the failure is known by a commit."""
        changes = member.changes
        if member.failed or member.changing:
            return "", Doubt.NONE
        status, errors = status_of(member), _corrected_errors(member)
        if (errors or status.unacknowledged_errors) and self._array.bad_blocks.excuse_sync_errors():
            status, errors = status_of(member), _corrected_errors(member)
        gone = member.is_gone and not self._array.md.read_only  # a spectator fails nobody's member
        if member.failed or member.changes != changes:  # what was seen may be our own doing
            return "", Doubt.NONE
        if errors:
            text = f"{errors} read error(s); the kernel has rewritten the blocks"
            return text, Doubt.REWRITTEN
        if status.faulty:
            return "the kernel has set it faulty", Doubt.MISSED
        if member.gate and member.gate.failure.reported:
            text = f"its I/O has failed for {member.gate.failure.policy.retry_ms / 1000:g} s"
            return text, Doubt.UNREACHABLE if member.gate.failure.policy.queue else Doubt.NONE
        if status.blocked or status.unacknowledged_errors:
            answers = member.gate is not None and member.phase is not Phase.FAILING
            refused = answers and self._array.table.is_last_good(member)
            return "a write failed and is blocked", Doubt.REFUSED if refused else Doubt.NONE
        if gone:  # md learns of it by the next access, and a spare has none
            return "the device is gone", Doubt.NONE
        return "", Doubt.NONE

    # --- writes that wait ----------------------------------------------------------------------

    def _respond(self) -> None:
        while not self._closing.is_set():
            try:
                fd = os.open(self._array.md.dir.path / "array_state", os.O_RDONLY | os.O_CLOEXEC)
            except OSError:
                return  # the array is gone
            try:
                self._answer_until_gone(fd)
            except (OSError, DriverError):
                self._closing.wait(LOOK_MS / 1000)
            finally:
                os.close(fd)

    def _answer_until_gone(self, fd: int) -> None:
        poller = select.poll()
        poller.register(fd, select.POLLPRI | select.POLLERR)
        retry_ms = RETRY_MS
        while not self._closing.is_set():
            if os.pread(fd, 64, 0).startswith(b"write-pending") and self._array.admission.activated:
                self._answer()
                wait_ms, retry_ms = retry_ms, min(2 * retry_ms, LOOK_MS)
            else:
                wait_ms, retry_ms = LOOK_MS, RETRY_MS
            poller.poll(wait_ms)

    def _answer(self) -> None:
        """The very first write finds nothing in flight: it need not wait for a second sample."""
        if not self._calm_for(SAMPLE_GAP_S if self._wrote else 0.0):
            return
        self._array.admission.answer_write_pending()
        self._wrote = True

    def _calm_for(self, gap_s: float) -> bool:
        """Two samples, this far apart; soon looked at again if they are not both calm."""
        for wait_s in (gap_s, 0.0):
            if not self._array.table.is_quiet:
                self._closing.wait(0.005)
                return False
            self._closing.wait(wait_s)
        return True


class _Signs:
    """What costs little enough to be done five times a second for each array: the files of its
    members are held open, and read only for whether all is well. wake_fd: ends a wait, too."""

    def __init__(self, wake_fd: int) -> None:
        self._wake_fd = wake_fd
        self._members: Mapping[DeviceId, Attached] | None = None
        self._devices: list[str] = []
        self._files: dict[int, re.Pattern[bytes]] = {}
        self._poller = self._new_poller()

    def seen(self, members: Mapping[DeviceId, Attached]) -> bool:
        """Whether any of them may have failed. `wait` ends for whatever comes after this."""
        try:
            if members is not self._members:
                self.close()
                self._open(members)
            well = [text.match(os.pread(fd, READ_BYTES_MAX, 0)) for fd, text in self._files.items()]
        except OSError:  # one is being taken out
            self.close()
            return True
        return not all(well) or not all(os.access(path, os.F_OK) for path in self._devices)

    def _open(self, members: Mapping[DeviceId, Attached]) -> None:
        for member in members.values():
            disk = f"/sys/dev/block/{member.number[0]}:{member.number[1]}"
            self._devices.append(disk if member.gate else os.fspath(member.dir.block))
            for name, text in _WELL.items():
                fd = os.open(member.dir.path / name, os.O_RDONLY | os.O_CLOEXEC)
                self._files[fd] = text
                self._poller.register(fd, select.POLLPRI | select.POLLERR)
        self._members = members

    def wait(self) -> None:
        if self._poller.poll(LOOK_MS):
            with contextlib.suppress(OSError):
                os.read(self._wake_fd, 64)

    def close(self) -> None:
        _close(*self._files)
        self._members, self._devices, self._files = None, [], {}
        self._poller = self._new_poller()

    def _new_poller(self) -> select.poll:
        poller = select.poll()
        poller.register(self._wake_fd, select.POLLIN)
        return poller


def _close(*fds: int) -> None:
    for fd in fds:
        os.close(fd)


def _corrected_errors(member: Attached) -> int:
    """Read errors that md has answered by writing (raid1.c and raid10.c, fix_read_error)."""
    try:
        return member.dir.errors
    except DriverError:
        return 0
