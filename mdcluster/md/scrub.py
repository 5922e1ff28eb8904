"""The handling of differing copies in a check or repair, for both drivers."""

from collections.abc import Callable, Sequence

from mdcluster.core.model import ranges
from mdcluster.core.model.array import Member, Mismatch, RepairPolicy, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.model.ranges import Ranges
from mdcluster.core.rules._copies.records import Copies
from mdcluster.core.rules._copies.syncs import SyncRules, Versions
from mdcluster.core.rules.sync.mismatches import merged
from mdcluster.md.salvage import SalvageResult, failed_ranges, salvage, sector_versions
from mdcluster.metadata.superblock import SECTOR

SaveOverwritten = Callable[[DeviceId, int, bytes], None]
"""Durably saves a member's data from an array sector on. It blocks, and may raise DriverError."""


class Scrub:
    """One sync's policy for differences, and the differences that it has found."""

    def __init__(
        self, policy: RepairPolicy | None = None, save: SaveOverwritten | None = None
    ) -> None:
        self.policy = policy or RepairPolicy()
        self._save = save if self.policy.saves else None
        self.save_loss: SaveOverwritten = save or (lambda *_: None)
        self._copies: Copies | None = None
        self._found: tuple[Mismatch, ...] = ()

    def _knowing(self, copies: Copies) -> "Scrub":
        self._copies = copies
        return self

    def _rules(self, kind: SyncKind) -> SyncRules:
        return SyncRules(kind, self.policy, self._copies)

    def _compare(self, lo_sectors: int, rows: Sequence[Versions], kind: SyncKind) -> int:
        """Count the copies that differ from the first, as md does. A check also lists them."""
        mismatched = 0
        for sector, row in enumerate(rows, lo_sectors):
            readable = [data for _, data in row if data is not None]
            if readable and (count := len(readable) - readable.count(readable[0])):
                mismatched += count
                if kind is SyncKind.CHECK:
                    self._note(sector, _agreeing_members(*zip(*row, strict=True)))
        self._found = merged(self._found)
        return mismatched

    def merge(
        self,
        lo_sectors: int,
        copies: Sequence[tuple[Member, bytes]],
        kind: SyncKind,
        unit_sectors: int,
        unreadable: Ranges,
    ) -> SalvageResult:
        """Choose the data to keep, as `salvage` does. A check lists the differences. A repair saves
        the data that it is about to overwrite, and so may block."""
        members, data = [member for member, _ in copies], [one for _, one in copies]
        trusted = next((n for n, m in enumerate(members) if m.device == self.policy.trusted), None)
        by_majority = self.policy.by_majority
        result = salvage(
            lo_sectors,
            data,
            kind,
            unit_sectors,
            unreadable,
            by_majority=by_majority,
            trusted=trusted,
        )
        if result.mismatched_sectors and kind is SyncKind.CHECK:
            for sector, versions in sector_versions(lo_sectors, data, unreadable):
                if len(groups := _agreeing_members(members, versions)) > 1:
                    self._note(sector, groups)
            self._found = merged(self._found)
        elif result.mismatched_sectors and self._save:
            for (member, old), spans in zip(copies, result.rewrites_per_copy, strict=True):
                for lo, hi in ranges.difference(spans, failed_ranges(old)):
                    part = old[(lo - lo_sectors) * SECTOR : (hi - lo_sectors) * SECTOR]
                    self._save(member.device, lo, part)
        return result

    def _note(self, sector: int, groups: tuple[tuple[int, ...], ...]) -> None:
        last = self._found[-1] if self._found else None
        if last and (last.hi_sectors, last.groups) == (sector, groups):
            self._found = (*self._found[:-1], Mismatch(last.lo_sectors, sector + 1, groups))
        else:
            self._found += (Mismatch(sector, sector + 1, groups),)

    def take_mismatches(self) -> tuple[Mismatch, ...]:
        """Return the differences that were found since the last call."""
        found, self._found = self._found, ()
        return found


def _agreeing_members(
    members: Sequence[Member], versions: Sequence[bytes | None]
) -> tuple[tuple[int, ...], ...]:
    """Group the members' numbers by equal data, largest group first."""
    groups: dict[bytes, list[int]] = {}
    for member, version in zip(members, versions, strict=True):
        if version is not None:
            groups.setdefault(version, []).append(member.number)
    return tuple(sorted((tuple(sorted(x)) for x in groups.values()), key=lambda x: (-len(x), x)))
