"""Reconstruction of data from copies with bad sectors, as pure functions for both drivers.

*Poison* is a byte pattern that marks a lost sector, in a buffer after a failed read or on a member
that was recovered without the sector. Any write replaces it, so each node can see by itself whether
an unreadable sector has been rewritten. Members hold poison only in the ranges that the array's
committed state lists as unreadable. Anywhere else the same bytes are application data.
"""

import errno
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from mdcluster.core.model import ranges
from mdcluster.core.model.array import SCRUB_KINDS, SyncKind
from mdcluster.core.model.ranges import Ranges
from mdcluster.metadata.superblock import SECTOR

PAGE_SECTORS: Final = 8
MEDIUM_ERRORS: Final = (errno.EIO, errno.ENODATA, errno.EILSEQ)
"""The errors that a read of a bad sector returns while the rest of the disk still works."""
_ALL_SECTORS: Final = ((0, 1 << 64),)


class PartialRead(bytes):
    """The data read from one copy, with poison in the array sectors that `failed_ranges` lists."""

    failed_ranges: Ranges = ()

    @classmethod
    def all_poison(cls, lo_sectors: int, hi_sectors: int) -> "PartialRead":
        self = cls(poison(lo_sectors, hi_sectors))
        self.failed_ranges = ((lo_sectors, hi_sectors),)
        return self

    @classmethod
    def joined(cls, parts: Sequence[bytes]) -> "PartialRead":
        self = cls(b"".join(parts))
        self.failed_ranges = ranges.union(*map(_failed_ranges, parts))
        return self


class SalvageResult(NamedTuple):
    data: bytes
    unreadable: Ranges
    rewrites_per_copy: list[Ranges]
    mismatched_sectors: int


def poison(lo_sectors: int, hi_sectors: int) -> bytes:
    """Return the poison for these array sectors, in the format of docs/internals/FORMAT.md."""
    lines = (b"mdcluster: lost sector %020d\n" % n for n in range(lo_sectors, hi_sectors))
    return b"".join(line.ljust(SECTOR, b"\xde") for line in lines)


def has_poison(
    lo_sectors: int, data: bytes | memoryview, unreadable: Ranges = _ALL_SECTORS
) -> bool:
    numbered = enumerate(_split_sectors(data), lo_sectors)
    return any(
        one == poison(n, n + 1) and ranges.overlaps(unreadable, n, n + 1) for n, one in numbered
    )


def salvage(
    lo_sectors: int,
    copies: Sequence[bytes],
    kind: SyncKind,
    unit_sectors: int,
    unreadable: Ranges = _ALL_SECTORS,
) -> SalvageResult:
    """Merge the copies, taking each sector from the first copy that could be read there.

    `unit_sectors` is the smallest possible write. `unreadable` is where members may hold poison.
    """
    doubtful = [ranges.union(unreadable, _failed_ranges(copy)) for copy in copies]
    chosen: list[bytes] = []
    lost: list[tuple[int, int]] = []
    writes: list[list[tuple[int, int]]] = [[] for _ in copies]
    mismatched = 0
    for n, versions in enumerate(zip(*map(_split_sectors, copies), strict=True), lo_sectors):
        missing = poison(n, n + 1)
        found = [
            None if one == missing and ranges.overlaps(where, n, n + 1) else one
            for one, where in zip(versions, doubtful, strict=True)
        ]
        good = next((one for one in found if one is not None), None)
        chosen.append(good or missing)
        if good is None:
            lost.append((n, n + 1))
        unit = n - (n - lo_sectors) % unit_sectors
        for one, to_write in zip(found, writes, strict=True):
            differs = one not in (good, None)
            mismatched += differs and kind in SCRUB_KINDS
            # As in md, any sync rewrites bad sectors, but a check or recovery fixes no mismatch.
            equalizes = kind not in (SyncKind.CHECK, SyncKind.RECOVER)
            if (differs and equalizes) or (one is None and good is not None):
                to_write.append((unit, unit + unit_sectors))
    return SalvageResult(
        b"".join(chosen), ranges.union(lost), [ranges.union(one) for one in writes], mismatched
    )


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


def _failed_ranges(copy: bytes) -> Ranges:
    return copy.failed_ranges if isinstance(copy, PartialRead) else ()


def _split_sectors(data: bytes | memoryview) -> list[bytes]:
    return [bytes(data[at : at + SECTOR]) for at in range(0, len(data), SECTOR)]
