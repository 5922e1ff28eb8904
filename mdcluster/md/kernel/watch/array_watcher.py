"""Watching one kernel array for member failures and blocked writes.

`PollThread` reads the array's sysfs files when they may have changed. Reacting can block for a long
time, so each of these is a separate job of the scheduler:

* `_failure_job` reads each member's `state`, `unacknowledged_bad_blocks` and `errors`, checks that
  the device exists, and reports each failure once.
* `_write_pending_job` ends a write-pending state that md entered at the first write or after a
  sync. The array must be activated, and two samples `RECHECK_DELAY_S` apart must show no failure,
  retry or write in flight. Another thread may be waiting for this while it holds md's lock.
* `_refreeze_job` freezes an array that another program has unfrozen. It may wait for a failed
  write, which only `_failure_job` can report.
* `_bad_sector_job` follows up on failed reads (`bad_sectors/`). It may wait for md's lock.
* `_probe_job` reads listed sectors and md's bad blocks again. It may wait for a failing disk.
* `_broken_job` follows up on failed bitmap writes (`broken.py`).
"""

import contextlib
import os
import re
import threading
import time
from collections.abc import Callable, Mapping
from typing import Final

from mdcluster.core.backoff import doubled
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.bad_sectors.failed_reads import (
    RewriteProbe,
    RewriteReports,
    acknowledge_unrepaired,
    confirmed_on_last_copies,
)
from mdcluster.md.kernel.bad_sectors.hidden_data import HiddenDataProbe
from mdcluster.md.kernel.bad_sectors.rewrites import Rewrites
from mdcluster.md.kernel.device.array_device import RECHECK_DELAY_S
from mdcluster.md.kernel.device.attached_member import AttachedMember, status_of
from mdcluster.md.kernel.error_gates.state import GateEvent, GatePhase
from mdcluster.md.kernel.linux.sysfs import READ_BYTES_MAX
from mdcluster.md.kernel.parts.read_errors import failed_reads, kernel_log
from mdcluster.md.kernel.poll_thread import POLL_MS, PollThread, Subscribe
from mdcluster.md.kernel.watch.broken import BrokenCheck
from mdcluster.md.results import DriverError
from mdcluster.scheduling.scheduler import Routine, Urgency

FIRST_RETRY_MS: Final = 1
"""The first delay between attempts to end md's write-pending state. It doubles at each attempt."""
_POLL_AFTER_FAILURE_S: Final = 30
"""md announces a bad block before it blocks the writes (md.c, rdev_set_badblocks). If the block was
already acknowledged, a check at that moment finds nothing, and no further notification follows."""
_BLOCKED_WRITE: Final = "a write failed and is blocked"
_HEALTHY_PATTERNS: Final = {
    "state": re.compile(rb"(?!.*(faulty|blocked|write_error))"),
    "unacknowledged_bad_blocks": re.compile(rb"\s*$"),
    "errors": re.compile(rb"0\s*$"),
}

FailureCallback = Callable[[DeviceId, str, FailureKind], None]
"""The callback for a member failure. It is called again if the failure's `FailureKind` changes."""


