"""Reconstruction of data from copies with bad sectors, as pure functions for both drivers.

*Poison* is a byte pattern that marks a lost sector, in a buffer after a failed read or on a member
that was recovered without the sector. Any write replaces it, so each node can see by itself whether
an unreadable sector has been rewritten. Members hold poison only in the ranges that the array's
committed state lists as unreadable. Anywhere else the same bytes are application data.
"""

import errno
from collections.abc import Iterator, Sequence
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
    def all_poison(cls, lo_sectors: int, hi_sectors: int) -> PartialRead:
        self = cls(poison(lo_sectors, hi_sectors))
        self.failed_ranges = ((lo_sectors, hi_sectors),)
        return self

    @classmethod
    def joined(cls, parts: Sequence[bytes]) -> PartialRead:
        self = cls(b"".join(parts))
        self.failed_ranges = ranges.union(*map(failed_ranges, parts))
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
    *,
    by_majority: bool = False,
    trusted: int | None = None,
) -> SalvageResult:
    """Merge the copies sector by sector. Among those that could be read there, the copy with the
    index `trusted` wins, then with `by_majority` the most common data, and then the first copy.

    `unit_sectors` is the smallest possible write. `unreadable` is where members may hold poison.
    """
    chosen: list[bytes] = []
    lost: list[tuple[int, int]] = []
    writes: list[list[tuple[int, int]]] = [[] for _ in copies]
    mismatched = 0
    for n, found in sector_versions(lo_sectors, copies, unreadable):
        readable = [one for one in found if one is not None]
        good = choose_copy(found, by_majority=by_majority, trusted=trusted)
        chosen.append(good or poison(n, n + 1))
        if readable and kind in SCRUB_KINDS:  # md counts the copies that differ from the first.
            mismatched += len(readable) - readable.count(readable[0])
        if good is None:
            lost.append((n, n + 1))
        unit = n - (n - lo_sectors) % unit_sectors
        for one, to_write in zip(found, writes, strict=True):
            differs = one not in (good, None)
            # As in md, any sync rewrites bad sectors, but a check or recovery fixes no mismatch.
            equalizes = kind not in (SyncKind.CHECK, SyncKind.RECOVER)
            if (differs and equalizes) or (one is None and good is not None):
                to_write.append((unit, unit + unit_sectors))
    return SalvageResult(
        b"".join(chosen), ranges.union(lost), [ranges.union(one) for one in writes], mismatched
    )


def choose_copy[T](
    versions: Sequence[T | None], *, by_majority: bool, trusted: int | None
) -> T | None:
    """Return the version of a sector to keep, by the rules of `salvage`. None is unreadable."""
    if trusted is not None and versions[trusted] is not None:
        return versions[trusted]
    readable = [one for one in versions if one is not None]
    # Among equally common versions, `max` returns the first.
    return max(readable if by_majority else readable[:1], key=readable.count, default=None)


def sector_versions(
    lo_sectors: int, copies: Sequence[bytes], unreadable: Ranges
) -> Iterator[tuple[int, Sequence[bytes | None]]]:
    """Yield each array sector with its data in every copy, or None where a copy has poison."""
    doubtful = [ranges.union(unreadable, failed_ranges(copy)) for copy in copies]
    sectors = enumerate(zip(*map(_split_sectors, copies), strict=True), lo_sectors)
    if not any(doubtful):
        yield from sectors
        return
    for n, versions in sectors:
        missing = poison(n, n + 1)
        found = [
            None if one == missing and ranges.overlaps(where, n, n + 1) else one
            for one, where in zip(versions, doubtful, strict=True)
        ]
        yield n, found


def failed_ranges(copy: bytes) -> Ranges:
    return copy.failed_ranges if isinstance(copy, PartialRead) else ()


def _split_sectors(data: bytes | memoryview) -> list[bytes]:
    return [bytes(data[at : at + SECTOR]) for at in range(0, len(data), SECTOR)]
