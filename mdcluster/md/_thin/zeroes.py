"""The parts of a buffer that a thin member needs: all but the zeroes that it already has."""

from typing import Final

from mdcluster.metadata.superblock import BLOCK

_ZERO_BLOCK: Final = bytes(BLOCK)


def parts_to_write(unit_bytes: int, new: memoryview, old: memoryview) -> list[slice]:
    """Return the parts in which `new` or the member's `old` data is not zero.

    Gaps below the allocation unit are included, which saves requests and allocates nothing.
    """
    parts: list[slice] = []
    for lo in range(0, len(new), BLOCK):
        hi = min(lo + BLOCK, len(new))
        if _ZERO_BLOCK.startswith(new[lo:hi]) and _ZERO_BLOCK.startswith(old[lo:hi]):
            continue
        joins = parts and lo - parts[-1].stop < unit_bytes
        parts.append(slice(parts.pop().start if joins else lo, hi))
    return parts


def has_gaps(unit_bytes: int, new: memoryview) -> bool:
    """Return whether a member may not need all of `new`, so that reading it is worthwhile."""
    return bool(unit_bytes) and parts_to_write(unit_bytes, new, new) != [slice(0, len(new))]
