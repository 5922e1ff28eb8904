"""Verification of the sectors that md has rewritten from a mirror after a failed read.

Guarantee: a member stays in use only if each rewritten sector equals a mirror's.

md stops only this host's writes for a rewrite (fix_read_error), so it can undo another
host's write to the very sector that is being read. Each rewrite is therefore compared twice: at
once, and after a repair of its range has drained the writes that other hosts had in flight.

md counts the rewritten sectors in the member's `errors`, and names them in the kernel log. Both
outlive the daemon, and the count is reset last. A rewrite that cannot be located counts as a
difference.

Where a check has found the copies to differ, or a repair has yet to compare them, a distrusted
mirror may differ. If the array was shared, some mirror that md has not rewritten must still be
equal: it would have any lost write. If it was not, no write is lost, so a trusted member stays.
"""

import logging
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.rules.copies.reads import distrusted
from mdcluster.core.rules.copies.records import Copies
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.bad_sectors.locations import pages
from mdcluster.md.kernel.bad_sectors.rewrite_log import LoggedRewrites, logged_rewrites
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.parts.read_errors import kernel_log
from mdcluster.md.kernel.parts.userspace_copy import BadSectorError, read_member
from mdcluster.md.raid import Piece

log = logging.getLogger(__name__)

LOG_DELAY_S: Final = 0.02
"""raid1 counts a rewrite just before it logs it."""
SAMPLE_GAPS_S: Final = (0.0, 0.05, 0.25)
"""A write in flight also makes copies differ, but not with the same data for this long."""
RECHECK_S: Final = 5.0
"""A repair may wait for hours behind another sync, so copies are also compared this often."""
REMEMBERED_MAX: Final = 256
REWRITES_MAX: Final = 20
"""A member with more rewritten ranges in an hour is worn out. That is also md's default limit."""
_HOUR_S: Final = 3600


class _Stage(Enum):
    REPORTED = auto()
    IN_REPAIR = auto()
    DRAINED = auto()


@dataclass(eq=False, slots=True)
class _Rewrite:
    member: AttachedMember
    spans: Ranges
    stage: _Stage = _Stage.REPORTED
    compared_s: float = field(default_factory=time.monotonic)

    @property
    def is_due(self) -> bool:
        return self.stage is _Stage.DRAINED or time.monotonic() >= self.compared_s + RECHECK_S


