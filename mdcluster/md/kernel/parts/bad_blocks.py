"""Unreadable ranges in md's bad block lists, and read errors during a sync.

md fails a read of a block that all members list. It removes a block from the lists when this host
writes the block. The only other way to remove an entry is to attach the member again.

A last copy cannot be attached again, so its entries stay until the array restarts on this host.

Entries keep md from reading poison. They also hide a sector that has healed or been rewritten, so
an in-sync member gets none in two cases:

* It has just returned data from the sector, and no poison. A repair takes a sector off the
  committed list on the same evidence, and only a member that is not in sync gets poison there.
* It is a last copy, and the sector has just become unreadable. The disk then fails the reads by
  itself. A recovery writes poison only after every host has listed the sector. Poison that replaces
  md's garbage comes earlier; its host notes it as `poisoned`, and `RewriteProbe` tells the others.

A sector that cannot be read at the array's start may hold poison, so it does get an entry.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from mdcluster.core.model import ranges
from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.core.rules.sync.bad_sectors import ranges_to_retry
from mdcluster.md.kernel.bad_sectors.locations import array_ranges
from mdcluster.md.kernel.bad_sectors.read_back import ReadBack
from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.results import DriverError


@dataclass(eq=False)
class BadBlocks:
    md: ArrayDevice
    table: MemberTable
    unreadable: Ranges = ()  # the array sectors that no member can supply, as of the last commit
    sync_window: Range | None = None  # the range that md may copy now; None if no sync runs
    repair_pending: bool = False  # The committed state lists sectors that need a repair.
    recovery_source_failed: bool = False  # A trial read of a recovery's source has failed.
    # The members whose `errors` may come from a sync that has ended.
    counted_in_sync: set[AttachedMember] = field(default_factory=set, init=False)
    _roles_with_sync_errors: set[int] = field(default_factory=set, init=False)
    md_aborted_scrub: bool = field(default=False, init=False)
    # After that, md gives these spares no role until they are attached again (`recovery_disabled`).
    disabled_spares: tuple[AttachedMember, ...] = field(default=(), init=False)
    _read_back: ReadBack = field(default_factory=ReadBack, init=False)
    _unlisted: Ranges = field(default=(), init=False)  # sectors that have become readable again
    failed_reads: int = field(default=0, init=False)  # the confirmed read errors of a last copy
    # The members on which the last probe has found data behind an entry.
    hiding_members: frozenset[DeviceId] = field(default=frozenset(), init=False)
    _not_retried: Ranges = field(default=(), init=False)
    _uncovered: dict[DeviceId, Ranges] = field(default_factory=dict, init=False)

    def committed(self, state: ArrayState) -> None:
        self.repair_pending = bool(state.suspect_ranges)
        self._not_retried = ranges.difference(state.unreadable, ranges_to_retry(state))

    def inherit(self) -> None:
        """Read md's lists back. The next commit adds the entries that they lack."""
        entries = ranges.union(*map(self._entries, self.table.in_sync_members))
        self._unlisted, self.unreadable = ranges.difference(entries, self.unreadable), ()

    def note_failed_reads(self, spans: Ranges) -> None:
        """Note md's own entries. Their sectors may heal before the cluster has listed them."""
        self._unlisted = ranges.union(self._unlisted, ranges.difference(spans, self.unreadable))
        self.repair_pending = True

    def note_early_end(self, kind: SyncKind) -> None:
        if kind in SCRUB_KINDS:
            self.md_aborted_scrub = True
            self.disabled_spares = tuple(m for m in self.table.members.values() if m.entry.role < 0)

    def note_copy_complete(self, kind: SyncKind) -> None:
        self.md_aborted_scrub = False
        self.recovery_source_failed &= kind is not SyncKind.RECOVER

    def set_unreadable(self, unreadable: Ranges) -> None:
        added, self._read_back = ranges.difference(unreadable, self.unreadable), ReadBack()
        for member in self.table.members_with_role:
            if self._is_only_copy(member) and not member.poisoned:
                member.unmarked = ranges.union(member.unmarked, self._without_entry(member, added))
            else:
                self._add_unless_readable(member, added)
            member.unmarked = ranges.intersection(member.unmarked, unreadable)
            member.poisoned = ranges.difference(member.poisoned, unreadable)
        self._unlisted = ranges.difference(
            ranges.union(self._unlisted, self.unreadable), unreadable
        )
        self.unreadable = unreadable

    def _entries(self, member: AttachedMember) -> Ranges:
        return array_ranges(self.md.geometry, member, member.dir.bad_blocks)

    def fails_reads_of(self, member: AttachedMember) -> bool:
        """Return whether md lists some of this member's bad blocks on every copy in sync."""
        spans = self._entries(member)
        for other in self.table.in_sync_members:
            own = self._to_device_sectors(other, spans)
            unlisted = ranges.difference(own, _extents_to_ranges(other.dir.bad_blocks))
            extents = ((lo, hi - lo) for lo, hi in unlisted)
            spans = ranges.difference(spans, array_ranges(self.md.geometry, other, extents))
        return bool(spans)

    def lists_poison_of(self, member: AttachedMember, mirror: AttachedMember) -> bool:
        """Return whether the member has each entry behind which the mirror may hold poison."""
        listed = ranges.intersection(self._entries(mirror), self.unreadable)
        return not self._without_entry(member, listed)

    def _without_entry(self, member: AttachedMember, spans: Ranges) -> Ranges:
        return ranges.difference(spans, self._entries(member)) if spans else ()

    def _add_unless_readable(self, member: AttachedMember, spans: Ranges) -> None:
        if member.committed_in_sync:
            missing = self._without_entry(member, spans)
            good = self._read_back.sectors_with_data(self.md.geometry, member, missing)
            spans = ranges.difference(spans, good)
        self._add_acknowledged_blocks(member, self._to_device_sectors(member, spans))

    def _is_only_copy(self, member: AttachedMember) -> bool:
        return member.gate is not None and self.table.is_last_in_sync_copy(member)

    @property
    def hides_rewritten_sectors(self) -> bool:
        """Whether a last copy still lists sectors that have healed or been rewritten."""
        return bool(self._unlisted and not self.repair_pending) and any(
            ranges.intersection(
                _extents_to_ranges(m.dir.bad_blocks), self._to_device_sectors(m, self._unlisted)
            )
            for m in filter(self.table.is_last_in_sync_copy, self.table.in_sync_members)
        )

    def add_to_all_members(self, spans: Ranges) -> None:
        for member in self.table.members_with_role:
            self._add_acknowledged_blocks(member, self._to_device_sectors(member, spans))

    def add_to_member(self, member: AttachedMember) -> None:
        """Add the unreadable ranges to a new member's bad blocks, before md can read the member."""
        uncovered = self._uncovered.get(member.device, ())
        self._add_unless_readable(member, ranges.difference(self.unreadable, uncovered))

    @property
    def has_bad_blocks(self) -> bool:
        """md must not sync with bad blocks, as it would skip them and block the target member."""
        return bool(self.unreadable) or any(m.dir.bad_blocks for m in self.table.members_with_role)

    @property
    def may_have_entries(self) -> bool:
        with suppress(DriverError):  # A member is being removed.
            return any(m.dir.bad_blocks for m in self.table.in_sync_members)
        return True

    def hidden_data(self, member: AttachedMember) -> Ranges:
        """Return the sectors with data that the member would supply if it were attached again."""
        if self.table.is_last_in_sync_copy(member) or member not in self._members_to_clear():
            return ()
        entries = ranges.difference(self._entries(member), self._not_retried)
        return ReadBack().sectors_with_data(self.md.geometry, member, entries)

    @contextmanager
    def without_entries(self, member: AttachedMember, spans: Ranges) -> Iterator[None]:
        """While the member is attached again, give it no entries for `spans`, nor for listed
        sectors that it supplies already. There may be no time to read those back."""
        supplied = ranges.difference(self._without_entry(member, self.unreadable), member.unmarked)
        self._uncovered = {member.device: ranges.union(spans, supplied)}
        try:
            yield
        finally:
            self._uncovered = {}

    def _members_to_clear(self) -> list[AttachedMember]:
        """Return the members that may lose their entries now."""
        poisoned = (m for m in self.table.members_with_role if m.poisoned)
        if any(ranges.intersection(m.poisoned, self._entries(m)) for m in poisoned):
            return []  # Until a commit lists that poison, only these entries keep it from readers.
        in_sync = (m for m in self.table.members_with_role if m.committed_in_sync)
        return [m for m in in_sync if not m.dir.unacknowledged_bad_blocks]

    def members_with_stale_entries(self) -> list[AttachedMember]:
        """Return the members whose bad block lists include blocks that are readable again."""
        return [
            m
            for m in self._members_to_clear()
            if ranges.difference(
                _extents_to_ranges(m.dir.bad_blocks), self._to_device_sectors(m, self.unreadable)
            )
        ]

    def rewritten_bad_ranges(self) -> Ranges:
        listed = [
            (
                m,
                ranges.union(
                    _extents_to_ranges(m.dir.bad_blocks), self._to_device_sectors(m, m.unmarked)
                ),
            )
            for m in self.table.members_with_role
            if m.committed_in_sync
        ]
        return tuple(
            span
            for span in self.unreadable
            if any(ranges.difference(self._to_device_sectors(m, (span,)), bad) for m, bad in listed)
        )

    def note_read_errors(self, member: AttachedMember) -> None:
        """Call this before the member's `errors` is reset."""
        if self.sync_window is not None:
            self._roles_with_sync_errors.add(member.entry.role)

    def take_failed_mirror_set(self) -> bool:
        """Return whether all copies of some data have had read errors in md's syncs, since this
        last returned True."""
        failed = any(x <= self._roles_with_sync_errors for x in self.md.geometry.mirror_sets)
        if failed:
            self._roles_with_sync_errors.clear()
        return failed

    def clear_sync_read_errors(self) -> bool:
        """Reset md's error records for bad sectors in the sync window, so that they fail no member.
        md repairs such a sector from a mirror and counts it in `errors`. If the repair fails, md
        blocks the members concerned (raid1.c, fix_sync_read_error), and the driver copies the
        window again. A failed write still shows as `write_error`. Return whether a sync runs."""
        window = self.sync_window
        if window is None:
            return False
        for member in self.table.members_with_role:
            with suppress(DriverError):  # The member is being removed.
                # md repairs no application read of a last copy, or with `max_read_errors` at 0.
                # The count then comes from the sync (raid10.c, __end_sync_read), and is harmless.
                if errors := member.dir.errors:
                    self.note_read_errors(member)
                if errors and (
                    self.md.dir.read("max_read_errors") == "0"
                    or self.table.is_last_in_sync_copy(member)
                ):
                    member.dir.write("errors", 0)
                elif errors:
                    self.counted_in_sync.add(member)
                blocked = _extents_to_ranges(member.dir.unacknowledged_bad_blocks)
                if blocked and "write_error" not in member.dir.flags:
                    in_window = ranges.intersection(
                        blocked, self._to_device_sectors(member, (window,))
                    )
                    self._add_acknowledged_blocks(member, in_window)
        return True

    def _to_device_sectors(self, member: AttachedMember, spans: Ranges) -> Ranges:
        start = member.entry.data_offset_sectors
        return ranges.union(
            (start + copy.offset_sectors, start + copy.offset_sectors + piece.length_sectors)
            for span in spans
            for piece in self.md.geometry.pieces(*span)
            for copy in piece.copies
            if copy.role == member.entry.role
        )

    @staticmethod
    def _add_acknowledged_blocks(member: AttachedMember, extents: Ranges) -> None:
        for lo, hi in extents:
            member.dir.write("bad_blocks", f"{lo} {hi - lo}")


def _extents_to_ranges(extents: tuple[tuple[int, int], ...]) -> Ranges:
    return ranges.union((first, first + length) for first, length in extents)
