"""One sync operation on a kernel array, which advances in steps by raising `sync_max`.

Guarantee: md copies only where all other nodes have suspended their writes.

* The write gate is checked right before `sync_max` is raised. md then copies up to that limit even
  if the daemon dies or its lease ends, and the other nodes keep the window suspended meanwhile.
* md also copies every marked chunk below the start position, so no chunk may be marked there.
* A step is complete when md has reached its end, the data is flushed, no failure has appeared, and
  the members' I/O counters have grown by at least the planned amount.
* md may copy ahead into the next step's range (the *lead*), which is suspended too. The lead never
  reaches the end of the sync, because nothing watches md between two steps.
* md skips clean chunks regardless of `sync_max`, so it can finish in any step after which no chunk
  is marked. The array is then frozen at once, or md would start its next sync by itself.

The driver copies in user space (`userspace_copy.py`) where md would go wrong:

* md ends a degraded raid10's resync at the first range with one copy (raid10.c, chunks_skipped).
* md gives a vacant role to any spare and recovers that instead (md.c, remove_and_add_spares).
* In a bitmap recovery of a raid10, md crosses clean space without yielding the CPU. Linux 6.1 loops
  for ever if `sync_max` lies there (raid10.c, raid10_sync_request: giveup).
* md runs no other sync while a member needs recovery. The dirty chunks of dead nodes must be copied
  first, also to that member, which md does not read meanwhile.
* md cannot copy around bad blocks. A raid10, or a raid1 with `failfast`, cannot replace or repair
  a member that has a bad sector without failing the member.
* md overwrites a recovering member even if the source is unreadable (raid1.c, sync_request_write).
  A returning member may have the only copy there, so the driver first tries to read each window.
* At the end of a replacement, md would drop the old member while other nodes still read it. The
  driver therefore copies the last sectors itself, and calls `mark_in_sync` only after the commit.
* md aborts a check or repair at a block that has a bad sector on every copy (sync_request_write).
  A raid10 skips that block in silence, even in a resync, so the driver repeats the window.
* A raid10 cannot pin reads while md syncs it, and would read a distrusted member.
* md allocates all of a thin member (`thin_copy.py`).
* md only counts differences, so a check rereads each window that has any.
* md can neither choose among disputed copies nor save one. Even its check overwrites a
  whole block of a member that has one bad sector (raid1.c, process_checks).
"""

import logging
import os
import select
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property, partial
from typing import Final

from mdcluster.core.local.suspensions import ALL_SECTORS
from mdcluster.core.model.array import SCRUB_KINDS, Mismatch, RepairPolicy, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Range, Ranges, difference, total_sectors, union
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.sync.mismatches import MISMATCHES_MAX
from mdcluster.errors import MdclusterError
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.bad_sectors.syncs import may_hold_old_copy, poison_garbage
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.linux.flush_all import flush_all
from mdcluster.md.kernel.parts.userspace_copy import MemberIoError, copy_range, is_readable
from mdcluster.md.kernel.sync.thin_copy import ThinCopier, has_thin_target
from mdcluster.md.results import DriverError, SyncStep
from mdcluster.md.scrub import ScrubRun
from mdcluster.write_gate import GateCheck

_log = logging.getLogger(__name__)

POLL_MIN_MS: Final = 20
"""The first polling interval, in case md does not signal `sync_completed`. Later intervals grow to
`FAILURE_CHECK_INTERVAL_S`, because each poll takes CPU time from the sync."""
FAILURE_CHECK_INTERVAL_S: Final = 0.2
REPLACE_TAIL_SECTORS: Final = 128
"""For `--replace`, the driver copies at least this much at the end, so that md never finishes."""
LOCATED_WINDOWS_MAX: Final = 2 * MISMATCHES_MAX
"""A check rereads at most this many windows, so that it stays fast if most of the array differs."""
_ACTIONS: Final = {
    SyncKind.RESYNC: "resync",
    SyncKind.BITMAP: "resync",
    SyncKind.RECOVER: "recover",
    SyncKind.CHECK: "check",
    SyncKind.REPAIR: "repair",
}
_RESYNC_KINDS: Final = (SyncKind.RESYNC, SyncKind.BITMAP)


