"""Writes that md blocks after an error, while md itself waits for them. Blocking.

Stopping a sync, and before Linux 6.7 moving a suspended range, waits for such writes under md's
lock. The usual way to unblock them needs that lock, so they are released here without it.
"""

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from mdcluster.core.model import DeviceId
from mdcluster.md.kernel.attached import Attached
from mdcluster.md.kernel.copy import RefusedError, complete, refused_ranges
from mdcluster.md.kernel.state import SAMPLE_GAP_S, TRY_S, ArrayDevice
from mdcluster.md.kernel.table import MemberTable

REFUSED_S: Final = 1.0
"""After which a member that refuses what it lacks is reported anew."""
EXTENTS_SHOWN: Final = 128
"""So many bad extents fit into the page that one read shows, however long their numbers are."""


@dataclass(eq=False)
class BlockedWrites:
    md: ArrayDevice
    table: MemberTable
    _waits: int = 0  # of md, for writes that may have failed
    _may_go: set[DeviceId] = field(default_factory=set)  # whose refused writes may be released
    _lock: threading.Lock = field(default_factory=threading.Lock)

    @contextmanager
    def md_waiting(self) -> Iterator[None]:
        """md may wait within for writes that have failed, and those who release them for md."""
        with self._lock:
            self._waits += 1
        try:
            yield
        finally:
            with self._lock:
                self._waits -= 1
                if not self._waits:
                    self._may_go.clear()

    @property
    def md_waits(self) -> bool:
        return self._waits > 0

    def release(self, failed: Iterable[DeviceId]) -> None:
        """End a wait of md for writes that only these, or last good members, have refused.

        `active` is all that takes no lock of md's. The writes count as done then, if any other
        member in sync has them: one that stays in use gets them first.
        """
        failed = frozenset(failed)
        while self.add_failed(failed):
            if self._may_release():
                time.sleep(SAMPLE_GAP_S)
                if self._waits and self._may_release() and self._have_all(self._refusing_last()):
                    self.md.dir.write("array_state", "active")
            time.sleep(TRY_S)

    def add_failed(self, failed: Iterable[DeviceId]) -> bool:
        """Whether md waits: then also for whoever is at `release` for others of them already."""
        with self._lock:
            if self._waits:
                self._may_go.update(failed)
            return self._waits > 0

    def _may_release(self) -> bool:
        others = [m for m in self.table.members.values() if m.device not in self._may_go]
        # `unblock` of a last good member may be queued behind the step that waits for its writes.
        others = [
            m for m in others if not (self.table.is_last_good(m) or self._failed_on_every_copy(m))
        ]
        return (
            not self.table.refused_by(others)
            and self.md.thread_idle
            and not self.table.writes_in_flight
        )

    def _failed_on_every_copy(self, member: Attached) -> bool:
        """Whether the cluster has failed all its mirrors, and they refused the same writes.

        Such writes end in an error. `release_last_copy` misses them while the commit that fails
        the last mirror is queued behind the step that waits for them.
        """
        groups = [group for group in self.md.geometry.groups if member.entry.role in group]
        refused = refused_ranges(member)
        if len(groups) != 1 or not 0 < len(refused) < EXTENTS_SHOWN:
            return False  # copies at different offsets, or more extents than md shows
        mirrors = [
            m
            for m in self.table.members.values()
            if m is not member and m.entry.role in groups[0] and "in_sync" in m.dir.flags
        ]
        if not mirrors or any(m.device not in self._may_go for m in mirrors):
            return False
        return all(
            any(start <= lo and hi <= end for start, end in ranges)
            for ranges in map(refused_ranges, mirrors)
            for lo, hi in refused
        )

    def release_last_copy(self) -> None:
        """The same for what the last good members have refused: they stay in use, so nobody is to
        be asked."""
        if refusing := self._refusing_last():
            self.release([member.device for member in refusing])

    def _refusing_last(self) -> list[Attached]:
        refusing = [m for m in self.table.members.values() if self.table.refused_by([m])]
        return [m for m in refusing if self.table.is_last_good(m)]

    def _have_all(self, members: Iterable[Attached]) -> bool:
        """Whether these have whatever they refused of data that others have, too."""
        for member in filter(self._shares_data, members):
            extents = member.dir.unacknowledged
            if len(extents) >= EXTENTS_SHOWN:
                return False  # there may be more
            self.complete(member, extents)
        return True

    def _shares_data(self, member: Attached) -> bool:
        """Whether a write that it refuses may be on another member in sync, and count as done."""
        mirrors = (*self.table.in_sync_besides(member), *self.table.outgoing)
        others, role = {m.entry.role for m in mirrors}, member.entry.role
        return any(
            role in group and not group.isdisjoint(others) for group in self.md.geometry.groups
        )

    def complete(self, member: Attached, refused: Iterable[tuple[int, int]]) -> None:
        """Or its writes stay held, and it is reported anew."""
        try:
            complete(self.table, member, refused)
        except RefusedError:
            member.set_changing(True)
            time.sleep(REFUSED_S)
            member.set_changing(False)
            raise
