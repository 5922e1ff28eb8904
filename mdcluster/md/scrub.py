"""The handling of differing copies in a check or repair, for both drivers."""

from collections.abc import Callable, Sequence

from mdcluster.core.model.array import Member, Mismatch, RepairPolicy, SyncKind
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.copies.syncs import SyncRules, Versions
from mdcluster.core.rules.sync.mismatches import merged
from mdcluster.md.thin.map_policy import MapPolicy

SaveOverwritten = Callable[[DeviceId, int, bytes], None]
"""Durably saves a member's data from an array sector on. It blocks, and may raise DriverError."""


class ScrubRun:
    """One sync's policies for differences and blank space, and the differences found so far."""

    def __init__(
        self,
        policy: RepairPolicy | None,
        save: SaveOverwritten | None,
        copies: Copies | None,
        maps: MapPolicy,
    ) -> None:
        self.maps = maps
        self.policy = policy or RepairPolicy()
        self.save_loss: SaveOverwritten = save or (lambda *_: None)
        self.former_members: set[DeviceId] = set()  # targets that have shown the array's data
        self._copies = copies
        self._rules: dict[SyncKind, SyncRules] = {}  # Each caches what it has worked out.
        self._found: tuple[Mismatch, ...] = ()

    def rules(self, kind: SyncKind) -> SyncRules:
        if kind not in self._rules:
            self._rules[kind] = SyncRules(kind, self.policy, self._copies)
        return self._rules[kind]

    def compare(self, lo_sectors: int, rows: Sequence[Versions], kind: SyncKind) -> int:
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