class Rewrites:
    def __init__(self, array: KernelArray, request_repair: Callable[[Ranges], None]) -> None:
        self._array, self._request_repair = array, request_repair
        self._is_shared = self._was_shared = len(array.md.state.running) > 1
        self._committed = array.md.state
        self._last_records: dict[str, int] = {}  # by a member's kernel name
        self._located: dict[str, int] = {}  # sectors that were logged before they were counted here
        self._compared: dict[AttachedMember, int] = {}  # the part of `errors` that has passed once
        self._undrained: deque[_Rewrite] = deque(maxlen=REMEMBERED_MAX)
        self._rewritten_s: dict[AttachedMember, deque[float]] = {}
        self.diverged: set[AttachedMember] = set()

    def committed(self, state: ArrayState) -> None:
        self._is_shared, self._committed = len(state.running) > 1, state
        self._was_shared |= self._is_shared
        for one in list(self._undrained):
            if ranges.intersection(one.spans, state.suspect_ranges):
                one.stage = _Stage.IN_REPAIR
            elif one.stage is _Stage.IN_REPAIR:
                one.stage = _Stage.DRAINED

    @property
    def is_due(self) -> bool:
        return any(one.is_due for one in list(self._undrained))

    def verify(self) -> None:
        """Add members that differ or are worn out to `diverged`, and reset verified `errors`."""
        members = [m for m in self._array.table.members_with_role if m.gate]
        self.diverged = {m for m in members if m in self.diverged and m.dir.errors}
        self._rewritten_s = {
            m: self._rewritten_s.get(m) or deque(maxlen=REWRITES_MAX + 1) for m in members
        }
        self._compared = {m: min(self._compared.get(m, 0), m.dir.errors) for m in members}
        for one in [one for one in self._undrained if one.is_due]:
            self._compare_again(one, is_in_use=one.member in members)
        for member in members:
            if member.dir.errors and member not in self.diverged and not self._passes(member):
                self._distrust(member)

    def _compare_again(self, one: _Rewrite, *, is_in_use: bool) -> None:
        stage = one.stage
        if is_in_use and self._differs(one.member, one.spans):
            self._distrust(one.member)
        one.compared_s = time.monotonic()
        if stage is _Stage.DRAINED or not is_in_use:
            self._undrained.remove(one)
        elif stage is _Stage.REPORTED:  # The core may have dropped the request.
            self._request_repair(one.spans)

    def _distrust(self, member: AttachedMember) -> None:
        self.diverged.add(member)
        if not member.dir.errors:
            member.dir.write("errors", 1)

    def _passes(self, member: AttachedMember) -> bool:
        counted = member.dir.errors
        if new := counted - self._compared[member]:
            if not self._new_rewrites_pass(member, new):
                return False
            self._compared[member] = counted
        if any(one.member is member for one in self._undrained):
            return True
        self._array.bad_blocks.note_read_errors(member)
        member.dir.write("errors", 0)
        self._compared[member] = 0
        self._array.bad_blocks.counted_in_sync.discard(member)
        return self._new_rewrites_pass(member, 0)  # The reset may have dropped their count.

    def _new_rewrites_pass(self, member: AttachedMember, sectors: int) -> bool:
        bad_blocks, name = self._array.bad_blocks, member.dir.name
        # A sync counts its own rewrites too, without logging them. All writes are suspended there.
        in_sync = bad_blocks.sync_window is not None or member in bad_blocks.counted_in_sync
        logged = self._logged(member)
        located = self._located.get(name, 0) + logged.sectors
        may_hide_a_write = self._is_shared and not logged.is_located
        is_located = not may_hide_a_write and (located >= sectors or in_sync)
        passes = self._is_beyond_doubt(member) or (
            is_located and not self._differs(member, logged.spans)
        )
        self._last_records[name] = logged.last_record
        self._located[name] = max(located - sectors, 0) if passes else 0
        if passes and logged.spans:
            self._note(member, logged)
            return not self._is_worn_out(member)
        return passes

    def _is_worn_out(self, member: AttachedMember) -> bool:
        """Plain md's limit applies wherever plain md has it. The cluster then fails the member."""
        since_s = time.monotonic() - _HOUR_S
        recent = sum(at_s > since_s for at_s in self._rewritten_s[member])
        is_limited = not self._array.reads.ignores_max_read_errors
        return recent > REWRITES_MAX and is_limited and not self._array.table.lacks_redundancy

    def _is_beyond_doubt(self, member: AttachedMember) -> bool:
        copy = None if self._was_shared else Copies(self._committed).get(member.device)
        return copy is not None and copy.is_trusted

    def _note(self, member: AttachedMember, logged: LoggedRewrites) -> None:
        text = "%s could not read %d sectors; md has rewritten them from a mirror"
        log.warning(text, member.path, logged.sectors)
        self._rewritten_s[member].extend(time.monotonic() for _ in logged.spans)
        if self._is_shared:
            self._undrained.append(_Rewrite(member, logged.spans))
            self._request_repair(logged.spans)

    def _logged(self, member: AttachedMember) -> LoggedRewrites:
        time.sleep(LOG_DELAY_S)
        md, after = self._array.md, self._last_records.get(member.dir.name, -1)
        return logged_rewrites(kernel_log(), md.dir.name, md.geometry, member, after)

    def _differs(self, member: AttachedMember, spans: Ranges) -> bool:
        pieces = pages(self._array.md.geometry, spans)
        return any(self._keeps_differing(member, piece) for piece in pieces)

    def _keeps_differing(self, member: AttachedMember, piece: Piece) -> bool:
        offsets = {copy.role: copy.offset_sectors for copy in piece.copies}
        mirrors = [m for m in self._array.table.in_sync_members if m.entry.role in offsets]
        first = None
        for gap_s in SAMPLE_GAPS_S:
            time.sleep(gap_s)
            try:
                own = read_member(member, offsets[member.entry.role], piece.length_sectors)
            except BadSectorError:
                return False
            first, is_equal = first or own, {}
            for mirror in (m for m in mirrors if m is not member):
                with suppress(BadSectorError):  # The member may have the only good copy.
                    data = read_member(mirror, offsets[mirror.entry.role], piece.length_sectors)
                    is_equal[mirror] = data == own
            if all(is_equal.values()) or own != first or self._is_known_damage(piece, is_equal):
                return False
        return True

    def _is_known_damage(self, piece: Piece, is_equal: dict[AttachedMember, bool]) -> bool:
        copies = Copies(self._committed)
        disputed = ranges.union(copies.disputed, copies.unrepaired)
        return (
            ranges.overlaps(disputed, piece.lo_sectors, piece.hi_sectors)
            and {m.device for m in is_equal if not is_equal[m]} <= distrusted(copies)
            and (not self._was_shared or any(is_equal[m] and not m.dir.errors for m in is_equal))
        )
