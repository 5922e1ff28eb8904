"""Write-intent bitmaps as raw bytes.

Bit i stands for chunk i, and the lowest bit of a byte comes first. As in md, the bits cover one
member's data for raid1 and the whole array for raid10. A sector is 512 bytes. On disk, a header
may precede the bits (see `mdcluster.metadata.bitmap_slot`).
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from mdcluster.metadata.superblock import BLOCK

MIN_CHUNK_SECTORS: Final = 128  # 64 KiB
DEFAULT_CHUNK_SECTORS: Final = 64 * 2048  # 64 MiB, as in mdadm
CHUNKS_MIN: Final = 256
SLOT_BYTES_MAX: Final = 1024 * 1024
BITMAP_HEADER_BYTES: Final = 256
"""The size of md's `bitmap_super_t` (md-bitmap.h), which starts a bitmap slot since Linux 6.18."""

_NONZERO_BYTE = re.compile(rb"[^\x00]")
_NOT_FULL_BYTE = re.compile(rb"[^\xff]")


def chunk_count(covered_sectors: int, chunk_sectors: int) -> int:
    return -(-covered_sectors // chunk_sectors)


def slot_bytes(covered_sectors: int, chunk_sectors: int) -> int:
    """Return a bitmap slot's size: md's header plus one bit per chunk, rounded up to 4 KiB."""
    bits = 8 * BITMAP_HEADER_BYTES + chunk_count(covered_sectors, chunk_sectors)
    return -(-bits // (8 * BLOCK)) * BLOCK


def choose_chunk_sectors(covered_sectors: int) -> int:
    """Return the default bitmap chunk size, normally 64 MiB, so that few writes must set a bit.

    Arrays under 16 GiB get smaller chunks, or a few writes would mark the whole array dirty. Very
    large arrays get larger chunks, so that the bitmap fits into `SLOT_BYTES_MAX`.
    """
    chunk = DEFAULT_CHUNK_SECTORS
    while chunk > MIN_CHUNK_SECTORS and covered_sectors < CHUNKS_MIN * chunk:
        chunk //= 2
    while slot_bytes(covered_sectors, chunk) > SLOT_BYTES_MAX:
        chunk *= 2
    return chunk


def chunks_covering(lo_sectors: int, hi_sectors: int, chunk_sectors: int) -> range:
    if hi_sectors <= lo_sectors:
        return range(0)
    return range(lo_sectors // chunk_sectors, chunk_count(hi_sectors, chunk_sectors))


def set_range(bits: bytearray, first: int, end: int) -> None:
    """Set the bits [first, end). If they exceed the buffer, raise `IndexError` and set none."""
    _write_range(bits, first, end, True)


def clear_range(bits: bytearray, first: int, end: int) -> None:
    """Clear the bits [first, end). If they exceed the buffer, raise `IndexError` and clear none."""
    _write_range(bits, first, end, False)


def _write_range(bits: bytearray, first: int, end: int, value: bool) -> None:
    lo, hi, mask = _byte_range_and_mask(bits, first, end)
    word = int.from_bytes(bits[lo:hi], "little")
    word = word | mask if value else word & ~mask
    bits[lo:hi] = word.to_bytes(hi - lo, "little")


def all_set(bits: bytes | bytearray, first: int, end: int) -> bool:
    """Return whether all bits [first, end) are set. Raise `IndexError` if they exceed `bits`."""
    lo, hi, mask = _byte_range_and_mask(bits, first, end)
    return int.from_bytes(bits[lo:hi], "little") & mask == mask


def _byte_range_and_mask(bits: bytes | bytearray, first: int, end: int) -> tuple[int, int, int]:
    """Return (lo, hi, mask): `mask` selects the bits [first, end) within the bytes [lo, hi)."""
    if not 0 <= first <= end <= 8 * len(bits):
        raise IndexError(f"bits [{first}, {end}) are not within {8 * len(bits)}")
    lo = first // 8
    return lo, -(-end // 8), ((1 << (end - first)) - 1) << (first - 8 * lo)


def _as_int(bits: bytes | bytearray, limit: int | None) -> int:
    word = int.from_bytes(bits, "little")
    return word if limit is None or limit >= 8 * len(bits) else word & (1 << limit) - 1


def count_set_bits(bits: bytes | bytearray, limit: int | None = None) -> int:
    return _as_int(bits, limit).bit_count()


def extent_count(bits: bytes | bytearray, limit: int | None = None) -> int:
    """Count the runs of set bits. This is faster than iterating over `extents`."""
    word = _as_int(bits, limit)
    return (word & ~(word << 1)).bit_count()


def extents(
    bits: bytes | bytearray, limit: int | None = None, *, start: int = 0
) -> Iterator[tuple[int, int]]:
    """Yield each run [first, end) of set bits within [start, limit), in ascending order."""
    end_of_all = 8 * len(bits) if limit is None else min(limit, 8 * len(bits))
    first: int | None = None
    bit, end_bytes = start, -(-end_of_all // 8)
    while bit < end_of_all:
        if bit % 8 == 0:  # Skip whole bytes in which no run of set bits starts or ends.
            found = (_NONZERO_BYTE if first is None else _NOT_FULL_BYTE).search(
                bits, bit // 8, end_bytes
            )
            bit = 8 * found.start() if found else end_of_all
            if bit >= end_of_all:
                break
        dirty = bool(bits[bit // 8] >> bit % 8 & 1)
        if dirty and first is None:
            first = bit
        elif not dirty and first is not None:
            yield first, bit
            first = None
        bit += 1
    if first is not None:
        yield first, end_of_all


def sector_extents(
    bits: bytes | bytearray, hi_sectors: int, chunk_sectors: int, *, lo_sectors: int = 0
) -> Iterator[tuple[int, int]]:
    """Yield each run of dirty sectors within [lo_sectors, hi_sectors), in ascending order."""
    chunks = chunks_covering(lo_sectors, hi_sectors, chunk_sectors)
    for first, end in extents(bits, chunks.stop, start=chunks.start):
        yield max(first * chunk_sectors, lo_sectors), min(end * chunk_sectors, hi_sectors)


def union(slots: Iterable[bytes | bytearray]) -> bytes:
    """Return the bitwise OR of the bitmaps, which is as long as the longest of them."""
    word, length = 0, 0
    for bits in slots:
        word |= int.from_bytes(bits, "little")
        length = max(length, len(bits))
    return word.to_bytes(length, "little")