class ArrayWatcher:
    def __init__(
        self,
        array: KernelArray,
        report_failure: FailureCallback,
        report_bad_sectors: Callable[[Ranges, DeviceId | None], None],
        thread: PollThread,
        *,
        on_foreign_stop: Callable[[], None],
    ) -> None:
        self._array = array
        self._report_bad_sectors = report_bad_sectors
        self._last_bad_blocks: list[tuple[tuple[int, int], ...]] = []
        self._report_failure = report_failure
        self._reported_failures: dict[DeviceId, tuple[AttachedMember, FailureKind, int]] = {}
        self._closing = threading.Event()
        self._had_first_write = False
        self._poll_thread = thread
        self._health_files = _HealthFiles(array)
        self._failure_job = Routine(self._check_members)
        self._write_pending_job = Routine(self._handle_write_pending)
        self._refreeze_job = Routine(self._refreeze)
        self._bad_sector_job = Routine(self._follow_up_reads)
        self._rewrites = Rewrites(array, lambda found: report_bad_sectors(found, None))
        self._rewrite_probe = RewriteProbe(array)
        self._hidden_data = HiddenDataProbe(array.bad_blocks)
        self._probe_job = Routine(self._probe_listed_sectors, Urgency.BACKGROUND)
        self._rewrite_reports = RewriteReports(array.md.state)
        self._broken_check = BrokenCheck(array, self._poll_thread.failed_bitmap_writes)
        self._broken_job = Routine(self._broken_check.attempt)
        self._last_failed_read_s = self._poll_until_s = 0.0
        self._on_foreign_stop = on_foreign_stop

    def start(self) -> None:
        """Start watching the array. Calling this again only makes `PollThread` check it now."""
        self._array.table.on_members_changed = self._array.table.on_member_failing = self.wake
        self._poll_thread.add(self, self._array.md.dir.name)
        if self._closing.is_set():
            self._poll_thread.remove(self)

    def stop(self) -> None:
        """Stop watching, without waiting for the jobs that are still running."""
        self._closing.set()
        self._poll_thread.remove(self)

    def wake(self) -> None:
        self._poll_thread.wake(self)

    def check(self, subscribe: Subscribe) -> bool:
        """Start the jobs that are due. Return True to be polled again, even if md is silent."""
        array = self._array
        array.md.note_change()
        members = array.table.members
        is_unhealthy = self._health_files.may_have_failed(members, subscribe)
        may_have_failed = (
            is_unhealthy
            or any(member.gate_holds_io for member in members.values())
            or bool(self._reported_failures or array.bad_blocks.unreadable)
            or array.link.is_name_taken
        )
        if may_have_failed and array.md.was_stopped_by_others:
            self.stop()
            self._on_foreign_stop()
            return False
        logged = self._poll_thread.failed_reads
        has_failed_read = bool(logged) and logged[-1].at_s > self._last_failed_read_s
        if has_failed_read and not array.table.was_degraded:
            self._last_failed_read_s, has_failed_read = logged[-1].at_s, False
        if (is_unhealthy or has_failed_read or self._rewrites.is_due) and not array.md.read_only:
            self._bad_sector_job.run()
        if (self._rewrite_probe.is_due or self._hidden_data.is_due) and not array.md.read_only:
            self._probe_job.run()
        pending = unfrozen = False
        with contextlib.suppress(OSError, DriverError):  # The array is being stopped.
            state = self._health_files.read_state()
            pending, unfrozen = state == "write-pending", array.freezer.was_unfrozen
            unfrozen |= state == "readonly" and not (array.md.read_only or array.md.rejects_writes)
        # An error gate announces its own changes, so a failure that it holds needs no polling.
        if is_unhealthy or array.bad_blocks.unreadable or array.link.is_name_taken:
            self._poll_until_s = time.monotonic() + _POLL_AFTER_FAILURE_S
        if may_have_failed:
            self._failure_job.run()
        pending = pending and array.admission.writes_allowed  # `activate` wakes this watcher.
        if pending:
            self._write_pending_job.run()
        if unfrozen:
            self._refreeze_job.run()
        if self._broken_check.is_needed():
            self._broken_job.run()
            return True
        # md sends no notification when it counts a read error of its own sync.
        unannounced = array.freezer.md_is_syncing or not self._health_files.has_notifications
        is_timed = time.monotonic() < self._poll_until_s or self._hidden_data.is_watching
        is_timed |= any(map(self._awaits_report, members.values()))
        return is_timed or pending or unfrozen or unannounced

    def _awaits_report(self, member: AttachedMember) -> bool:
        is_reported = member.failed or member.device in self._reported_failures
        return member.gate_holds_io and not is_reported

    def close(self) -> None:
        self._health_files.close()

    def _check_members(self) -> None:
        if not self._closing.is_set():
            self.report_failures()
            self._report_rewritten_sectors()
            self._array.link.create_if_name_freed()

    def _follow_up_reads(self) -> None:
        since_s = self._last_failed_read_s
        logged = [one for one in list(self._poll_thread.failed_reads) if one.at_s > since_s]
        self._last_failed_read_s = logged[-1].at_s if logged else since_s
        with contextlib.suppress(DriverError):  # The next `check` restarts this job.
            if found := acknowledge_unrepaired(self._array):
                self._hidden_data.watch()
                self._report_bad_sectors(found, None)
            self._rewrites.verify()
            if self._rewrites.diverged:
                self._failure_job.run()
            if logged and (found := confirmed_on_last_copies(self._array, logged)):
                self._report_bad_sectors(found, None)

    def _probe_listed_sectors(self) -> None:
        with contextlib.suppress(DriverError):  # The next `check` restarts this job.
            if self._rewrite_probe.is_due and (found := self._rewrite_probe.readable_again()):
                self._report_bad_sectors(found, None)
            if self._hidden_data.is_due and (found := self._hidden_data.find()):
                self._report_bad_sectors(found, None)

    def _report_rewritten_sectors(self) -> None:
        if not self._array.bad_blocks.unreadable:
            self._last_bad_blocks = []
            return
        with contextlib.suppress(DriverError):  # A member is being removed.
            marks = [member.dir.bad_blocks for member in self._array.table.in_sync_members]
            marks.append(self._array.bad_blocks.unreadable)  # A new range may get no entry.
            has_changed = marks != self._last_bad_blocks
            rewritten = self._array.bad_blocks.rewritten_bad_ranges() if has_changed else ()
            self._last_bad_blocks = marks
            if due := self._rewrite_reports.take_due(rewritten):
                self._report_bad_sectors(due, None)

    def committed(self, state: ArrayState) -> None:
        self._rewrites.committed(state)
        self._rewrite_probe.committed(state)
        self._rewrite_reports.committed = state
        if not self._array.md.read_only:  # A spectator never probes, and would be polled for ever.
            self._hidden_data.committed(state)
        if self._rewrites.is_due or self._hidden_data.is_watching:
            self.wake()

    def _refreeze(self) -> None:
        with contextlib.suppress(DriverError):  # The next `check` restarts this job.
            self._array.freezer.refreeze()
            self._array.admission.undo_foreign_read_only()

    def report_failures(self) -> None:
        members = self._array.table.members
        self._reported_failures = {
            device: told for device, told in self._reported_failures.items() if device in members
        }
        for member in members.values():
            count = member.unblock_count + (member.gate.failure_report_count if member.gate else 0)
            if (failure := self._why_failed(member)) is None:
                if self._reported_failures.pop(member.device, None) and member.gate_holds_io:
                    self.wake()  # The polls had ended, and a transition may hide a new failure.
                continue
            why, kind = failure
            if kind is FailureKind.NONE:
                self._close_gate_if_rejecting(member)
            report = (member, kind, count)
            if self._reported_failures.get(member.device) != report:
                self._reported_failures[member.device] = report
                # Behind an error gate, only a bad sector can make md fail a member by itself.
                if kind is FailureKind.MISSED_WRITES and member.gate:
                    self._report_failed_reads(member)
                self._report_failure(member.device, why, kind)

    def _close_gate_if_rejecting(self, member: AttachedMember) -> None:
        with contextlib.suppress(DriverError):  # The member is being removed.
            gate = member.gate
            if gate and "write_error" in member.dir.flags and all(gate.list_mirrors()):
                gate.handle(GateEvent.WRITE_REJECTED)

    def _report_failed_reads(self, member: AttachedMember) -> None:
        """Report the sectors of failed reads, or the sync window if `failfast` left no log."""
        window = self._array.bad_blocks.sync_window
        found = failed_reads(kernel_log(), self._array.md.dir.name, member.dir.name)
        if not found and window and self._array.reads.uses_failfast:
            found = (window,)
        if found:
            self._report_bad_sectors(found, member.device)

    def _why_failed(self, member: AttachedMember) -> tuple[str, FailureKind] | None:
        """Return why a member has failed, or None if it works or the driver has failed it."""
        changes = member.transition_count
        if member.failed or member.in_transition:
            return None
        status, errors = status_of(member), _corrected_errors(member)
        if (
            errors or status.unacknowledged_errors
        ) and self._array.bad_blocks.clear_sync_read_errors():
            status, errors = status_of(member), _corrected_errors(member)
        gone = member.is_gone and not self._array.md.read_only  # A spectator never fails a member.
        # Ignore a status that the driver itself may have caused while it was being read.
        if (
            member.failed
            or member.transition_count != changes
            or (status.faulty and self._array.md.was_stopped_by_others)
        ):
            return None
        if errors and (not member.gate or status.faulty or member in self._rewrites.diverged):
            text = f"read errors: {errors}; the kernel has rewritten the blocks"
            return text, FailureKind.REWRITTEN
        if status.faulty:
            return "the kernel has set it faulty", FailureKind.MISSED_WRITES
        if member.gate_phase is GatePhase.REJECTING:
            return _BLOCKED_WRITE, FailureKind.NONE
        if member.gate and member.gate.state.failure_reported:
            text = f"its I/O has failed for {member.gate.state.policy.retry_ms / 1000:g} s"
            return (
                text,
                FailureKind.UNREACHABLE
                if member.gate.state.policy.queue_if_no_path
                else FailureKind.NONE,
            )
        if (status.blocked or status.unacknowledged_errors) and not self._has_only_failed_reads(
            member
        ):
            answers = member.gate is not None and member.gate_phase is not GatePhase.FAILING
            refused = answers and self._array.table.is_last_in_sync_copy(member)
            return _BLOCKED_WRITE, FailureKind.REFUSED if refused else FailureKind.NONE
        if gone:  # md would notice only at the next request, and a spare gets no requests.
            return "the device is gone", FailureKind.NONE
        return None

    def _has_only_failed_reads(self, member: AttachedMember) -> bool:
        """The status is read again, as another thread may have acknowledged the bad blocks."""
        if self._array.table.unrepaired_reads(member):
            return True
        status = status_of(member)
        return not (status.blocked or status.unacknowledged_errors)

    def _handle_write_pending(self) -> None:
        retry_ms = FIRST_RETRY_MS
        with contextlib.suppress(OSError, DriverError):  # The next `check` restarts this job.
            while (
                self._array.admission.writes_allowed and self._array.md.dir.state == "write-pending"
            ):
                self._end_write_pending()
                if self._closing.wait(retry_ms / 1000):
                    return
                retry_ms = doubled(retry_ms, POLL_MS)

    def _end_write_pending(self) -> None:
        """End write-pending if no write is failing. After the first write, check that twice."""
        if not self._is_quiet_for(RECHECK_DELAY_S if self._had_first_write else 0.0):
            return
        self._array.admission.end_write_pending()
        self._had_first_write = True

    def _is_quiet_for(self, gap_s: float) -> bool:
        for wait_s in (gap_s, 0.0):
            if not self._array.table.is_idle_and_healthy:
                self._closing.wait(0.005)
                return False
            self._closing.wait(wait_s)
        return True