class KernelSync:
    """One running sync operation. Its positions are sectors of a member, not of the array."""

    def __init__(
        self,
        array: KernelArray,
        kind: SyncKind,
        position_sectors: int,
        check_write_gate: GateCheck,
        scrub: ScrubRun,
        *,
        is_crash_repair: bool,
    ) -> None:
        self._scrub = scrub
        self._rules = self._scrub.rules(kind)
        self._action = _ACTIONS[kind]
        self._located_windows = 0
        self.kind = kind
        self.position_sectors = position_sectors
        self.is_crash_repair = is_crash_repair
        self._array = array
        self._check_write_gate = check_write_gate
        self._end_sectors = array.md.geometry.size_sectors
        # This is md's position in array sectors. Everything below it is complete.
        self._position_array_sectors = array.md.geometry.range_to_suspend(
            position_sectors, self._end_sectors
        )[0]
        # The source of a recovery has been checked for unreadable sectors up to here.
        self._readable_up_to_sectors = self._position_array_sectors
        self._repeat_up_to_sectors = 0  # md may have skipped a block below this array sector.
        self._mismatched_sectors = 0
        # The members' I/O counter at the start of the next window, if md may be copying ahead.
        self._io_baseline_sectors: int | None = None
        self._stopping = False
        self._finished = False
        # The members in use at the start of a user-space copy. It is empty if md does the copying.
        self._userspace_copy_members: frozenset[DeviceId] = frozenset()
        self._thin_copier: ThinCopier | None = None
        self._copy_lock = threading.Lock()  # This is locked while the driver copies in user space.

    @property
    def uses_bitmap(self) -> bool:
        if self.kind is SyncKind.RECOVER:
            recovering = self._array.table.recovering_members
            return bool(recovering) and all(m.entry.bitmap_covered for m in recovering)
        return self.kind in _RESYNC_KINDS and self._array.bitmap.slot is not None

    def start(self) -> None:
        """Start the sync. md's thread advances to the start position and sleeps there."""
        array = self._array
        recovering = array.table.recovering_members
        if recovering and self.kind not in (SyncKind.RECOVER, SyncKind.BITMAP, SyncKind.REPAIR):
            raise DriverError(
                f"array {array.md.name}: {recovering[0].path} has to recover before any {self.kind}"
            )
        self._set_recovery_start()
        if self.kind is SyncKind.RECOVER and array.bitmap.slot is not None and self.uses_bitmap:
            with array.roles.guard_bitmap_update():
                array.bitmap.slot.mark_dirty_for_resync()  # Make md copy what the members missed.
        self._prepare_thin_copy()
        in_userspace = self._thin_copier or self._needs_userspace_copy()
        permit = None if in_userspace else self._permit_for_md()
        if self._would_copy_below_start(by_md=permit is not None):
            raise DriverError(
                f"array {array.md.name}: the bitmap has dirty chunks below position "
                f"{self.position_sectors} of the {self.kind}"
            )
        array.freezer.syncing = True
        if permit is None:
            self._userspace_copy_members = self._active_devices()
            return
        try:
            self._start_in_md(permit)
        except DriverError:
            self.stop()
            raise

    def _prepare_thin_copy(self) -> None:
        array, slot = self._array, self._array.bitmap.slot
        is_prepared = slot is not None and self.uses_bitmap and slot.is_for_thin_sync
        if is_prepared or (self.kind not in SCRUB_KINDS and has_thin_target(array, self.kind)):
            self._thin_copier = ThinCopier(array, self.kind, self._check_may_copy, self._scrub)
            if slot is not None:
                slot.prepare_for_sync(is_thin=True)

    def _needs_userspace_copy(self) -> bool:
        """Return whether the driver must copy instead of md. The file's header lists the cases."""
        array = self._array
        has_policy = self._rules.policy != RepairPolicy() or self._rules.is_for_bad_sectors
        if has_policy or (self.kind in SCRUB_KINDS and array.bad_blocks.md_aborted_scrub):
            return True
        replaces = any(m.entry.replacement for m in array.table.recovering_members)
        if array.bad_blocks.has_bad_blocks or (replaces and array.md.geometry.level == 10):
            return True
        # User space costs too much CPU time for the repair after a crash, which runs for hours.
        repairs = self.kind is SyncKind.REPAIR and not self.is_crash_repair
        if array.reads.uses_failfast and (replaces or repairs):
            return True
        if repairs and array.table.lacks_redundancy:
            return True
        has_spare = any(m.entry.role < 0 and not m.failed for m in array.table.members.values())
        if self.kind is SyncKind.RECOVER:
            takes_spare = has_spare and bool(array.table.vacant_roles)
            careful = array.md.geometry.level == 10 or array.bad_blocks.repair_pending
            return (
                takes_spare
                or (self.uses_bitmap and careful)
                or array.bad_blocks.recovery_source_failed
            )
        short = bool(array.table.vacant_roles) and (array.md.geometry.level == 10 or has_spare)
        return short or bool(array.table.recovering_members)

    def _permit_for_md(self) -> Permit | None:
        if permit := self._rules.permit_copy_of_first((self._position_array_sectors, ALL_SECTORS)):
            return permit
        permit = self._rules.permit_filling_blank_members()
        is_mirror = self._array.md.geometry.level == 1
        return permit if permit and is_mirror and not self._may_overwrite_old_copy else None

    def _active_devices(self) -> frozenset[DeviceId]:
        return frozenset(member.device for member in self._array.table.members_with_role)

    def _start_in_md(self, _: Permit) -> None:
        self._array.reads.note_md_sync()
        self._array.freezer.disable_refreeze()
        self._array.roles.prevent_auto_recovery()
        put = self._array.md.dir.write
        at = (
            self.position_sectors if self.kind is SyncKind.RECOVER else self._position_array_sectors
        )
        if self.kind in _RESYNC_KINDS:
            # A resync without a bitmap begins at `resync_start`.
            put("resync_start", 0 if self.uses_bitmap else at)
        else:
            self._array.reads.clear_resync_start()
        if self.kind in SCRUB_KINDS:
            self._cancel_scheduled_recovery()
        # md briefly refuses changes to `sync_min` and `sync_max` whenever it checks whether a sync
        # is due (md.c, md_check_recovery), so both writes are retried.
        self._array.table.retry_while_busy(partial(put, "sync_min", 0))
        self._array.table.retry_while_busy(partial(put, "sync_max", at))
        if self.kind in SCRUB_KINDS:  # Without `sync_min`, md would start a check or repair at 0.
            self._array.table.retry_while_busy(partial(put, "sync_min", at))
        # Unless writes are suspended, md waits for I/O before it reports that the sync has begun.
        with self._array.ranges.all_suspended():
            self._array.freezer.start_sync_action(self._action)
            self._array.md.wait_until(self._has_begun, f"md did not start the {self.kind}")

    def _cancel_scheduled_recovery(self) -> None:
        """Clear the recovery that md schedules after a member fails, even without a spare. Since
        Linux 6.11, md would run that instead of the check (md.c, md_error and md_do_sync)."""
        self._array.md.dir.write("sync_action", "idle")
        self._array.md.wait_until(
            lambda: self._array.md.dir.read("sync_action") == "idle", "md did not become idle"
        )

    def _has_begun(self) -> bool:
        """Return whether md's sync thread runs. Since Linux 6.7, it starts asynchronously."""
        array = self._array
        return array.md.dir.sync_completed_sectors is not None and (
            array.md.dir.read("sync_action") == self._action
        )

    def _set_recovery_start(self) -> None:
        """Make md resume a recovery at the cluster's position instead of its own. Below that
        position, a raid10 also reads from the recovering members."""
        wanted = 0 if self.uses_bitmap or self.kind in SCRUB_KINDS else self.position_sectors
        moved = [
            m
            for m in self._array.table.recovering_members
            if m.dir.recovery_start_sectors != wanted
        ]
        if moved:
            with self._array.ranges.all_suspended():
                self._array.roles.set_recovery_start(moved, wanted)

    def _would_copy_below_start(self, *, by_md: bool) -> bool:
        """Return whether the sync would copy below its start, where no writes are suspended. md may
        also copy unmarked chunks there, if a member has failed since the bits were set."""
        array, at = self._array, self._position_array_sectors
        if array.bitmap.slot is None or not self.uses_bitmap:
            return False
        return array.bitmap.slot.sectors_to_copy(0, at) > 0 or (
            by_md and array.takeover.full_sync and at > 0
        )

    def copy_up_to(self, hi_sectors: int, lead_sectors: int = 0) -> SyncStep:
        """Copy up to `hi_sectors`. md may copy ahead to `lead_sectors`, the next call's limit.
        Raise DriverError on a failure or a stop, and GateShutError if the write gate is closed."""
        array, lo, hi = self._array, self.position_sectors, min(hi_sectors, self._end_sectors)
        self._raise_if_failure_pending()
        self._raise_if_stopped()
        if self._finished or hi <= lo:
            self.position_sectors = at = max(lo, hi)
            return SyncStep(at, 0, 0, self.next_dirty(at))
        end_sectors = self._array_range(lo, hi)[1]
        if self._userspace_copy_members:
            return self._userspace_step(hi, end_sectors)
        planned = self._sectors_to_copy(lo, hi, end_sectors)
        before = (
            self._member_io_sectors()
            if self._io_baseline_sectors is None
            else self._io_baseline_sectors
        )
        slides = hi < lead_sectors and self.next_dirty(lead_sectors) < self._end_sectors
        allowed, uncounted = lead_sectors if slides else hi, 0
        allowed_sectors = self._array_range(lo, allowed)[1]
        self._verify_source_readable(allowed_sectors)
        self._check_write_gate()
        array.bad_blocks.sync_window = self._position_array_sectors, allowed_sectors
        if hi < self._end_sectors:
            self._let_md_copy(hi, allowed)
        elif any(m.entry.replacement for m in self._array.table.recovering_members):
            uncounted = self._finish_replacement(lo)
        else:
            self._run_to_end()
        # Leave out I/O for the next window, or it could hide sectors that md skipped in this one.
        in_lead = self._sectors_copied_ahead(hi, allowed) if slides else 0
        after, copies = self._member_io_sectors(), self._min_members_per_sector()
        self._flush()
        self._raise_if_failure_pending()
        if array.bad_blocks.has_bad_blocks:
            raise DriverError(f"array {array.md.name}: md met a bad sector in the {self.kind}")
        found, unreadable, mismatches = self._findings(end_sectors, allowed_sectors)
        moved = max((after - before) // copies + uncounted - in_lead, 0)
        # Extra I/O is credited to the next window, up to the amount md can have copied ahead.
        lead_max = copies * (allowed_sectors - end_sectors)
        self._io_baseline_sectors = (
            max(before + copies * planned, after - lead_max) if slides else None
        )
        if not all(m.dir.has_iostats for m in self._members_for_io_count()):
            moved = planned  # Without I/O counters, reaching the limit is the only evidence.
        if moved < planned and not array.freezer.md_is_syncing:
            array.bad_blocks.note_early_end(self.kind)
        if array.bitmap.slot is not None and self.kind is not SyncKind.CHECK:
            array.bitmap.slot.mark_copied(self._position_array_sectors, end_sectors)
        self.position_sectors, self._position_array_sectors = hi, end_sectors
        copied, next_dirty = min(moved, planned), self._next_position_to_copy(hi)
        return SyncStep(hi, planned, copied, next_dirty, found, unreadable, mismatches)

    def _findings(
        self, end_sectors: int, allowed_sectors: int
    ) -> tuple[int, Ranges, tuple[Mismatch, ...]]:
        """Return the mismatched sectors, unreadable ranges and mismatches of md's last window."""
        array, counted = self._array, self._new_mismatched_sectors()
        skips = array.md.geometry.level == 10 and self.kind is not SyncKind.RECOVER
        if skips and array.bad_blocks.take_failed_mirror_set():
            self._repeat_up_to_sectors = allowed_sectors
        if self._position_array_sectors >= self._repeat_up_to_sectors:
            return counted, (), self._locate_mismatches(end_sectors) if counted else ()
        _, found, unreadable = self._copy_in_userspace(self._extents_up_to(end_sectors))
        self._raise_if_failure_pending()
        found = max(found, counted) if self.kind is SyncKind.CHECK else found + counted
        return found, unreadable, self._scrub.take_mismatches()

    def _extents_up_to(self, end_sectors: int) -> list[Range]:
        slot, window = self._array.bitmap.slot, (self._position_array_sectors, end_sectors)
        if slot is not None and self.uses_bitmap:
            return list(slot.ranges_to_copy(*window))
        return [window]

    def _locate_mismatches(self, end_sectors: int) -> tuple[Mismatch, ...]:
        """Return the differences that md's check has counted in the current window."""
        if self.kind is not SyncKind.CHECK:
            return ()
        window = self._position_array_sectors, end_sectors
        self._located_windows += 1
        if self._located_windows > LOCATED_WINDOWS_MAX:
            return (Mismatch(*window),)
        self._copy_in_userspace([window])
        self._raise_if_failure_pending()
        return self._scrub.take_mismatches()

    @cached_property
    def _may_overwrite_old_copy(self) -> bool:
        table, is_mirror = self._array.table, self._array.md.geometry.level == 1
        return any(
            m.entry.bitmap_covered
            or (is_mirror and may_hold_old_copy(table, m, self.position_sectors))
            for m in table.recovering_members
        )

    def _verify_source_readable(self, end_sectors: int) -> None:
        """Before md overwrites a former member, raise DriverError if the source is unreadable."""
        array, slot = self._array, self._array.bitmap.slot
        if not self._may_overwrite_old_copy or end_sectors <= self._readable_up_to_sectors:
            return
        window, self._readable_up_to_sectors = (
            (self._readable_up_to_sectors, end_sectors),
            end_sectors,
        )
        spans: Ranges = (window,)
        if slot is not None and self.uses_bitmap:
            spans = union(slot.ranges_to_copy(*window), slot.dirty_ranges(*window))
        if not all(is_readable(array.table, span) for span in spans):
            array.bad_blocks.recovery_source_failed = True
            raise DriverError(f"array {array.md.name}: a read failed in the {self.kind}")

    def _next_position_to_copy(self, position: int) -> int:
        """Return the next position that md will copy. On a degraded array that includes the chunks
        written by this host during the sync, which must count against the window's size limit."""
        array, needed = self._array, self.next_dirty(position)
        if (
            needed == position
            or array.bitmap.slot is None
            or not (array.table.recovering_members or array.table.vacant_roles)
        ):
            return needed
        found = array.bitmap.slot.next_dirty_sector(self._position_array_sectors)
        if found is None:
            return needed
        return min(needed, max(position, array.md.geometry.sync_position(found)))

    def _userspace_step(self, hi: int, end_sectors: int) -> SyncStep:
        slot = self._array.bitmap.slot
        if self._active_devices() != self._userspace_copy_members:
            raise DriverError(
                f"array {self._array.md.name}: the members changed during the {self.kind}"
            )
        extents = self._extents_up_to(end_sectors)
        known_unreadable = self._array.bad_blocks.unreadable  # A commit may add ranges meanwhile.
        if self._thin_copier:
            with self._copying((self._position_array_sectors, end_sectors)):
                unreadable, blank = self._thin_copier.copy(extents, hi)
            copied, found = total_sectors(tuple(extents)), 0
        else:
            (copied, found, unreadable), blank = self._copy_in_userspace(extents), None
        self._raise_if_stopped()
        self._raise_if_failure_pending()
        recovering = bool(self._array.table.recovering_members)
        if recovering and self.kind not in SCRUB_KINDS and difference(unreadable, known_unreadable):
            at = self.position_sectors
            return SyncStep(at, copied, 0, at, unreadable=unreadable)
        partial_repair = recovering and self.kind is SyncKind.REPAIR
        if slot is not None and self.kind is not SyncKind.CHECK and not partial_repair:
            slot.mark_copied(self._position_array_sectors, end_sectors)
        if hi == self._end_sectors:
            self._array.bad_blocks.note_copy_complete(self.kind)
        self.position_sectors, self._position_array_sectors = hi, end_sectors
        mismatches = self._scrub.take_mismatches()
        return SyncStep(
            hi, copied, copied, self.next_dirty(hi), found, unreadable, mismatches, blank
        )

    def _copy_in_userspace(self, extents: Sequence[Range]) -> tuple[int, int, Ranges]:
        """Copy `extents` in user space, with local writes suspended. The other nodes have suspended
        the window."""
        array = self._array
        # A check or repair of a whole array takes hours, so it must not delay writes elsewhere.
        is_scrub = self.kind in SCRUB_KINDS and not array.table.recovering_members
        span = (extents[0][0], extents[-1][1]) if is_scrub else (0, ALL_SECTORS)
        with self._copying(span):
            rules = self._check_may_copy, self.kind, array.bad_blocks.unreadable, self._scrub
            steps = [copy_range(array.table, extent, *rules) for extent in extents]
        copied, found = sum(step[0] for step in steps), sum(step[1] for step in steps)
        return copied, found, union(*(step[2] for step in steps))

    @contextmanager
    def _copying(self, span: Range) -> Iterator[None]:
        """Suspend local writes to `span`, and report a member whose I/O fails, as md would do."""
        array = self._array
        try:
            with array.ranges.also_suspended(span), self._copy_lock:
                # While a failed write is blocked, the member that is read could lack its data.
                self._raise_if_failure_pending()
                yield
        except MemberIoError as error:
            array.failures.report_io_error(error.member)
            raise DriverError(f"array {array.md.name}: the {self.kind}: {error}") from error

    def _check_may_copy(self) -> None:
        self._raise_if_stopped()
        self._check_write_gate()

    def _let_md_copy(self, hi: int, allowed: int) -> None:
        limit, end = self._md_position(hi), self._md_position(self._end_sectors)
        self._array.md.dir.write("sync_max", self._md_position(allowed))
        self._wait_for_md(limit)
        done = self._array.md.dir.sync_completed_sectors
        if done is not None and limit <= done < end:
            return
        self._raise_if_stopped()
        if limit < end and self.next_dirty(hi) < self._end_sectors:
            self._array.bad_blocks.note_early_end(self.kind)
            raise DriverError(
                f"array {self._array.md.name}: md has ended the {self.kind} before {hi}"
            )
        self._finish()

    def _finish_replacement(self, lo: int) -> int:
        """Let md copy most of the last window of a `--replace`, and copy the rest in user space.
        Return the sectors copied in user space that the error gates' I/O counters have missed."""
        array = self._array
        last = self._end_sectors - max(REPLACE_TAIL_SECTORS, array.md.geometry.chunk_sectors)
        if last > lo:
            self._let_md_copy(last, last)
        array.freezer.freeze()
        *_, unreadable = self._copy_in_userspace(
            [array.md.geometry.range_to_suspend(max(lo, last), self._end_sectors)]
        )
        if unreadable:
            # Known bad blocks make the next attempt at this window copy in user space.
            array.bad_blocks.add_to_all_members(unreadable)
        self._finished = True
        return (
            self._end_sectors - max(lo, last)
            if any(m.gate for m in self._members_for_io_count())
            else 0
        )

    def _run_to_end(self) -> None:
        """Let md finish the sync, after which md treats the recovered members as in sync."""
        self._array.md.dir.write("sync_max", "max")
        self._finish()

    def _finish(self) -> None:
        self._wait_for_md(None)
        self._array.freezer.freeze()
        self._finished = True
        self._check_complete()

    def _check_complete(self) -> None:
        array = self._array
        if self.kind in _RESYNC_KINDS:
            complete = array.md.dir.resync_start_sectors is None
        elif self.kind is SyncKind.RECOVER:
            complete = all("in_sync" in m.dir.flags for m in self._array.table.recovering_members)
        else:
            complete = not self._stopping  # md shows an interrupted check or repair as ended.
        if not complete:
            self._finished = False
            raise DriverError(f"array {array.md.name}: md ended the {self.kind} early")
        if self.kind in _RESYNC_KINDS:
            array.takeover.mark_resynced()
        elif self.kind is SyncKind.RECOVER:
            array.takeover.set_full_sync(False)

    def interrupt(self) -> None:
        """Make any running or later `copy_up_to` raise. The caller must still call `stop`."""
        self._stopping = True
        self._array.freezer.freeze()
        # Wait for a user-space copy to end. One that is still draining writes has not taken the
        # lock yet. That is deliberate, as the caller may have to unblock those writes first.
        with self._copy_lock:
            pass

    @property
    def stop_awaits_copy(self) -> bool:
        return self._stopping and self._copy_lock.locked()

    def stop(self) -> None:
        """Stop the sync and freeze the array. Nothing is copied after this returns."""
        self.interrupt()
        if self._array.md.was_stopped_by_others:
            return
        self._array.bad_blocks.clear_sync_read_errors()
        try:
            if self.kind is not SyncKind.RECOVER:
                poison_garbage(self._array, self._check_write_gate)
        except MdclusterError as error:
            _log.error("array %s: cannot mark unreadable sectors: %s", self._array.md.name, error)
        self._array.bad_blocks.sync_window = None
        self._array.freezer.syncing = False
        self._array.reads.apply()

    def next_dirty(self, from_sectors: int) -> int:
        if self._array.bitmap.slot is None or not self.uses_bitmap:
            return min(from_sectors, self._end_sectors)
        return next_dirty(self._array, from_sectors)

    # --- waiting for md -----------------------------------------------------------------------

    def _wait_for_md(self, md_sectors: int | None) -> None:
        """Wait until md's sync has ended, or has reached `md_sectors` if that is not None."""
        path = self._array.md.dir.path / "sync_completed"
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            poller = select.poll()
            poller.register(fd, select.POLLPRI | select.POLLERR)
            began_s = time.monotonic()
            check_s = began_s + FAILURE_CHECK_INTERVAL_S
            while True:
                done = os.pread(fd, 64, 0).split()[0]  # The read also rearms the poll.
                on_the_way = done.isdigit() and (md_sectors is None or int(done) < md_sectors)
                if not on_the_way or self._stopping or time.monotonic() >= check_s:
                    if self._has_reached(md_sectors):
                        return
                    self._raise_if_stopped()
                    self._raise_if_failure_pending()
                    check_s = time.monotonic() + FAILURE_CHECK_INTERVAL_S
                poller.poll(
                    max(
                        POLL_MIN_MS,
                        1000 * min(time.monotonic() - began_s, FAILURE_CHECK_INTERVAL_S),
                    )
                )
        finally:
            os.close(fd)

    def _has_reached(self, md_sectors: int | None) -> bool:
        done = self._array.md.dir.sync_completed_sectors
        running = self._array.md.dir.read("sync_action") == self._action
        if md_sectors is None:
            return not running
        self._raise_if_stopped()
        return not running or (done is not None and done >= md_sectors)

    def _raise_if_stopped(self) -> None:
        if self._stopping:
            raise DriverError(f"array {self._array.md.name}: the {self.kind} was stopped")

    def _raise_if_failure_pending(self) -> None:
        self._array.bad_blocks.clear_sync_read_errors()
        if why := self._array.table.pending_failure():
            raise DriverError(
                f"array {self._array.md.name}: failure pending: copying resumes once every node "
                f"has set the failed member faulty ({why})"
            )

    def _flush(self) -> None:
        if problem := flush_all([member.io_path for member in self._array.table.members_with_role]):
            raise DriverError(f"array {self._array.md.name}: {problem}")

    # --- measuring progress -------------------------------------------------------------------

    def _min_members_per_sector(self) -> int:
        if self.kind is SyncKind.RECOVER:
            return max(1, len(self._array.table.recovering_members))
        geometry = self._array.md.geometry
        return len(self._array.table.members_with_role) if geometry.level == 1 else geometry.copies

    def _new_mismatched_sectors(self) -> int:
        if self.kind not in SCRUB_KINDS:
            return 0
        before = self._mismatched_sectors
        self._mismatched_sectors = self._array.md.mismatched_sectors
        return self._mismatched_sectors - before

    def _member_io_sectors(self) -> int:
        return sum(m.dir.sectors_transferred for m in self._members_for_io_count())

    def _members_for_io_count(self) -> Iterable[AttachedMember]:
        table = self._array.table
        return (
            table.recovering_members if self.kind is SyncKind.RECOVER else table.members_with_role
        )

    def _sectors_to_copy(self, lo: int, hi: int, end_sectors: int) -> int:
        """Return the amount to copy: member sectors in a full recovery, else array sectors."""
        slot = self._array.bitmap.slot
        if slot is not None and self.uses_bitmap:
            return slot.sectors_to_copy(self._position_array_sectors, end_sectors)
        return (
            hi - lo if self.kind is SyncKind.RECOVER else end_sectors - self._position_array_sectors
        )

    def _sectors_copied_ahead(self, hi: int, allowed: int) -> int:
        lo, slot = self._md_position(hi), self._array.bitmap.slot
        done = min(self._array.md.dir.sync_completed_sectors or 0, self._md_position(allowed))
        if done <= lo:
            return 0
        return (
            slot.sectors_to_copy(lo, done) if slot is not None and self.uses_bitmap else done - lo
        )

    def _array_range(self, lo: int, hi: int) -> tuple[int, int]:
        return self._array.md.geometry.range_to_copy(lo, hi)

    def _md_position(self, position: int) -> int:
        """Convert a sync position to md's unit: device sectors for recovery, else array sectors."""
        if self.kind is SyncKind.RECOVER:
            return position
        return self._array_range(0, position)[1]


def next_dirty(array: KernelArray, from_sectors: int) -> int:
    """Return the next sync position that the bitmap marks, or the member size if there is none."""
    size = array.md.geometry.size_sectors
    lo, _ = array.md.geometry.range_to_copy(from_sectors, size)
    found = array.bitmap.slot.next_sector_to_copy(lo) if array.bitmap.slot is not None else None
    return size if found is None else max(from_sectors, array.md.geometry.sync_position(found))
