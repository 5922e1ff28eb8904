"""Tracking of how long each wait has lasted."""

from collections.abc import Iterable

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.cures import cures_of


def with_cures(wait: WaitInfo) -> WaitInfo:
    return wait._replace(cures=cures) if (cures := cures_of(wait.ends)) else wait


class WaitAges:
    def __init__(self) -> None:
        self._since_ms: dict[tuple[str, str, tuple[str, ...]], int] = {}

    def with_ages(self, waiting: Iterable[WaitInfo], now_ms: int) -> tuple[WaitInfo, ...]:
        """Fill in each unknown `since_ms` with the wait's age. A wait not passed in has ended."""
        found = tuple(map(with_cures, waiting))
        self._since_ms = {one.key: self._since_ms.get(one.key, now_ms) for one in found}
        return tuple(
            one if one.since_ms else one._replace(since_ms=max(now_ms - self._since_ms[one.key], 0))
            for one in found
        )
