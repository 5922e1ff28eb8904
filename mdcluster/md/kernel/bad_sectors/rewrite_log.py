"""The array sectors that md has rewritten on a member, according to the kernel log.

raid1 logs the member's sector. raid10 logs only an offset in the failed read (raid10.c,
fix_read_error), whose first sector is in an earlier line. Several reads can await their rewrite, so
the offset is applied to every recent one. The kernel limits the rate of those earlier lines. If one
may be missing, the rewrite is not located.
"""

import re
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.ranges import Ranges
from mdcluster.md.kernel.bad_sectors.locations import array_ranges
from mdcluster.md.kernel.device.array_device import DISK_TIMEOUT_S
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.raid import Geometry

RATE_LIMIT_LINES: Final = 10
RATE_LIMIT_S: Final = 5.1
"""All raid10s share the limit of 10 lines in 5 s. The log's clock differs a little from its own."""
_RECORD: Final = re.compile(
    r"[0-7],(?P<number>\d+),(?P<at_us>\d+),[^;]*;md/raid(?P<level>10?):(?P<array>\S+): (?:"
    r"(?P<start>active with)|\S+: rescheduling sector (?P<read>\d+)|"
    r"read error corrected \((?P<length>\d+) sectors at (?P<first>\d+) on (?P<member>\S+)\))"
)


@dataclass
class LoggedRewrites:
    last_record: int
    sectors: int = 0
    spans: Ranges = ()  # For a raid10, these may include sectors near other failed reads.
    is_located: bool = True


def logged_rewrites(
    records: Iterable[str], array: str, geometry: Geometry, member: AttachedMember, after: int
) -> LoggedRewrites:
    """Return the member's rewrites after the record with this number. `array` is a kernel name."""
    found, reads = LoggedRewrites(after), _FailedReads(geometry, member)
    read_times_s: deque[float] = deque(maxlen=RATE_LIMIT_LINES)
    for line in filter(None, map(_RECORD.match, records)):
        at_s, is_own = int(line["at_us"]) / 1e6, line["array"] == array
        if line["read"] and line["level"] == "10":
            read_times_s.append(at_s)
            if is_own:
                reads.add(at_s, int(line["read"]))
            if len(read_times_s) == RATE_LIMIT_LINES and at_s - read_times_s[0] <= RATE_LIMIT_S:
                reads.add(at_s, None)
        elif is_own and line["start"]:  # The earlier records belong to another array of that name.
            found, reads = LoggedRewrites(after), _FailedReads(geometry, member)
        elif is_own and line["member"] == member.dir.name:
            spans = reads.locate(at_s, int(line["first"]), int(line["length"]))
            if int(line["number"]) > after:
                found.last_record = int(line["number"])
                found.sectors += int(line["length"])
                found.spans = ranges.union(found.spans, spans)
                found.is_located &= bool(spans)
    return found


class _FailedReads:
    """The failed reads for which md may still rewrite one member. The member that failed a read
    does not matter, since md also rewrites each further copy that it cannot read."""

    def __init__(self, geometry: Geometry, member: AttachedMember) -> None:
        self._geometry, self._member = geometry, member
        self._starts: list[int | None] = []  # None stands for the reads that were not logged.
        self._last_line_s = 0.0
        self._rewritten_reads = 0  # This is a lower bound: the offsets of one read only grow.
        self._last_offset: int | None = None

    def add(self, at_s: float, start: int | None) -> None:
        if at_s > self._last_line_s + DISK_TIMEOUT_S:
            self._starts, self._rewritten_reads, self._last_offset = [], 0, None
        self._last_line_s = at_s
        if start is None or self._on_member(start, 1):
            self._starts.append(start)

    def locate(self, at_s: float, first: int, length: int) -> Ranges:
        """Return all array sectors that a logged rewrite can mean, or none if they are unknown."""
        if self._geometry.level == 1:
            return array_ranges(self._geometry, self._member, [(first, length)])
        offset = first - self._member.entry.data_offset_sectors
        if self._last_offset is None or offset <= self._last_offset:
            self._rewritten_reads += 1
        self._last_line_s, self._last_offset = at_s, offset
        starts = [start for start in self._starts if start is not None]
        if starts != self._starts or self._rewritten_reads > len(starts):
            return ()
        return ranges.union(*(self._on_member(start + offset, length) for start in set(starts)))

    def _on_member(self, lo: int, length: int) -> Ranges:
        return tuple(
            (piece.lo_sectors, piece.hi_sectors)
            for piece in self._geometry.pieces(lo, min(lo + length, self._geometry.array_sectors))
            if any(copy.role == self._member.entry.role for copy in piece.copies)
        )
