"""A limit on the CPU time that periodic background checks may use."""

import time
from typing import Final

CPU_SHARE: Final = 0.02
"""The CPU share of one periodic check. It is low because the daemon has real-time priority."""


class PollBudget:
    """Measures the CPU time of one run of a periodic check, from the creation of this object."""

    def __init__(self) -> None:
        self._began_s = time.process_time()

    def period_s(self, least_s: float, most_s: float) -> float:
        """Return the period at which runs of the measured cost stay within `CPU_SHARE`."""
        return max(least_s, min((time.process_time() - self._began_s) / CPU_SHARE, most_s))
