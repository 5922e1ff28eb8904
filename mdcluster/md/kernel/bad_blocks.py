"""Unreadable ranges in md's lists of bad blocks, and what md does about read errors in a sync.

md fails a read of blocks that all members list, and takes a block off the lists when this host
writes it. Nothing else takes one off, short of attaching the member again. Blocking.
"""

from contextlib import suppress
from dataclasses import dataclass

from mdcluster.core import ranges
from mdcluster.core.ranges import Range, Ranges
from mdcluster.md.driver import DriverError
from mdcluster.md.kernel.attached import Attached
from mdcluster.md.kernel.state import ArrayDevice
from mdcluster.md.kernel.table import MemberTable


@dataclass(eq=False)
class BadBlocks:
    md: ArrayDevice
    table: MemberTable
    unreadable: Ranges = ()  # as committed, in sectors of the array
    window: Range | None = None  # which md was allowed to copy last, until its sync is stopped
    suspected: bool = False  # the committed state has sectors to repair
    source_failed: bool = False  # a read ahead of md's recovery has failed

    def set_unreadable(self, unreadable: Ranges) -> None:
        self.avoid(ranges.difference(unreadable, self.unreadable))
        self.unreadable = unreadable

    def avoid(self, spans: Ranges) -> None:
        for member in self._in_use():
            self._acknowledge(member, self._on_member(member, spans))

    def mark(self, member: Attached) -> None:
        """Before md can read from it."""
        self._acknowledge(member, self._on_member(member, self.unreadable))

    @property
    def any(self) -> bool:
        """Then md must not copy: it would skip these blocks, and block the target."""
        return bool(self.unreadable) or any(m.dir.bad_blocks for m in self._in_use())

    def outdated(self) -> list[Attached]:
        """Members on which md avoids blocks that can be read."""
        good = (m for m in self._in_use() if m.good and not m.dir.unacknowledged)
        return [
            m
            for m in good
            if ranges.difference(_ranges(m.dir.bad_blocks), self._on_member(m, self.unreadable))
        ]

    def rewritten(self) -> Ranges:
        """The unreadable ranges that this host has written to."""
        listed = [(m, _ranges(m.dir.bad_blocks)) for m in self._in_use() if m.good]
        return tuple(
            span
            for span in self.unreadable
            if any(ranges.difference(self._on_member(m, (span,)), bad) for m, bad in listed)
        )

    def excuse_sync_errors(self) -> bool:
        """What md does about a bad sector in the window is no failure of a member.

        It repairs the sector from a mirror, and counts that. If it cannot, it blocks the members
        concerned (raid1.c, fix_sync_read_error); the window is then copied again, by us. A failed
        write shows as `write_error`, which is cleared only on a last copy. False: no sync runs.
        """
        window = self.window
        if window is None:
            return False
        for member in self._in_use():
            with suppress(DriverError):  # it is being removed
                # With a limit of 0, md fails a member rather than repair it for an application.
                if member.dir.errors and self.md.dir.read("max_read_errors") == "0":
                    member.dir.write("errors", 0)
                blocked = _ranges(member.dir.unacknowledged)
                was_read = blocked and "write_error" not in member.dir.flags
                if was_read and not self.table.is_last_good(member):
                    in_window = ranges.intersection(blocked, self._on_member(member, (window,)))
                    self._acknowledge(member, in_window)
        return True

    def _in_use(self) -> list[Attached]:
        return [m for m in self.table.members.values() if m.entry.role >= 0 and not m.failed]

    def _on_member(self, member: Attached, spans: Ranges) -> Ranges:
        start = member.entry.data_offset_sectors
        return ranges.union(
            (start + copy.offset_sectors, start + copy.offset_sectors + piece.length_sectors)
            for span in spans
            for piece in self.md.geometry.pieces(*span)
            for copy in piece.copies
            if copy.role == member.entry.role
        )

    @staticmethod
    def _acknowledge(member: Attached, extents: Ranges) -> None:
        for lo, hi in extents:
            member.dir.write("bad_blocks", f"{lo} {hi - lo}")


def _ranges(extents: tuple[tuple[int, int], ...]) -> Ranges:
    return ranges.union((first, first + length) for first, length in extents)
