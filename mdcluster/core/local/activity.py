"""Detection of application writes to an array on this node, from samples of its write count.

Only the size of resync windows depends on the result. An idle node still suspends every window.
"""

IDLE_AFTER_MS = 5_000
"""An array is idle after this long without writes. It outlasts a window, which delays writes."""


class WriteActivity:
    def __init__(self) -> None:
        self._last_write_count = 0
        self._busy_until_ms = 0
        self.idle = False

    def sample(self, write_count: int | None, now_ms: int) -> None:
        """Update `idle`. A `write_count` of None means unknown, and counts as a write."""
        if write_count != self._last_write_count:
            self._last_write_count, self._busy_until_ms = write_count or 0, now_ms + IDLE_AFTER_MS
        self.idle = now_ms >= self._busy_until_ms
