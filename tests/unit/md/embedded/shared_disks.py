"""Shared disks for the random tests of `test_shared_disks.py`, and a model of their data.

Each write has a unique number, and fills its sectors by repeating that number.
"""

import itertools
from collections.abc import Iterable
from pathlib import Path

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.md.raid import geometry_of
from tests.unit.md.driver_suite import BLOCK, DATA_OFFSET_SECTORS, SECTOR, SLOT_SECTORS, device


def content(numbers: Iterable[int]) -> bytes:
    """Return one sector for each number, filled with that number."""
    return b"".join(number.to_bytes(8, "little") * (SECTOR // 8) for number in numbers)


def numbers_in(data: bytes | memoryview) -> list[int]:
    return memoryview(bytes(data)).cast("Q")[:: SECTOR // 8].tolist()


def slot_offset_sectors(index: int) -> int:
    """Return the offset of a bitmap slot, in sectors."""
    return SLOT_SECTORS[0] + index * BLOCK // SECTOR


class Disks:
    """Image files that the test accesses directly, bypassing the drivers."""

    def __init__(self, folder: Path, count: int, size_sectors: int) -> None:
        self.paths = {device(n): str(folder / f"{n}.img") for n in range(count)}
        self._size_sectors = size_sectors
        self._numbers = itertools.count(1)
        for disk in self.paths:
            Path(self.paths[disk]).touch()
            self.put(disk, 0, [0] * size_sectors)

    def next_write_number(self) -> int:
        """Return a write number that has not been used yet."""
        return next(self._numbers)

    def get(self, disk: DeviceId, at_sectors: int, length_sectors: int) -> list[int]:
        with open(self.paths[disk], "rb") as file:
            file.seek((DATA_OFFSET_SECTORS + at_sectors) * SECTOR)
            return numbers_in(file.read(length_sectors * SECTOR))

    def put(self, disk: DeviceId, at_sectors: int, numbers: Iterable[int]) -> None:
        with open(self.paths[disk], "r+b") as file:
            file.seek((DATA_OFFSET_SECTORS + at_sectors) * SECTOR)
            file.write(content(numbers))

    def fill(self, disk: DeviceId) -> None:
        """Fill a disk's data area with a number that no other disk has."""
        self.put(disk, 0, [self.next_write_number()] * self._size_sectors)

    def zero_slot(self, state: ArrayState, index: int) -> None:
        for member in state.writable:
            self.put(
                member.device,
                slot_offset_sectors(index) - DATA_OFFSET_SECTORS,
                [0] * (BLOCK // SECTOR),
            )

    def copies(self, state: ArrayState) -> list[dict[DeviceId, int]]:
        """Return each array sector's number on each in-sync member, with the pinned copy first."""
        disks = {m.role: m.device for m in state.in_sync}
        data = {role: self.get(disk, 0, self._size_sectors) for role, disk in disks.items()}
        geometry = geometry_of(state)
        return [
            {disks[c.role]: data[c.role][c.offset_sectors + n] for c in p.copies if c.role in disks}
            for p in geometry.pieces(0, geometry.array_sectors)
            for n in range(p.length_sectors)
        ]


class DataModel:
    """The numbers that a read of each sector may return, and the numbers that its copies may hold.
    Copies may differ after an interrupted write, and before the initial resync."""

    def __init__(self, copies: list[dict[DeviceId, int]]) -> None:
        self._may_hold = [frozenset(sector.values()) for sector in copies]
        self._may_read = [frozenset([next(iter(sector.values()))]) for sector in copies]
        self.busy: set[int] = set()
        """The sectors with a write in flight or waiting."""

    def __len__(self) -> int:
        return len(self._may_read)

    def note_acknowledged(self, sectors: Iterable[int], number: int) -> None:
        """Record an acknowledged write. Reads must never return older data again."""
        for sector in sectors:
            self._may_hold[sector] = self._may_read[sector] = frozenset({number})

    def note_interrupted(self, sectors: Iterable[int], number: int) -> None:
        """Record an unacknowledged write of a dead host. Reads may return the old or new data."""
        for sector in sectors:
            self._may_hold[sector] |= {number}
            self._may_read[sector] |= {number}

    def check_read(self, numbers: list[int], busy: set[int]) -> None:
        """Check a read of the whole array. Later reads must return the same data."""
        for sector in set(range(len(numbers))) - busy:
            found, may = numbers[sector], self._may_read[sector]
            assert found in may, f"sector {sector} was {set(may)} and is {found}"
            self._may_read[sector] = frozenset({found})

    def note_members_dropped(self, copies: list[dict[DeviceId, int]], state: ArrayState) -> None:
        """Allow reads to change once in sectors whose pinned copy is no longer in sync."""
        in_sync = {member.device for member in state.in_sync}
        for sector, before in enumerate(copies):
            if next(iter(before)) not in in_sync:
                self._may_read[sector] = self._may_hold[sector]

    def check_copies_equal(self, copies: list[dict[DeviceId, int]]) -> None:
        """Check that all copies are equal and match earlier reads. No sync may be pending."""
        for sector in set(range(len(copies))) - self.busy:
            found = set(copies[sector].values())
            assert len(found) == 1, f"sector {sector} differs: {copies[sector]}"
            assert found <= self._may_read[sector], (
                f"sector {sector} is {found}, not as it was read"
            )
            self.note_acknowledged([sector], found.pop())
