"""The members that a kernel array reads from, and md's handling of read errors."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Final

from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.reads import Demotions
from mdcluster.md.kernel.device.array_device import ArrayDevice, kernel_version
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.parts.admission import WriteAdmission
from mdcluster.md.kernel.parts.freezer import Freezer
from mdcluster.md.kernel.parts.suspended_ranges import SuspendedRanges

READ_ERRORS_MAX: Final = 2**31 - 1
"""The highest `max_read_errors`. Beyond that limit md would drop a member on this host alone, so
`bad_sectors/rewrites.py` counts the errors instead."""


@dataclass(eq=False)
class ReadPolicy:
    md: ArrayDevice
    table: MemberTable
    admission: WriteAdmission
    ranges: SuspendedRanges
    freezer: Freezer
    pinned: bool = True  # All reads go to one copy.
    avoided_members: frozenset[DeviceId] = frozenset()  # A raid1 reads these only as a last resort.
    blocked: bool = False  # A spectator's read lease has ended, so reads fail (`read_only.py`).
    # A raid1 avoids these even while pinned.
    passed_over: Demotions = field(default_factory=dict)
    # This raid10 cannot pin the reads below md's last sync position (`position.py`).
    has_old_sync_position: bool = field(default=False, init=False)
    _md_runs_sync: bool = field(default=False, init=False)

    def note_md_sync(self) -> None:
        """Record that md itself runs a sync, or has run one for an earlier daemon."""
        self._md_runs_sync = True
        self.has_old_sync_position = self.md.state.level == 10 and kernel_version() < (6, 12)

    def note_rewound(self) -> None:
        self.has_old_sync_position = False
        self.apply()

    def apply(self) -> None:
        """Pin reads to the best in-sync member, or balance them over all members. A raid10 is
        pinned by `resync_start`, above which it reads its first copy (raid10.c, read_balance).
        md owns that value while it runs a sync itself. On Linux 6.12 a raid1 would then read even
        a recovering member (raid1.c, choose_first_rdev), so its other members become write-mostly
        instead. That includes recovering members, which md reads below the recovery position."""
        self.admission.run_or_postpone("pin", self._set_write_mostly)
        self.set_read_error_policy()
        self._md_runs_sync &= self.freezer.syncing
        if not (self.freezer.syncing if self.md.state.level == 1 else self._md_runs_sync):
            pinned = self.pinned and self.md.state.level != 1
            self.md.dir.write("resync_start", 0 if pinned else "none")

    @property
    def is_postponed(self) -> bool:
        return self.admission.is_postponed("pin")

    def _set_write_mostly(self) -> None:
        first = None
        if self.pinned and self.md.state.level == 1:
            members = self.table.members.values()
            good = [m for m in members if m.committed_in_sync and "in_sync" in m.dir.flags]
            first = min(
                good, key=lambda m: (self.passed_over.get(m.device, 0), m.entry.role), default=None
            )
        all_write_mostly = self.uses_failfast
        unwanted = self.avoided_members.union(self.passed_over)
        avoided = unwanted if self.md.state.level == 1 and not self.pinned else ()
        wanted = {
            member: all_write_mostly
            or member.device in avoided
            or (first not in (None, member) and member.entry.role >= 0)
            for member in self.table.members.values()
        }
        changed = any(on != ("write_mostly" in m.dir.flags) for m, on in wanted.items())
        with self.ranges.suspended_if_md_drains() if changed else nullcontext():
            for member, on in wanted.items():
                member.set_flag("writemostly", "write_mostly", on=on)

    @property
    def uses_failfast(self) -> bool:
        """Whether members have md's `failfast` flag, so that even a sync read error fails them."""
        return self.ignores_max_read_errors and not self.md_repairs_reads

    @property
    def md_repairs_reads(self) -> bool:
        """Whether md rewrites a sector after a failed read. Behind error gates that is rare, and
        `bad_sectors/rewrites.py` verifies it. Failing a last copy would make md refuse writes."""
        return all(m.gate for m in self.table.members_with_role) or self.table.lacks_redundancy

    @property
    def ignores_max_read_errors(self) -> bool:
        """Whether this is a raid1 before Linux 6.8, which ignores `max_read_errors`. `failfast` is
        the substitute, but it lets failed writes complete unless the member is write-mostly."""
        return self.md.state.level == 1 and kernel_version() < (6, 8)

    def set_read_error_policy(self) -> None:
        """Without error gates, make a read error fail the member. md would answer each path error
        with a rewrite (raid1.c, fix_read_error), which could undo another host's write."""
        repairs = self.md_repairs_reads
        self.md.dir.write("max_read_errors", READ_ERRORS_MAX if repairs else 0)
        for member in self.table.members.values():
            # A faulty member keeps the `failfast` flag that `_disable_read_repair` has set.
            if not (member.failed and "faulty" in member.dir.flags):
                member.set_flag(
                    "failfast", "failfast", on=self.ignores_max_read_errors and not repairs
                )

    def clear_resync_start(self) -> None:
        """Clear `resync_start`, or md would resync as soon as it is unfrozen (since Linux 6.11,
        before any recovery), and a raid10 would accept no new member (raid10_add_disk)."""
        self.md.dir.write("resync_start", "none")

    @contextmanager
    def resync_start_cleared(self) -> Iterator[None]:
        self.clear_resync_start()
        try:
            yield
        finally:
            self.apply()
