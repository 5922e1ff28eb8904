"""What a sync may overwrite, with which data, and what it must save first.

* Every kind of sync takes a trusted copy first, and a copy that pinned reads pass over last.
* Sectors are disputed if a check has listed them, or an unfinished repair has yet to reach them.
  Only undisputed sectors are copied blindly, and md copies only if the first member is the source.
* An outvoted copy is a source only where no other copy can be read.
* A repair of bad sectors rewrites nothing that it can read.
* Data is saved before it is overwritten if it is disputed, or if no source can supply the sector.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from mdcluster.core.model import ranges
from mdcluster.core.model.array import ArrayState, Member, MemberState, RepairPolicy, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.copies.reads import Demotions, distrusted, passed_over
from mdcluster.core.rules.copies.records import Content, Copies
from mdcluster.core.rules.geometry import mirror_sets, range_to_suspend, resync_sources

GUARDED_MAX_SECTORS: Final = 64 * 2048
"""Larger differences, as after `--assume-clean`, must not keep an array from recovering."""
REPLACES_NO_DATA: Final = Permit("the sectors hold garbage, or a write to them has failed")

Versions = Sequence[tuple[Member, bytes | None]]
"""One sector's data on each of these members. None means that it cannot be read."""


class DoomedData(NamedTuple):
    """A member's data, from an array sector on, that a write is about to destroy."""

    device: DeviceId
    lo_sectors: int
    data: bytes


