"""When an error gate lets md see a mirrored member's failed reads. This module does no I/O.

Some disks report a bad sector as a plain I/O error, which dm-multipath takes for a lost path. If
the disk answers every probe, takes the held writes, and still fails the held reads, md gets those
errors and repairs the sectors. A disk that needs this too often is failed instead.
"""

from collections import deque
from typing import Final

FAILED_RETRIES_MIN: Final = 2
PASSES_MAX: Final = 40
"""md reads a bad sector twice, and by default tolerates 20 of them in an hour."""
PASSES_WINDOW_MS: Final = 3_600_000


class ReadErrorPasses:
    def __init__(self) -> None:
        self._failed_retries = 0
        self._has_failed = False  # A pass was tried in this outage, and did not help.
        self._passes_ms: deque[int] = deque(maxlen=PASSES_MAX)

    def on_path_error(self, *, in_retry: bool) -> None:
        self._failed_retries = self._failed_retries + 1 if in_retry else 0
        self._has_failed &= in_retry

    def on_probe_failed(self) -> None:
        self._failed_retries = 0

    def on_tried(self, now_ms: int, *, passed: bool) -> None:
        self._has_failed = not passed
        if passed:
            self._passes_ms.append(now_ms)

    def may_help(self, now_ms: int) -> bool:
        recent = sum(now_ms - at_ms < PASSES_WINDOW_MS for at_ms in self._passes_ms)
        return self._failed_retries > 0 and not self._has_failed and recent < PASSES_MAX

    def is_due(self, now_ms: int) -> bool:
        return self.may_help(now_ms) and self._failed_retries >= FAILED_RETRIES_MIN
