"""What the kernel's md tells of one array by itself: failures, and writes that it holds.

The sentinel's thread reads the array's files when it may have changed. What they call for may wait
long, so each of these jobs gets a thread for as long as it has work:

* the watcher reads `state`, `unacknowledged_bad_blocks` and `errors` of each member, looks whether
  its device is there, and tells each failure once.
* the responder answers a write-pending that came by itself (the first write, the end of a sync):
  only of an array that was activated, and only after two samples SAMPLE_GAP_S apart in which
  nothing was failed, in flight or being repeated. Whoever changes the array may wait for that very
  answer while holding md's lock.
* an array that another program has unfrozen is frozen again. That may wait for a failed write,
  which only the watcher can report.
"""

import contextlib
import os
import re
import threading
from collections.abc import Callable, Mapping
from typing import Final

from mdcluster.core.model import DeviceId, Doubt
from mdcluster.core.ranges import Ranges
from mdcluster.md.driver import DriverError
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.attached import Attached, status_of
from mdcluster.md.kernel.failure import Phase
from mdcluster.md.kernel.read_errors import failed_reads, kernel_log
from mdcluster.md.kernel.sentinel import LOOK_MS, Sentinel, Subscribe
from mdcluster.md.kernel.state import SAMPLE_GAP_S
from mdcluster.md.kernel.sysfs import READ_BYTES_MAX

RETRY_MS: Final = 1
"""Doubles while writes wait for an answer: md notifies write-pending only once."""
_WELL: Final = {
    "state": re.compile(rb"(?!.*(faulty|blocked|write_error))"),
    "unacknowledged_bad_blocks": re.compile(rb"\s*$"),
    "errors": re.compile(rb"0\s*$"),
}
"""How the files of a member begin while nothing is wrong with it."""

Report = Callable[[DeviceId, str, Doubt], None]
"""Called in the watcher's thread, once for each failure, and once more if it comes into doubt:
DriverEvents.member_failed."""


class Watch:
    """Watches one array, from `start` to `stop`."""

    def __init__(
        self,
        array: KernelArray,
        report: Report,
        report_bad_sectors: Callable[[Ranges, DeviceId | None], None] = lambda *_: None,
        sentinel: Sentinel | None = None,
    ) -> None:
        self._array = array
        self._report_bad_sectors = report_bad_sectors
        self._marks: list[tuple[tuple[int, int], ...]] = []
        self._report = report
        self._told: dict[DeviceId, tuple[Doubt, int]] = {}
        self._closing = threading.Event()
        self._wrote = False
        self._sentinel = sentinel or Sentinel()
        self._signs = _Signs(array)
        self._watcher = _Job(f"watch {array.md.dir.name}", self._watch)
        self._responder = _Job(f"answer {array.md.dir.name}", self._respond)
        self._refreezer = _Job(f"refreeze {array.md.dir.name}", self._refreeze)

    def start(self) -> None:
        """A second call only wakes the watcher."""
        self._array.table.members_changed = self._array.table.failure_due = self.wake
        self._sentinel.add(self)
        if self._closing.is_set():
            self._sentinel.remove(self)

    def stop(self) -> None:
        """A job that is under way ends at its next look."""
        self._closing.set()
        self._sentinel.remove(self)

    def wake(self) -> None:
        """Look again now: the members have changed."""
        self._sentinel.wake(self)

    def check(self, subscribe: Subscribe) -> bool:
        """Start the jobs that are due. Returns whether to check again without a notification."""
        array = self._array
        members = array.table.members
        troubled = (
            self._signs.seen(members, subscribe)
            or any(member.held_at_gate for member in members.values())
            or bool(self._told or array.bad_blocks.unreadable)
            or array.link.is_contested
        )
        pending = unfrozen = False
        with contextlib.suppress(OSError, DriverError):  # the array is being stopped
            pending, unfrozen = self._signs.is_write_pending, array.freezer.was_unfrozen
        if troubled:
            self._watcher.run()
        if pending and array.admission.activated:
            self._responder.run()
        if unfrozen:
            self._refreezer.run()
        # md counts the read errors of its own sync without a word.
        unannounced = array.freezer.syncing or not self._signs.notified
        return troubled or pending or unfrozen or unannounced

    def close(self) -> None:
        self._signs.close()

    # --- failures ------------------------------------------------------------------------------

    def _watch(self) -> None:
        if not self._closing.is_set():
            self.look()
            self._check_rewritten()
            self._array.link.claim_if_free()

    def _check_rewritten(self) -> None:
        if not self._array.bad_blocks.unreadable:
            return
        with contextlib.suppress(DriverError):  # a member is being removed
            marks = [member.dir.bad_blocks for member in self._array.table.members.values()]
            if marks != self._marks and (rewritten := self._array.bad_blocks.rewritten()):
                self._report_bad_sectors(rewritten, None)
            self._marks = marks

    def _refreeze(self) -> None:
        with contextlib.suppress(DriverError):  # retried at the next look
            self._array.freezer.refreeze()

    def look(self) -> None:
        """Tell what has failed since the last look."""
        members = self._array.table.members
        self._told = {device: told for device, told in self._told.items() if device in members}
        for member in members.values():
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
        retry_ms = RETRY_MS
        with contextlib.suppress(OSError, DriverError):  # retried at the next check
            while self._array.admission.activated and self._array.md.dir.state == "write-pending":
                self._answer()
                if self._closing.wait(retry_ms / 1000):
                    return
                retry_ms = min(2 * retry_ms, LOOK_MS)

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


