"""Piecing data together from copies with bad sectors, for both drivers. Pure.

Poison stands for a sector whose data is missing: in a buffer where a read has failed, and on a
member that was recovered without that sector. Any write replaces it, so every node can tell by
itself whether an unreadable sector has been rewritten.
"""

import errno
from collections.abc import Sequence
from typing import Final, NamedTuple

from mdcluster.core import ranges
from mdcluster.core.model import LOOKING, SyncKind
from mdcluster.core.ranges import Ranges

SECTOR_BYTES: Final = 512
PAGE_SECTORS: Final = 8
MEDIUM_ERRORS: Final = (errno.EIO, errno.ENODATA, errno.EILSEQ)
"""Of a read, while the rest of the disk can be read."""


class Salvage(NamedTuple):
    """data: with poison in the `unreadable` ranges. writes: for each copy, what to write to it."""

    data: bytes
    unreadable: Ranges
    writes: list[Ranges]
    mismatched_sectors: int


def poison(lo_sectors: int, hi_sectors: int) -> bytes:
    """For these sectors of the array. An on-disk format: docs/internals/FORMAT.md."""
    lines = (b"mdcluster: lost sector %020d\n" % n for n in range(lo_sectors, hi_sectors))
    return b"".join(line.ljust(SECTOR_BYTES, b"\xde") for line in lines)


def has_poison(lo_sectors: int, data: bytes | memoryview) -> bool:
    return any(one == poison(n, n + 1) for n, one in enumerate(_sectors(data), lo_sectors))


def salvage(lo_sectors: int, copies: Sequence[bytes], kind: SyncKind, unit_sectors: int) -> Salvage:
    """Each sector from the first copy that has it. unit_sectors: the smallest write."""
    chosen: list[bytes] = []
    lost: list[tuple[int, int]] = []
    writes: list[list[tuple[int, int]]] = [[] for _ in copies]
    mismatched = 0
    for n, versions in enumerate(zip(*map(_sectors, copies), strict=True), lo_sectors):
        missing = poison(n, n + 1)
        good = next((one for one in versions if one != missing), missing)
        chosen.append(good)
        if good is missing:
            lost.append((n, n + 1))
        unit = n - (n - lo_sectors) % unit_sectors
        for one, to_write in zip(versions, writes, strict=True):
            differs = one not in (good, missing)
            mismatched += differs and kind in LOOKING
            # Like md, every kind of sync repairs a bad sector; only some make the copies equal.
            equalizes = kind not in (SyncKind.CHECK, SyncKind.RECOVER)
            if (differs and equalizes) or (one == missing and good is not missing):
                to_write.append((unit, unit + unit_sectors))
    return Salvage(
        b"".join(chosen), ranges.union(lost), [ranges.union(one) for one in writes], mismatched
    )


def _sectors(data: bytes | memoryview) -> list[bytes]:
    return [bytes(data[at : at + SECTOR_BYTES]) for at in range(0, len(data), SECTOR_BYTES)]
