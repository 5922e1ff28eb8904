"""The share of a CPU that a background poll may take."""

import time
from typing import Final

CPU_SHARE: Final = 0.02
"""The daemon runs at real-time priority, so a poll takes this time from every other program."""


class PollBudget:
    """Measures one round of a poll, from the creation of this object."""

    def __init__(self) -> None:
        self._began_s = time.process_time()

    def period_s(self, least_s: float, most_s: float) -> float:
        """Return the period at which such rounds stay within `CPU_SHARE`."""
        return max(least_s, min((time.process_time() - self._began_s) / CPU_SHARE, most_s))
