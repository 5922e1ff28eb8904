"""Suspended write ranges of a kernel array.

* No range is moved while a member failure is pending, because Linux 6.1 would wait for ever.
* No range is moved while md handles a bad block. Its thread may resubmit a part of the failed read,
  which waits for the move, while the move waits for that thread (md.c, md_handle_request). Kernels
  with `md_cloned_bio` do not have this fault.
* Before an operation in which md waits for all I/O, the driver suspends all writes. Otherwise a
  write that fails meanwhile could be unblocked only after that wait.
* On a kernel that preempts, a write can pass md's check just before a move, and be counted after it
  (`linux/preemption.py`). So a move that adds sectors waits for such writes, and then drains again.
"""

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field

from mdcluster.core.local.suspensions import ALL_SECTORS
from mdcluster.md.kernel.device.array_device import (
    MD_TIMEOUT_S,
    ArrayDevice,
    kernel_version,
    poll_delays_s,
    run_in_thread,
)
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.linux import preemption
from mdcluster.md.kernel.linux.sysfs import SysfsError
from mdcluster.md.kernel.parts.admission import WriteAdmission, WritesBlockedError
from mdcluster.md.kernel.parts.blocked_writes import BlockedWrites

log = logging.getLogger(__name__)


@dataclass(eq=False)
class SuspendedRanges:
    md: ArrayDevice
    table: MemberTable
    admission: WriteAdmission
    blocked_writes: BlockedWrites
    requested_sectors: tuple[int, int] = (0, 0)  # the range that the writer wants suspended
    suspend_all_requested: bool = False  # This node has no I/O lease, or is leaving the array.
    _held_ranges: tuple[tuple[int, int], ...] = ()  # those of the open `also_suspended` contexts
    _move_lock: threading.Lock = field(default_factory=threading.Lock)
    _lock: threading.Lock = field(default_factory=threading.Lock)
    lacks_bitmap: bool = field(default=False, init=False)  # Its reload was interrupted.
    awaits_preempted_writes: bool = field(default=False, init=False)
    _drained_sectors: tuple[int, int] = (0, 0)  # suspended, and no preempted write can land there

    def suspend(self, timeout_s: float = MD_TIMEOUT_S) -> None:
        """Move md's suspended range as requested, and return when its writes have drained. The
        overlap of the old and new range stays suspended. Wait while an error gate retries I/O, and
        raise DriverError if a member failure still blocks writes after `timeout_s`. Ranges that are
        requested meanwhile are applied too, because their callers may have timed out."""
        with self._move_lock:
            self._wait_for_unblock(timeout_s)
            done: tuple[int, int] | None = None
            while (wanted := self._target_range()) != done:
                self._move(wanted, timeout_s)
                done = wanted

    def _move(self, wanted: tuple[int, int], timeout_s: float) -> None:
        self._wait_for_earlier_move()
        old, drained = self.md.dir.suspended_sectors, self._drained_sectors
        writes = sysfs_writes_for_move(old, wanted)
        self._drained_sectors = max(drained[0], wanted[0]), min(drained[1], wanted[1])
        if self._may_miss_write(wanted):
            # A last write that only narrows the range also serves as the second drain.
            after_first = _range_after(old, writes[:-1])
            narrows = bool(writes) and _covers(after_first, wanted)
            self._write_all(writes[:-1] if narrows else writes, timeout_s)
            # An inherited array may have its range already, and reads at a gate that cannot drain.
            if writes or not (self.table.io_waits_at_gate or self.table.has_closed_gate):
                writes = writes[-1:] if narrows else [("suspend_hi", wanted[1])]
            self.awaits_preempted_writes = True
            try:
                preemption.wait_for_preempted_writes(self.md.root.parent)
            finally:
                self.awaits_preempted_writes = False
        self._write_all(writes, timeout_s)
        self._drained_sectors = wanted

    def _wait_for_earlier_move(self) -> None:
        """Until it ends, md shows a range that is about to change, and holds its lock."""
        if self.md.dir.has_earlier_move:
            delays_s = poll_delays_s()
            with self.blocked_writes.md_may_wait_for_writes():
                while self.md.dir.has_earlier_move:
                    time.sleep(next(delays_s))

    def _may_miss_write(self, span: tuple[int, int]) -> bool:
        """md rejects the writes to a read-only array before it checks them against the range."""
        return (
            not _covers(self._drained_sectors, span)
            and preemption.may_preempt(self.md.root.parent)
            and self.md.dir.state != "readonly"
        )

    def _write_all(self, writes: list[tuple[str, int]], timeout_s: float) -> None:
        for attribute, value in writes:
            self._wait_for_unblock(timeout_s)  # A member may fail between sysfs writes.
            with (
                self.blocked_writes.md_may_wait_for_writes()
                if kernel_version() < (6, 7)
                else nullcontext()
            ):
                self.md.dir.write(attribute, value)

    def _wait_for_unblock(self, timeout_s: float) -> None:
        delays_s = poll_delays_s()
        end_s = time.monotonic() + timeout_s
        while self._may_be_retrying_read() and time.monotonic() < end_s:
            time.sleep(next(delays_s))
        while self.table.has_path_outage and not self.table.pending_failure():
            # Linux 6.1 would await the gate's held I/O under md's lock.
            self.md.wait_for_change(next(delays_s))
        problem = "failure pending: not every node has applied it"
        self.md.wait_until(lambda: not self.table.pending_failure(), problem, timeout_s)

    def _may_be_retrying_read(self) -> bool:
        with suppress(SysfsError):  # A member is being removed.
            members = self.table.in_sync_members
            return not self.md.raid_thread_idle and any(m.dir.bad_blocks for m in members)
        return False

    @property
    def is_request_applied(self) -> bool:
        if self.md.dir.has_earlier_move:
            return False
        lo, hi = self._target_range()
        current_lo, current_hi = self.md.dir.suspended_sectors
        return (current_lo, current_hi) == (lo, hi) or (lo >= hi and current_lo >= current_hi)

    def _target_range(self) -> tuple[int, int]:
        end, held = self.md.geometry.array_sectors, self._held_ranges
        may_lack_member = self.table.left_detached or self.table.inherited_suspension
        if self.suspend_all_requested or self.lacks_bitmap or may_lack_member:
            return 0, end
        spans = [(lo, hi) for lo, hi in (self.requested_sectors, *held) if lo < hi]
        if not held or not spans:
            return self.requested_sectors
        return min(lo for lo, _ in spans), min(max(hi for _, hi in spans), end)

    def all_suspended(self) -> AbstractContextManager[None]:
        """Suspend and drain all writes, or raise WritesBlockedError if md is blocking some."""
        return self.also_suspended((0, ALL_SECTORS))

    @contextmanager
    def also_suspended(self, span: tuple[int, int]) -> Iterator[None]:
        """Like `all_suspended`, but only widen the suspended range to cover `span`."""
        if self.md.read_only:
            yield
            return
        with self._lock:
            self._held_ranges += (span,)
        try:
            if not self.is_all_suspended():
                self.suspend_unless_blocked()
            yield
        finally:
            with self._lock:
                at = self._held_ranges.index(span)
                self._held_ranges = self._held_ranges[:at] + self._held_ranges[at + 1 :]
            with suppress(WritesBlockedError):  # `activate` lifts the suspension later.
                self.suspend_unless_blocked()

    def is_all_suspended(self) -> bool:
        """Return whether md has finished suspending the requested range, and no member failure is
        pending. If that is the whole array, no write is inside md, even in write-pending."""
        if self.table.pending_failure() or not self._move_lock.acquire(blocking=False):
            return False
        try:
            return self.is_request_applied and not self._may_miss_write(self._target_range())
        finally:
            self._move_lock.release()

    def suspended_if_md_drains(self) -> AbstractContextManager[None]:
        """Return a context for an operation in which md waits for all I/O, as it does since Linux
        6.7 (md.c, mddev_suspend). The context suspends all writes, except on Linux 6.1."""
        return nullcontext() if self.md.is_linux_6_1 else self.all_suspended()

    def suspend_unless_blocked(self) -> None:
        """Run `suspend` in a thread. If a write fails meanwhile, raise and let the thread go on."""
        self.admission.raise_if_writes_blocked()
        run_in_thread(self.suspend, self.admission.raise_if_writes_blocked)


def _covers(outer: tuple[int, int], inner: tuple[int, int]) -> bool:
    return inner[0] >= inner[1] or (outer[0] <= inner[0] and inner[1] <= outer[1])


def _range_after(old: tuple[int, int], writes: list[tuple[str, int]]) -> tuple[int, int]:
    written = dict(writes)
    return written.get("suspend_lo", old[0]), written.get("suspend_hi", old[1])


def sysfs_writes_for_move(old: tuple[int, int], new: tuple[int, int]) -> list[tuple[str, int]]:
    """The ranges' overlap stays suspended. Each sysfs write drains the range and stalls all I/O for
    an RCU grace period. To save writes, an emptied range is left where the next window begins."""
    (old_lo, old_hi), (lo, hi) = old, new
    if lo >= hi:
        if old_lo >= old_hi:
            return []
        return [("suspend_lo", old_hi) if old_lo else ("suspend_hi", 0)]
    low = [("suspend_lo", lo)] if lo != old_lo else []
    high = [("suspend_hi", hi)] if hi != old_hi else []
    low_first = lo >= old_hi if old_lo >= old_hi else lo < old_lo
    return low + high if low_first else high + low
