"""Finds the parts of a buffer that must be written to a thin member.

Zeroes need no write where the member has zeroes already, and a write would allocate the space.
"""

from typing import Final

from mdcluster.metadata.superblock import BLOCK

_ZERO_BLOCK: Final = bytes(BLOCK)


def parts_to_write(unit_bytes: int, new: memoryview, old: memoryview) -> list[slice]:
    """Return the parts in which `new` or the member's `old` data is not zero.

    Parts that are less than one allocation unit (`unit_bytes`) apart are joined. That saves
    requests, and allocates no further space.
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
    """Return whether the member is thin, and `new` has zeroes that might not have to be written.
    Only then is it worth reading the member's old data. `unit_bytes` is 0 unless it is thin."""
    return bool(unit_bytes) and parts_to_write(unit_bytes, new, new) != [slice(0, len(new))]
