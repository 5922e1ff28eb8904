"""Sizes in messages."""


def size_option(sectors: int) -> str:
    """Format a size exactly, in the largest unit that `--size` accepts, as in "100M"."""
    kib = sectors // 2
    for unit, factor in (("T", 1 << 30), ("G", 1 << 20), ("M", 1 << 10)):
        if kib and kib % factor == 0:
            return f"{kib // factor}{unit}"
    return f"{kib}K"
