"""The age of each wait, counted from when it was first seen without interruption."""

from collections.abc import Iterable

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.model.cures import cures_of


def with_cures(wait: WaitInfo) -> WaitInfo:
    """Copy the recommended commands that are embedded in `wait.ends` to `wait.cures`."""
    cures = cures_of(wait.ends)
    return wait._replace(ends=str(wait.ends), cures=cures) if cures else wait


class WaitAges:
    """Remembers when each wait began. Call `with_ages` with all current waits after every event."""

    def __init__(self) -> None:
        self._since_ms: dict[tuple[str, str, tuple[str, ...]], int] = {}

    def with_ages(self, waiting: Iterable[WaitInfo], now_ms: int) -> tuple[WaitInfo, ...]:
        """Fill in `since_ms` where it is 0. Waits that are not passed in count as ended."""
        found = tuple(map(with_cures, waiting))
        self._since_ms = {one.key: self._since_ms.get(one.key, now_ms) for one in found}
        return tuple(
            one if one.since_ms else one._replace(since_ms=max(now_ms - self._since_ms[one.key], 0))
            for one in found
        )
