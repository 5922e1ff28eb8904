"""Sets of sectors, stored as sorted half-open ranges that neither overlap nor touch."""

from collections.abc import Iterable
from itertools import pairwise

Range = tuple[int, int]
Ranges = tuple[Range, ...]


def union(*sets: Iterable[Range]) -> Ranges:
    """Return sorted, disjoint ranges. The input may be unsorted, overlapping or empty."""
    merged: list[Range] = []
    for lo, hi in sorted(one for ranges in sets for one in ranges if one[0] < one[1]):
        if merged and lo <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(hi, merged[-1][1])
        else:
            merged.append((lo, hi))
    return tuple(merged)


def intersection(one: Iterable[Range], other: Ranges) -> Ranges:
    return union((max(lo, start), min(hi, end)) for lo, hi in one for start, end in other)


def difference(one: Iterable[Range], other: Iterable[Range]) -> Ranges:
    kept = union(one)
    if not kept:
        return ()
    edges = [kept[0][0], *(edge for pair in union(other) for edge in pair), kept[-1][1]]
    return intersection(kept, tuple(zip(edges[::2], edges[1::2], strict=True)))


def overlaps(ranges: Ranges, lo: int, hi: int) -> bool:
    return any(start < hi and lo < end for start, end in ranges)


def total_sectors(ranges: Ranges) -> int:
    return sum(hi - lo for lo, hi in ranges)


def merged_to_count(ranges: Ranges, count: int) -> Ranges:
    """Return at most `count` ranges that cover `ranges`, by filling the smallest gaps."""
    gaps = sorted(((a[1], b[0]) for a, b in pairwise(ranges)), key=lambda gap: gap[1] - gap[0])
    return union(ranges, gaps[: max(len(ranges) - count, 0)])
