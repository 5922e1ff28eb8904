"""Exponential backoff. It is in the core because every layer may import from there."""

from typing import Final

_DOUBLINGS_MAX: Final = 32


def doubled[Delay: (int, float)](delay: Delay, limit: Delay, doublings: int = 1) -> Delay:
    """Return the delay before the next try: `delay`, doubled this often, but at most `limit`."""
    return min(delay * (1 << min(max(doublings, 0), _DOUBLINGS_MAX)), limit)
