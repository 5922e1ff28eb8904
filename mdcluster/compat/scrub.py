"""The merging of copies, from before `md/_sector_sync.py`."""

from collections.abc import Iterable, Sequence

from mdcluster.core.model import ranges
from mdcluster.core.model.array import SCRUB_KINDS, Member, SyncKind
from mdcluster.core.model.ranges import Ranges
from mdcluster.md.salvage import SalvageResult, failed_ranges, salvage, sector_versions
from mdcluster.md.scrub import Scrub
from mdcluster.metadata.superblock import SECTOR


def merge(
    self: Scrub,
    lo_sectors: int,
    copies: Sequence[tuple[Member, bytes]],
    kind: SyncKind,
    unit_sectors: int,
    unreadable: Ranges,
) -> SalvageResult:
    """Choose the data to keep. A check lists differences, and a repair saves what it overwrites."""
    members, data = [member for member, _ in copies], [one for _, one in copies]
    trusted = next((n for n, m in enumerate(members) if m.device == self.policy.trusted), None)
    read = lo_sectors, data, kind, unit_sectors, unreadable
    result = salvage(*read, by_majority=self.policy.by_majority, trusted=trusted)
    if result.mismatched_sectors and kind is SyncKind.CHECK:
        rows = sector_versions(lo_sectors, data, unreadable)
        self.compare(lo_sectors, [[*zip(members, row, strict=True)] for _, row in rows], kind)
    elif result.mismatched_sectors and self.policy.saves:
        for (member, old), spans in zip(copies, result.rewrites_per_copy, strict=True):
            for lo, hi in ranges.difference(spans, failed_ranges(old)):
                part = old[(lo - lo_sectors) * SECTOR : (hi - lo_sectors) * SECTOR]
                self.save_loss(member.device, lo, part)
    return result


def ranges_for_recovering_member(
    lo_sectors: int, found: SalvageResult, kind: SyncKind, unit_sectors: int
) -> Ranges:
    """Return the ranges to write to a recovering member. A check or repair writes no poison."""
    whole = ((lo_sectors, lo_sectors + len(found.data) // SECTOR),)
    if kind not in SCRUB_KINDS:
        return whole
    return ranges.difference(whole, _align_outward(found.unreadable, lo_sectors, unit_sectors))


def _align_outward(spans: Ranges, origin: int, unit: int) -> Iterable[tuple[int, int]]:
    return ((lo - (lo - origin) % unit, hi + (origin - hi) % unit) for lo, hi in spans)


Scrub.merge = merge  # type: ignore[attr-defined]