class _Job:
    """Runs `work` in a thread, and once more if it is asked for meanwhile."""

    def __init__(self, name: str, work: Callable[[], None]) -> None:
        self._name, self._work = name, work
        self._lock = threading.Lock()
        self._asked = self._running = False

    def run(self) -> None:
        with self._lock:
            self._asked = True
            if not self._running:
                self._running = True
                threading.Thread(target=self._serve, name=self._name, daemon=True).start()

    def _serve(self) -> None:
        while True:
            with self._lock:
                self._running, self._asked = self._asked, False
                if not self._running:
                    return
            self._work()


class _Signs:
    """A cheap test for whether all is well, on files that are held open for md's notifications."""

    def __init__(self, array: KernelArray) -> None:
        self._array = array
        self._members: Mapping[DeviceId, Attached] | None = None
        self._fds: list[int] = []
        self._files: list[tuple[Attached, int, re.Pattern[bytes]]] = []
        self.notified = False

    def seen(self, members: Mapping[DeviceId, Attached], subscribe: Subscribe) -> bool:
        """Whether any of them may have failed, besides those known to."""
        try:
            if members is not self._members:
                self._open(members, subscribe)
            for member, fd, well in self._files:
                if not (member.failed or well.match(os.pread(fd, READ_BYTES_MAX, 0))):
                    return True
        except OSError:  # one is being taken out
            self.close()
            return True
        return not all(m.failed or os.access(_disk_of(m), os.F_OK) for m in members.values())

    @property
    def is_write_pending(self) -> bool:
        if not self._fds:
            return self._array.md.dir.state == "write-pending"
        return os.pread(self._fds[0], READ_BYTES_MAX, 0).startswith(b"write-pending")

    def _open(self, members: Mapping[DeviceId, Attached], subscribe: Subscribe) -> None:
        self.close()
        for name in ("array_state", "sync_action"):
            self._fds.append(os.open(self._array.md.dir.path / name, os.O_RDONLY | os.O_CLOEXEC))
        for member in members.values():
            for name, well in _WELL.items():
                self._fds.append(os.open(member.dir.path / name, os.O_RDONLY | os.O_CLOEXEC))
                self._files.append((member, self._fds[-1], well))
        self.notified = all(map(subscribe, self._fds))
        self._members = members

    def close(self) -> None:
        for fd in self._fds:
            os.close(fd)
        self._members, self._fds, self._files = None, [], []


def _disk_of(member: Attached) -> str:
    if member.gate:
        return f"/sys/dev/block/{member.number[0]}:{member.number[1]}"
    return os.fspath(member.dir.block)


def _corrected_errors(member: Attached) -> int:
    """Read errors that md has answered by writing (raid1.c and raid10.c, fix_read_error)."""
    try:
        return member.dir.errors
    except DriverError:
        return 0
