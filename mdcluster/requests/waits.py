"""Since when each thing waits: since it was first seen to, without a break."""

from collections.abc import Iterable

from mdcluster.control.arrays import Waiting
from mdcluster.core.cures import cures_of


def with_cures(wait: Waiting) -> Waiting:
    """With the cures from which its text was made."""
    cures = cures_of(wait.ends)
    return wait._replace(ends=str(wait.ends), cures=cures) if cures else wait


class Waits:
    """Feed `dated` with all that waits whenever something happens, or is looked at."""

    def __init__(self) -> None:
        self._since_ms: dict[tuple[str, str, tuple[str, ...]], int] = {}

    def dated(self, waiting: Iterable[Waiting], now_ms: int) -> tuple[Waiting, ...]:
        """The same with `since_ms`, where it is not known from elsewhere; what is not among them
        any more has ended."""
        found = tuple(map(with_cures, waiting))
        self._since_ms = {one.key: self._since_ms.get(one.key, now_ms) for one in found}
        return tuple(
            one if one.since_ms else one._replace(since_ms=max(now_ms - self._since_ms[one.key], 0))
            for one in found
        )
