"""The decision whether a sync asks an array's members for their maps, or reads instead."""

import time
from collections.abc import Callable
from typing import Final

READ_SECTORS_PER_S: Final = 200 * 2048
"""The speed at which a sync is assumed to read blank space."""
WASTE_ALLOWED_S: Final = 0.25
PAUSE_FACTOR: Final = 20
"""Queries waste time if they take longer than reading the skipped space would have. Once the waste
exceeds `WASTE_ALLOWED_S`, a sync stops asking for this many times the excess."""


class MapPolicy:
    """Remembers whether the allocation maps of one array's members have been wrong, or too slow to
    be worth asking for. It outlives a sync, because a sync restarts whenever it abandons a
    window."""

    def __init__(self, is_enabled: Callable[[], bool]) -> None:
        self._is_enabled = is_enabled
        self._was_wrong = False
        self._repaid_s = float("-inf")  # when the pauses will have made up for all wasted time

    @property
    def is_trusted(self) -> bool:
        return self._is_enabled() and not self._was_wrong

    @property
    def is_worth_asking(self) -> bool:
        return self._repaid_s <= time.monotonic() + PAUSE_FACTOR * WASTE_ALLOWED_S

    def distrust(self) -> None:
        self._was_wrong = True

    def charge(self, cost_s: float, blank_sectors: int) -> None:
        wasted_s = cost_s - blank_sectors / READ_SECTORS_PER_S
        self._repaid_s = max(self._repaid_s, time.monotonic()) + PAUSE_FACTOR * wasted_s
