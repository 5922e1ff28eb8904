"""Unblocking failed writes while md itself is waiting for them.

Stopping a sync waits for such writes under md's lock, and so does moving a suspended range before
Linux 6.7. The usual way to unblock writes needs that lock, so this module takes a lock-free way.
"""

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from mdcluster.core.model.ids import DeviceId
from mdcluster.md.kernel.device.array_device import RECHECK_DELAY_S, ArrayDevice, poll_delays_s
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.parts.userspace_copy import (
    MemberIoError,
    copy_missed_writes,
    failed_write_ranges,
)

FAILURE_REPORT_RETRY_S: Final = 1.0
"""The pause before a member's failure is reported again, if rewriting its failed writes fails."""
EXTENTS_PER_PAGE: Final = 128
"""The number of entries of md's bad block list that always fit into one sysfs read (a page)."""


@dataclass(eq=False)
class BlockedWrites:
    md: ArrayDevice
    table: MemberTable
    _md_wait_count: int = 0  # how many sysfs writes may be stuck in md behind failed writes
    # The cluster has failed these members, so writes that failed only on them may be unblocked.
    _committed_faulty_members: set[DeviceId] = field(default_factory=set)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    @contextmanager
    def md_may_wait_for_writes(self) -> Iterator[None]:
        """Mark a sysfs write during which md may wait for failed writes while it holds its lock."""
        with self._lock:
            self._md_wait_count += 1
        try:
            yield
        finally:
            with self._lock:
                self._md_wait_count -= 1
                if not self._md_wait_count:
                    self._committed_faulty_members.clear()

    @property
    def md_awaits_failed_writes(self) -> bool:
        return self._md_wait_count > 0

    def unblock(self, failed: Iterable[DeviceId]) -> None:
        """End md's wait for writes that failed only on the `failed` members or on an only copy.
        Only writing "active" works without md's lock. md then acknowledges each write that any
        in-sync member has, so a member that stays in use first gets the writes that it missed."""
        failed, delays_s = frozenset(failed), poll_delays_s()
        while self.allow_unblock_for(failed):
            if self._may_unblock():
                time.sleep(RECHECK_DELAY_S)
                if (
                    self._md_wait_count
                    and self._may_unblock()
                    and self._copy_all_missed_writes(self._last_copies_with_errors())
                ):
                    self.md.dir.write("array_state", "active")
                    delays_s = poll_delays_s()
            time.sleep(next(delays_s))

    def allow_unblock_for(self, failed: Iterable[DeviceId]) -> bool:
        """If md may be awaiting failed writes, let `unblock` cover `failed` too and return True."""
        with self._lock:
            if self._md_wait_count:
                self._committed_faulty_members.update(failed)
            return self._md_wait_count > 0

    def _may_unblock(self) -> bool:
        others = [
            m for m in self.table.members.values() if m.device not in self._committed_faulty_members
        ]
        # Ignore errors of a last copy: the `unblock` call for them may be stuck behind md's lock.
        others = [
            m
            for m in others
            if not (self.table.is_last_in_sync_copy(m) or self._failed_on_every_copy(m))
            and (m.gate_holds_io or not self.table.unrepaired_reads(m))
        ]
        return (
            not self.table.pending_failure_of(others)
            and self.md.raid_thread_idle
            and not self.table.writes_in_flight
        )

    def _failed_on_every_copy(self, member: AttachedMember) -> bool:
        """Return whether the writes that failed on `member` also failed on all its mirrors, and the
        cluster has failed those mirrors. Such writes end in an error. `member` is then the last
        copy, but this node may not know yet, as that commit can be stuck behind these writes."""
        groups = [group for group in self.md.geometry.mirror_sets if member.entry.role in group]
        refused = failed_write_ranges(member)
        if len(groups) != 1 or not 0 < len(refused) < EXTENTS_PER_PAGE:
            return False  # Lists cannot be compared if empty, truncated, or at different offsets.
        mirrors = [
            m
            for m in self.table.members.values()
            if m is not member and m.entry.role in groups[0] and "in_sync" in m.dir.flags
        ]
        if not mirrors or any(m.device not in self._committed_faulty_members for m in mirrors):
            return False
        return all(
            any(start <= lo and hi <= end for start, end in ranges)
            for ranges in map(failed_write_ranges, mirrors)
            for lo, hi in refused
        )

    def unblock_last_copy(self) -> None:
        """End md's wait for writes that failed on an only copy. No commit is needed for that."""
        if refusing := self._last_copies_with_errors():
            self.unblock([member.device for member in refusing])

    def _last_copies_with_errors(self) -> list[AttachedMember]:
        refusing = [m for m in self.table.members.values() if self.table.pending_failure_of([m])]
        return [m for m in refusing if self.table.is_last_in_sync_copy(m)]

    def _copy_all_missed_writes(self, members: Iterable[AttachedMember]) -> bool:
        """Copy to these members the writes that they missed. Return False if some may be left."""
        for member in filter(self._has_mirror, members):
            extents = member.dir.unacknowledged_bad_blocks
            if len(extents) >= EXTENTS_PER_PAGE:
                return False  # sysfs may have truncated md's bad block list.
            self.copy_missed_writes(member, extents)
        return True

    def _has_mirror(self, member: AttachedMember) -> bool:
        """Return whether a write that `member` refused may have succeeded on a mirror."""
        mirrors = (
            *self.table.other_in_sync_members(member),
            *self.table.failed_members_with_blocked_writes,
        )
        others, role = {m.entry.role for m in mirrors}, member.entry.role
        return any(
            role in group and not group.isdisjoint(others) for group in self.md.geometry.mirror_sets
        )

    def copy_missed_writes(
        self, member: AttachedMember, refused: Iterable[tuple[int, int]]
    ) -> None:
        """Rewrite the `refused` extents from a mirror. On an error, report the failure again."""
        if self.table.unrepaired_reads(member):
            return  # No write is missing, and the mirror may be gone for good.
        try:
            copy_missed_writes(self.table, member, refused)
        except MemberIoError:
            member.set_in_transition(True)
            time.sleep(FAILURE_REPORT_RETRY_S)
            member.set_in_transition(False)
            raise
