"""The sync of a range with bad sectors or differences, sector by sector, for both drivers."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from mdcluster.core.model import ranges
from mdcluster.core.model.array import SCRUB_KINDS, Member, SyncKind
from mdcluster.core.model.ranges import Range, Ranges
from mdcluster.core.rules.copies.permits import Permit
from mdcluster.core.rules.copies.syncs import DoomedData, permit_after_saving
from mdcluster.md.salvage import PAGE_SECTORS, failed_ranges, poison, sector_versions
from mdcluster.md.scrub import ScrubRun
from mdcluster.metadata.superblock import SECTOR

FOREIGN_PAGES_MIN: Final = 16
"""A disk holds other data if this many used pages differ from the array's, and none is equal."""

_Column = Sequence[bytes | None]
"""One copy's sectors. None stands for a sector that is unreadable, or was not read."""


class Write(NamedTuple):
    copy: int  # an index into the sources, followed by the targets
    offset_sectors: int  # from the start of the range
    data: bytes
    permit: Permit


class SectorPlan(NamedTuple):
    writes: Sequence[Write]
    unreadable: Ranges
    mismatched_sectors: int


class SectorSync:
    """The sync of the array sectors `span`. `listed` are the committed unreadable ranges."""

    def __init__(
        self, scrub: ScrubRun, kind: SyncKind, span: Range, unit_sectors: int, listed: Ranges
    ) -> None:
        self._scrub, self._rules = scrub, scrub.rules(kind)
        self._span, self._unit_sectors, self._listed = span, unit_sectors, listed

    @property
    def needs_target_data(self) -> bool:
        """Whether a recovering member's data may be worth saving."""
        return self._rules.is_disputed(self._span) or ranges.overlaps(self._listed, *self._span)

    def plan(
        self,
        sources: Sequence[tuple[Member, bytes]],
        targets: Sequence[tuple[Member, bytes | None]],
        poisoned: Ranges = (),
    ) -> SectorPlan:
        """Return the writes, after saving what they destroy. This blocks, or raises DriverError.
        Members may also hold poison in the `poisoned` ranges, which are not listed yet."""
        for member, old in targets:
            if old is not None and any(_pages_equal(old, sources[0][1])):
                self._scrub.former_members.add(member.device)
        read = [data for _, data in (*sources, *targets) if data is not None]
        doubtful = ranges.union(self._listed, poisoned, *map(failed_ranges, read))
        if ranges.overlaps(doubtful, *self._span) or any(x != read[0] for _, x in sources):
            return self._plan_by_sector(sources, targets, poisoned)
        save, new = self._scrub.save_loss, sources[0][1]
        writes = [
            Write(index, 0, new, permit_after_saving(self._disputed_losses(*target, new), save))
            for index, target in enumerate(targets, len(sources))
        ]
        return SectorPlan(writes, (), 0)

    def _disputed_losses(
        self, member: Member, old: bytes | None, new: bytes
    ) -> Iterator[DoomedData]:
        """Yield one loss for each disputed range, since every saved file counts towards a limit."""
        is_known, first = self._rules.holds_old_data(member), self._span[0]
        if old is None or old == new or self._is_foreign(member, old, new):
            return
        for lo, hi in ranges.intersection(self._rules.worth_saving(member), (self._span,)):
            starts = range((lo - first) * SECTOR, (hi - first) * SECTOR, SECTOR)
            if found := [at for at in starts if old[at : at + SECTOR] != new[at : at + SECTOR]]:
                data = old[found[0] : found[-1] + SECTOR]
                if is_known or not _is_zero(data):
                    yield DoomedData(member.device, first + found[0] // SECTOR, data)

    def _plan_by_sector(
        self,
        sources: Sequence[tuple[Member, bytes]],
        targets: Sequence[tuple[Member, bytes | None]],
        poisoned: Ranges,
    ) -> SectorPlan:
        rules, lo = self._rules, self._span[0]
        members = [member for member, _ in sources]
        old = [self._column(data, poisoned) for _, data in (*sources, *targets)]
        rows = [
            list(zip(members, row, strict=True)) for row in zip(*old[: len(members)], strict=True)
        ]
        kept = [rules.choose(sector, row) for sector, row in enumerate(rows, lo)]
        lost = ranges.union((n, n + 1) for n, data in enumerate(kept, lo) if data is None)
        is_scrub = rules.kind in SCRUB_KINDS
        mismatched = self._scrub.compare(lo, rows, rules.kind) if is_scrub else 0
        if targets and not is_scrub and ranges.difference(lost, self._listed):
            return SectorPlan((), lost, mismatched)  # Poison must be listed before it is written.
        writes: list[Write] = []
        for index, (member, _) in enumerate((*sources, *targets)):
            own = old[index]
            if index < len(sources):
                pairs = list(zip(own, kept, strict=True))
                new = kept if rules.equalizes else [mine or best for mine, best in pairs]
                changed = self._changed(own, new)
                spans = self._whole_units(changed)
                wanted = (self._span,) if rules.policy.saves else rules.disputed
                losses = self._losses(member, own, new, wanted)
            else:
                new = [
                    rules.choose_for_target(sector, row, member, own[sector - lo])
                    for sector, row in enumerate(rows, lo)
                ]
                spans = ranges.difference([self._span], self._whole_units(lost) if is_scrub else ())
                losses = self._target_losses(member, own, new, spans)
            permit = permit_after_saving(losses, self._scrub.save_loss)
            writes += [Write(index, x[0] - lo, self._joined(new, x), permit) for x in spans]
        return SectorPlan(writes, lost, mismatched)

    def _column(self, data: bytes | None, poisoned: Ranges) -> _Column:
        lo, hi = self._span
        if data is None:
            return [None] * (hi - lo)
        doubtful = ranges.intersection((*self._listed, *poisoned), (self._span,))
        return [one for _, (one,) in sector_versions(lo, [data], doubtful)]

    def _changed(self, old: _Column, new: _Column) -> Ranges:
        numbered = enumerate(zip(old, new, strict=True), self._span[0])
        return ranges.union((n, n + 1) for n, (before, after) in numbered if before != after)

    def _whole_units(self, spans: Ranges) -> Ranges:
        (first, end), unit = self._span, self._unit_sectors
        return ranges.union(
            (lo - (lo - first) % unit, min(hi + (first - hi) % unit, end)) for lo, hi in spans
        )

    def _joined(self, column: _Column, span: Range) -> bytes:
        return b"".join(column[n - self._span[0]] or poison(n, n + 1) for n in range(*span))

    def _losses(
        self, member: Member, old: _Column, new: _Column, wanted: Ranges
    ) -> Iterator[DoomedData]:
        """Yield the overwritten data that is in the `wanted` ranges, or has no other copy."""
        spans = ranges.union(
            (n, n + 1)
            for n, (before, after) in enumerate(zip(old, new, strict=True), self._span[0])
            if before not in (None, after) and (after is None or ranges.overlaps(wanted, n, n + 1))
        )
        return (DoomedData(member.device, span[0], self._joined(old, span)) for span in spans)

    def _target_losses(
        self, member: Member, old: _Column, new: _Column, written: Ranges
    ) -> Iterator[DoomedData]:
        is_known = self._rules.holds_old_data(member)
        if self._is_foreign(member, _zero_filled(old), _zero_filled(new)):
            return
        old = [
            data if ranges.overlaps(written, n, n + 1) else None
            for n, data in enumerate(old, self._span[0])
        ]
        losses = self._losses(member, old, new, self._rules.worth_saving(member))
        yield from (loss for loss in losses if is_known or not _is_zero(loss.data))

    def _is_foreign(self, member: Member, old: bytes, new: bytes) -> bool:
        """A former member can return under a new identity, so only its data can tell. Damage can
        fill a whole range, so equal data in an earlier range counts too."""
        if self._rules.holds_old_data(member) or member.device in self._scrub.former_members:
            return False
        equal = list(_pages_equal(old, new))
        return len(equal) >= FOREIGN_PAGES_MIN and not any(equal)


def _zero_filled(column: _Column) -> bytes:
    return b"".join(data or bytes(SECTOR) for data in column)


def _is_zero(data: bytes) -> bool:
    return data == bytes(len(data))


def _pages_equal(old: bytes, new: bytes) -> Iterator[bool]:
    """Compare the first sector of each page that both copies use."""
    firsts = (slice(at, at + SECTOR) for at in range(0, len(new), PAGE_SECTORS * SECTOR))
    return (old[x] == new[x] for x in firsts if not (_is_zero(old[x]) or _is_zero(new[x])))
