"""The failed reads that md could not repair, which the cluster must list as unreadable.

If every copy fails, md records a bad block. If there is only one copy, md passes the error on in
silence (raid1.c, raid1_end_read_request), and only the block layer logs it. That record is a hint:
it is confirmed by a read, and a lost one is made up for by the next failed read.
"""

import re
import time
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import product
from typing import Final

from mdcluster.core.backoff import doubled
from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.core.rules.sync.bad_sectors import ranges_to_retry, scrub_gives_way
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.bad_sectors.locations import array_ranges, devices_below, pages
from mdcluster.md.kernel.bad_sectors.read_back import PageContent, page_content
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.parts.read_errors import ASSUMED_READ_SECTORS
from mdcluster.md.kernel.parts.userspace_copy import BadSectorError, read_member, split_pieces
from mdcluster.md.kernel.poll_thread import FailedRead
from mdcluster.md.raid import Piece

OWN_RECORD_DELAY_S: Final = 0.1
"""The longest time from a failed read by the daemon until its line in the kernel log is seen."""
PROBE_PAUSE_MIN_S: Final = 1.0
PROBE_PAUSE_FACTOR: Final = 30
"""A disk can take seconds to fail a read, so the pause is this many times a probe's duration."""
REREAD_MIN_S: Final = 10.0
REREAD_MAX_S: Final = 3600.0
_NVME_PATH: Final = re.compile(r"^(nvme\d+)c\d+")


def acknowledge_unrepaired(array: KernelArray) -> Ranges:
    """Acknowledge the bad blocks that reads have left in md's lists, and return their sectors."""
    found: Ranges = ()
    for member in array.table.members_with_role:
        if extents := array.table.unrepaired_reads(member):
            if not array.md.raid_thread_idle:
                continue  # Until md has retried the read, the entry keeps suspended ranges still.
            array.blocked_writes.unblock(())  # md may hold its lock until writes go on.
            for first, length in extents:
                member.dir.write("bad_blocks", f"{first} {length}")
            found = ranges.union(found, array_ranges(array.md.geometry, member, extents))
            array.bad_blocks.note_failed_reads(found)
    return found


def confirmed_on_last_copies(array: KernelArray, logged: Iterable[FailedRead]) -> Ranges:
    """Return array sectors around the logged reads that still fail, and are not listed yet."""
    found: Ranges = ()
    for member in filter(array.table.is_last_in_sync_copy, array.table.in_sync_members):
        major, minor = member.disk_number
        starts = dict(devices_below(array.md.root / f"dev/block/{major}:{minor}"))
        time.sleep(OWN_RECORD_DELAY_S)
        # A repair's own failed reads must not lead to the next repair.
        since_s = member.own_read_failed_s + OWN_RECORD_DELAY_S
        extents = {
            ((one.sector - starts[name]) // 8 * 8, ASSUMED_READ_SECTORS)
            for one in logged
            if one.at_s > since_s and (name := _NVME_PATH.sub(r"\1", one.device)) in starts
        }
        spans = array_ranges(array.md.geometry, member, extents)
        found = ranges.union(found, _unreadable_pieces(array, member, spans))
    if found:
        array.bad_blocks.failed_reads += 1
    return found


def _unreadable_pieces(
    array: KernelArray, member: AttachedMember, spans: Ranges
) -> Iterator[Range]:
    for span in ranges.difference(spans, array.bad_blocks.unreadable):
        for piece in split_pieces(array.md.geometry.pieces(*span)):
            at = next(x.offset_sectors for x in piece.copies if x.role == member.entry.role)
            try:
                read_member(member, at, piece.length_sectors)
            except BadSectorError:
                yield piece.lo_sectors, piece.hi_sectors


class RewriteReports:
    """Holds back reports of rewritten sectors while their repair is pending. Each report would
    restart that repair, which would then never end on a busy array."""

    def __init__(self, committed: ArrayState) -> None:
        self.committed = committed
        self._held: Ranges = ()

    def take_due(self, found: Ranges) -> Ranges:
        state = self.committed
        listed = ranges.intersection(ranges.union(found, self._held), state.unreadable)
        pending = () if scrub_gives_way(state) else state.suspect_ranges
        self._held = ranges.intersection(listed, pending)
        return ranges.difference(listed, self._held)


class RewriteProbe:
    """A test for listed sectors that hold data again, although md's lists do not show that.

    Sectors without an entry are read whenever this host has written. All listed sectors are read at
    growing intervals, because a disk can heal, and a host can die before it reports its write."""

    def __init__(self, array: KernelArray) -> None:
        self._array = array
        self._inputs: tuple[int | None, list[Ranges]] = (None, [])
        self._pages: deque[tuple[AttachedMember, Piece]] = deque()
        self._due_s = 0.0
        self.reports = RewriteReports(array.md.state)
        self._reread_after(REREAD_MIN_S)

    def committed(self, state: ArrayState) -> None:
        before, self.reports.committed = self.reports.committed, state
        if (before.unreadable, before.running) != (state.unreadable, state.running):
            self._reread_after(REREAD_MIN_S)

    def _reread_after(self, interval_s: float) -> None:
        self._interval_s, self._reread_s = interval_s, time.monotonic() + interval_s

    @property
    def is_due(self) -> bool:
        return bool(self._array.bad_blocks.unreadable) and time.monotonic() >= self._due_s

    def readable_again(self) -> Ranges:
        began_s, found = time.monotonic(), []
        self._due_s = began_s + PROBE_PAUSE_MIN_S
        self._pages = self._pages or deque(self._pages_to_probe())
        while self._pages and time.monotonic() < self._due_s:
            member, page = self._pages.popleft()
            if member not in self._array.table.in_sync_members:
                continue
            span, content = (page.lo_sectors, page.hi_sectors), page_content(member, page)
            if content is PageContent.DATA:
                found.append(span)
            elif content is PageContent.POISON and ranges.overlaps(member.unmarked, *span):
                self._array.bad_blocks.add_to_all_members((span,))
                member.unmarked = ranges.difference(member.unmarked, (span,))
        self._due_s += (time.monotonic() - began_s) * PROBE_PAUSE_FACTOR
        return self.reports.take_due(ranges.union(found))

    def _pages_to_probe(self) -> Iterator[tuple[AttachedMember, Piece]]:
        table, before = self._array.table, self._inputs
        members = [member for member in table.in_sync_members if member.unmarked]
        members = list(filter(table.is_last_in_sync_copy, members))
        self._inputs = self._array.md.dir.write_count, [m.unmarked for m in members]
        if time.monotonic() >= self._reread_s:
            self._reread_after(doubled(self._interval_s, REREAD_MAX_S))
            listed = ranges_to_retry(self.reports.committed)
            yield from product(table.in_sync_members, pages(table.geometry, listed))
        elif self._inputs != before or before[0] is None:
            yield from ((m, page) for m in members for page in pages(table.geometry, m.unmarked))
