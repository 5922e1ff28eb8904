"""Which members a kernel array reads from, and what md does about a read error. Blocking."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from typing import Final

from mdcluster.core.model import DeviceId
from mdcluster.md.kernel.admission import Admission
from mdcluster.md.kernel.freezer import Freezer
from mdcluster.md.kernel.holds import SuspendedRanges
from mdcluster.md.kernel.state import ArrayDevice, kernel_version
from mdcluster.md.kernel.table import MemberTable

READ_ERRORS_MAX: Final = 20
"""MD_DEFAULT_MAX_CORRECTED_READ_ERRORS of drivers/md/md.c."""


@dataclass(eq=False)
class ReadPolicy:
    md: ArrayDevice
    table: MemberTable
    admission: Admission
    ranges: SuspendedRanges
    freezer: Freezer
    pinned: bool = True
    avoided: frozenset[DeviceId] = frozenset()  # by balanced reads; only a raid1 can
    blocked: bool = False  # see read_only.py

    def apply(self) -> None:
        """Read from the first member in sync only, or from all.

        raid1: the others are write-mostly. (With `resync_start` below the end raid1 reads from the
        first member, too, but Linux 6.12 even if that one is being recovered: raid1.c,
        choose_first_rdev.) Those that recover are avoided as well: the md that copies to one reads
        from it, as far as it has come. raid10: above resync_start the first copy is read (raid10.c,
        read_balance); while a sync runs that is the sync's position.
        """
        self.admission.run_or_postpone("pin", self._avoid_others)
        self.guard_reads()
        if not self.freezer.syncing:
            pinned = self.pinned and self.md.state.level != 1
            self.md.dir.write("resync_start", 0 if pinned else "none")

    def _avoid_others(self) -> None:
        first = None
        if self.pinned and self.md.state.level == 1:
            good = [m for m in self.table.members.values() if m.good and "in_sync" in m.dir.flags]
            first = min(good, key=lambda m: m.entry.role, default=None)
        all_are = self.uses_failfast
        avoided = self.avoided if self.md.state.level == 1 and not self.pinned else ()
        wanted = {
            member: all_are
            or member.device in avoided
            or (first not in (None, member) and member.entry.role >= 0)
            for member in self.table.members.values()
        }
        changed = any(on != ("write_mostly" in m.dir.flags) for m, on in wanted.items())
        with self.ranges.drained() if changed else nullcontext():
            for member, on in wanted.items():
                member.set_flag("writemostly", "write_mostly", on=on)

    @property
    def uses_failfast(self) -> bool:
        """Then md fails a member for a read error even in a sync."""
        return self._one_reader and not self.table.has_single_copy

    @property
    def _one_reader(self) -> bool:
        """A raid1 before Linux 6.8 ignores max_read_errors. `failfast` does the same there, but
        lets failing writes through, unless the member is write-mostly."""
        return self.md.state.level == 1 and kernel_version() < (6, 8)

    def guard_reads(self) -> None:
        """A read error fails the member: md would mend it by writing to it what another one had,
        past the gate (raid1.c, fix_read_error). The last one that has the data is not failed: md
        would then refuse all writes, and there is nothing to mend it with.
        """
        alone = self.table.has_single_copy
        self.md.dir.write("max_read_errors", READ_ERRORS_MAX if alone else 0)
        for member in self.table.members.values():
            if not (member.failed and "faulty" in member.dir.flags):  # see `_forbid_rewrites`
                member.set_flag("failfast", "failfast", on=self._one_reader and not alone)

    def balance(self) -> None:
        """Nothing to be resynced, for md: or it would begin that as soon as it is not frozen, and
        since Linux 6.11 before any recovery; and a raid10 takes no member before (raid10_add_disk).
        """
        self.md.dir.write("resync_start", "none")

    @contextmanager
    def balanced(self) -> Iterator[None]:
        """`balance` within, `apply` behind it."""
        self.balance()
        try:
            yield
        finally:
            self.apply()