class _HealthFiles:
    """An array's sysfs files, kept open so that md can signal changes and checks are cheap."""

    def __init__(self, array: KernelArray) -> None:
        self._array = array
        self._members: Mapping[DeviceId, AttachedMember] | None = None
        self._fds: list[int] = []
        self._member_files: list[tuple[AttachedMember, int, re.Pattern[bytes]]] = []
        self.has_notifications = False

    def may_have_failed(
        self, members: Mapping[DeviceId, AttachedMember], subscribe: Subscribe
    ) -> bool:
        try:
            if members is not self._members:
                self._open(members, subscribe)
            for member, fd, healthy in self._member_files:
                if not (member.failed or healthy.match(os.pread(fd, READ_BYTES_MAX, 0))):
                    return True
        except OSError:  # A member is being removed.
            self.close()
            return True
        return not all(
            m.failed or os.access(_disk_sysfs_path(m), os.F_OK) for m in members.values()
        )

    def read_state(self) -> str:
        """Call this once per check, because each read consumes md's pending notification."""
        if not self._fds:
            return self._array.md.dir.state
        return os.pread(self._fds[0], READ_BYTES_MAX, 0).decode().strip()

    def _open(self, members: Mapping[DeviceId, AttachedMember], subscribe: Subscribe) -> None:
        self.close()
        for name in ("array_state", "sync_action"):
            self._fds.append(os.open(self._array.md.dir.path / name, os.O_RDONLY | os.O_CLOEXEC))
        for member in members.values():
            for name, healthy in _HEALTHY_PATTERNS.items():
                self._fds.append(os.open(member.dir.path / name, os.O_RDONLY | os.O_CLOEXEC))
                self._member_files.append((member, self._fds[-1], healthy))
        self.has_notifications = all(map(subscribe, self._fds))
        self._members = members

    def close(self) -> None:
        for fd in self._fds:
            os.close(fd)
        self._members, self._fds, self._member_files = None, [], []


def _disk_sysfs_path(member: AttachedMember) -> str:
    if member.gate:
        return f"/sys/dev/block/{member.disk_number[0]}:{member.disk_number[1]}"
    return os.fspath(member.dir.block_dir)


def _corrected_errors(member: AttachedMember) -> int:
    """Return how many read errors md has fixed by rewriting (fix_read_error), or 0 if unknown."""
    try:
        return member.dir.errors
    except DriverError:
        return 0