@dataclass(frozen=True)
class SyncRules:
    kind: SyncKind
    policy: RepairPolicy
    copies: Copies | None  # None if nothing is known about the members

    @property
    def is_for_bad_sectors(self) -> bool:
        sync = self.copies.state.sync if self.copies else None
        return self.kind is SyncKind.REPAIR and sync is not None and bool(sync.span)

    @property
    def equalizes(self) -> bool:
        """Whether the sync overwrites readable data of in-sync members."""
        return self.kind not in (SyncKind.CHECK, SyncKind.RECOVER) and not self.is_for_bad_sectors

    @cached_property
    def _passed_over(self) -> Demotions:
        return passed_over(self.copies) if self.copies else {}

    def rank(self, source: Member) -> tuple[bool, int]:
        """Return the key that sorts the best source first. Equal sources stay in md's order."""
        return not self._is_trusted(source), self._passed_over.get(source.device, 0)

    def _is_trusted(self, member: Member) -> bool:
        copy = self.copies.get(member.device) if self.copies else None
        return member.device == self.policy.trusted or bool(copy and copy.is_trusted)

    @cached_property
    def disputed(self) -> Ranges:
        if self.copies is None or (self.kind is SyncKind.RECOVER and self._has_no_choice):
            return self._listed
        return ranges.union(self._listed, self.copies.unrepaired)

    @property
    def _has_no_choice(self) -> bool:
        """Whether a recovery overwrites no trusted data, and cannot change a majority."""
        assert self.copies is not None
        state = self.copies.state
        sets = mirror_sets(state.level, state.layout, state.raid_disks)
        targets = (m for m in state.members if m.state is MemberState.RECOVERING)
        is_at_risk = any(map(self.copies.may_be_trusted, targets))
        return not is_at_risk and all(len(roles) <= 2 for roles in sets)

    def _recovers_trusted(self, state: ArrayState) -> bool:
        return any(self._is_trusted(m) for m in state.writable if m not in state.in_sync)

    @cached_property
    def _voted(self) -> Ranges:
        """The sectors in which a recovery votes. Where a resync or the repair after a crash is due,
        an unlisted difference may be a torn write, and the target needs the data that was read."""
        if self.copies is None:
            return ()
        state = self.copies.state
        due = (x for x in (state.resync_sectors, state.repair_sectors) if x is not None)
        torn = ranges.union(range_to_suspend(state, lo, state.size_sectors) for lo in due)
        return ranges.union(self._listed, ranges.difference(self.disputed, torn))

    def worth_saving(self, target: Member) -> Ranges:
        """Return where a recovering member's data may be the best, rather than just outdated."""
        return self.disputed if self.copies and self.copies.may_be_trusted(target) else self._listed

    @cached_property
    def _listed(self) -> Ranges:
        """The mismatches that get a closer look, which is too slow if much of an array differs."""
        if (copies := self.copies) is None:
            return ()
        if self.kind is SyncKind.CHECK:
            is_wide = ranges.total_sectors(copies.disputed) > GUARDED_MAX_SECTORS
            return () if is_wide else copies.disputed
        if copies.state.mismatched_sectors <= GUARDED_MAX_SECTORS:
            return copies.disputed
        known = ranges.union(guarded_ranges(copies), *(copy.outvoted for copy in copies))
        return ranges.intersection(known, copies.disputed)

    def is_disputed(self, span: Range) -> bool:
        return ranges.overlaps(self.disputed, *span)

    def holds_old_data(self, member: Member) -> bool:
        copy = self.copies.get(member.device) if self.copies else None
        return copy is not None and (copy.content is Content.OLD or copy.is_trusted)

    def permit_copy(self, span: Range) -> Permit | None:
        """Permit copying the source of the best `rank` over the others, without a look at them."""
        return None if self.is_disputed(span) else Permit(span)

    def permit_copy_of_first(self, span: Range) -> Permit | None:
        """Permit md's own sync, which knows no other source than the first member. A raid10 cannot
        pin reads during that sync, so its applications would read a distrusted member."""
        if self.copies and self.copies.state.level == 10 and distrusted(self.copies):
            return None
        firsts = resync_sources(self.copies.state) if self.copies else frozenset()
        is_wrong = self.kind is not SyncKind.CHECK and not firsts.isdisjoint(self._passed_over)
        return None if is_wrong else self.permit_copy(span)

    def permit_filling_blank_members(self) -> Permit | None:
        """Permit a blind recovery from the only member, as there is then nothing to choose."""
        if self.copies is None or self._recovers_trusted(self.copies.state):
            return None
        is_alone = len(self.copies.state.in_sync) == 1
        return Permit(self) if is_alone and self.kind is SyncKind.RECOVER else None

    def choose(self, sector: int, sources: Versions) -> bytes | None:
        """Return the data that in-sync members get, or None if no source can supply the sector."""
        if self._passed_over:
            sources = sorted(sources, key=lambda one: self.rank(one[0]))
        # A check only fills bad sectors, and must not add a copy to a minority.
        by_majority = self.policy.by_majority or self.kind is SyncKind.CHECK
        return self._best(sector, sources, by_majority=by_majority)

    def choose_for_target(
        self, sector: int, sources: Versions, target: Member, old: bytes | None
    ) -> bytes | None:
        """Return the data for a recovering member, which has `old` there.

        In a tie it keeps its own side, or that of the member it replaces, so that the recovery
        gives no side a majority. An old version that no source shares may be outdated. A source
        that is outvoted elsewhere loses the tie, since a full list does not name all its damage.
        """
        if self.equalizes or not ranges.overlaps(self._voted, sector, sector + 1):
            return self.choose(sector, sources)
        ordered = sorted(sources, key=lambda one: (one[0].role != target.role, one[1] != old))
        ordered.sort(key=lambda one: one[1] != old and self._has_lost_a_vote(one[0]))
        return self._best(sector, ordered, by_majority=True)

    def _best(self, sector: int, sources: Versions, *, by_majority: bool) -> bytes | None:
        readable = [(member, data) for member, data in sources if data is not None]
        every = [data for _, data in readable]
        if len(set(every)) < 2:
            return every[0] if every else None
        trusted = [data for member, data in readable if self._is_trusted(member)]
        sound = [data for member, data in readable if not self._is_outvoted(member, sector)]
        best = trusted or sound or every
        # Among equally common versions, `max` returns the first.
        return max(best, key=lambda x: (best.count(x), every.count(x))) if by_majority else best[0]

    def _has_lost_a_vote(self, member: Member) -> bool:
        copy = self.copies.get(member.device) if self.copies else None
        return copy is not None and bool(copy.outvoted)

    def _is_outvoted(self, member: Member, sector: int) -> bool:
        copy = self.copies.get(member.device) if self.copies else None
        return copy is not None and ranges.overlaps(copy.outvoted, sector, sector + 1)


def permit_after_saving(
    losses: Iterable[DoomedData], save: Callable[[DeviceId, int, bytes], None]
) -> Permit:
    """Permit the writes that cause these losses. `save` raises if the writes must wait."""
    for loss in losses:
        save(*loss)
    return Permit(losses)


def guarded_ranges(copies: Copies) -> Ranges:
    """Return the sectors for which a sync waits if there is no room to save their data."""
    guarded, room_sectors = [*copies.state.unreadable], GUARDED_MAX_SECTORS
    for lo, hi in sorted(copies.disputed, key=lambda span: span[1] - span[0]):
        if (room_sectors := room_sectors - (hi - lo)) >= 0:
            guarded.append((lo, hi))
    return ranges.union(guarded)
