"""Write-intent bitmaps as raw bytes: bit i is chunk i, the lowest bit of a byte first.

What else may stand in a slot: :mod:`mdcluster.metadata.slot`. All functions are pure; offsets and
sizes are in sectors of 512 bytes. For raid1 the bits cover the component size, for raid10 the array
size, as in md.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from mdcluster.metadata.superblock import BLOCK

MIN_CHUNK_SECTORS: Final = 128  # 64 KiB
PAGE_CHUNK_MAX_SECTORS: Final = 4096  # no longer used here; kept for programs that import it
DEFAULT_CHUNK_SECTORS: Final = 64 * 2048  # 64 MiB, as in mdadm
CHUNKS_MIN: Final = 256
SLOT_BYTES_MAX: Final = 1024 * 1024
HEAD_BYTES: Final = 256
"""Of bitmap_super_t (drivers/md/md-bitmap.h), which md since Linux 6.18 has before the bits."""

_SET = re.compile(rb"[^\x00]")
_CLEAR = re.compile(rb"[^\xff]")


def chunk_count(covered_sectors: int, chunk_sectors: int) -> int:
    """How many chunks cover `covered_sectors`."""
    return -(-covered_sectors // chunk_sectors)


def slot_bytes(covered_sectors: int, chunk_sectors: int) -> int:
    """The room of one slot: md's head and a bit for each chunk, in whole blocks of 4 KiB."""
    bits = 8 * HEAD_BYTES + chunk_count(covered_sectors, chunk_sectors)
    return -(-bits // (8 * BLOCK)) * BLOCK


def choose_chunk_sectors(covered_sectors: int) -> int:
    """The default chunk size: 64 MiB, so that few writes have to set a bit first.

    It is less for arrays under 16 GiB, where a few writes would otherwise mark everything, and more
    where the bits would not fit a slot.
    """
    chunk = DEFAULT_CHUNK_SECTORS
    while chunk > MIN_CHUNK_SECTORS and covered_sectors < CHUNKS_MIN * chunk:
        chunk //= 2
    while slot_bytes(covered_sectors, chunk) > SLOT_BYTES_MAX:
        chunk *= 2
    return chunk


def chunks_of(lo_sectors: int, hi_sectors: int, chunk_sectors: int) -> range:
    """The chunks that the sectors [lo, hi) touch."""
    if hi_sectors <= lo_sectors:
        return range(0)
    return range(lo_sectors // chunk_sectors, chunk_count(hi_sectors, chunk_sectors))


def set_range(bits: bytearray, first: int, end: int) -> None:
    """Set the bits [first, end). IndexError beyond the buffer, with nothing changed."""
    _write_range(bits, first, end, True)


def clear_range(bits: bytearray, first: int, end: int) -> None:
    """Clear the bits [first, end). IndexError beyond the buffer, with nothing changed."""
    _write_range(bits, first, end, False)


def _write_range(bits: bytearray, first: int, end: int, value: bool) -> None:
    lo, hi, mask = _within(bits, first, end)
    word = int.from_bytes(bits[lo:hi], "little")
    word = word | mask if value else word & ~mask
    bits[lo:hi] = word.to_bytes(hi - lo, "little")


def are_set(bits: bytes | bytearray, first: int, end: int) -> bool:
    """Whether all bits [first, end) are set. IndexError beyond the buffer."""
    lo, hi, mask = _within(bits, first, end)
    return int.from_bytes(bits[lo:hi], "little") & mask == mask


def _within(bits: bytes | bytearray, first: int, end: int) -> tuple[int, int, int]:
    """The bytes [lo, hi) that have the bits [first, end), and where in them these are."""
    if not 0 <= first <= end <= 8 * len(bits):
        raise IndexError(f"bits [{first}, {end}) are not within {8 * len(bits)}")
    lo = first // 8
    return lo, -(-end // 8), ((1 << (end - first)) - 1) << (first - 8 * lo)


def count(bits: bytes | bytearray, limit: int | None = None) -> int:
    """How many of the first `limit` bits (all, if None) are set."""
    word = int.from_bytes(bits, "little")
    if limit is not None and limit < 8 * len(bits):
        word &= (1 << limit) - 1
    return word.bit_count()


def extent_count(bits: bytes | bytearray, limit: int | None = None) -> int:
    """How many runs `extents` gives, without walking through them."""
    word = int.from_bytes(bits, "little")
    if limit is not None and limit < 8 * len(bits):
        word &= (1 << limit) - 1
    return (word & ~(word << 1)).bit_count()


def extents(
    bits: bytes | bytearray, limit: int | None = None, *, start: int = 0
) -> Iterator[tuple[int, int]]:
    """The runs [first, end) of set bits within [start, limit), in rising order."""
    end_of_all = 8 * len(bits) if limit is None else min(limit, 8 * len(bits))
    first: int | None = None
    bit, end_bytes = start, -(-end_of_all // 8)
    while bit < end_of_all:
        if bit % 8 == 0:  # over whole bytes that change nothing
            found = (_SET if first is None else _CLEAR).search(bits, bit // 8, end_bytes)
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
    """The runs of dirty sectors within [lo, hi), in rising order; no other bit is looked at."""
    chunks = chunks_of(lo_sectors, hi_sectors, chunk_sectors)
    for first, end in extents(bits, chunks.stop, start=chunks.start):
        yield max(first * chunk_sectors, lo_sectors), min(end * chunk_sectors, hi_sectors)


def union(slots: Iterable[bytes | bytearray]) -> bytes:
    """The bits set in any of the slots; as long as the longest."""
    word, length = 0, 0
    for bits in slots:
        word |= int.from_bytes(bits, "little")
        length = max(length, len(bits))
    return word.to_bytes(length, "little")
