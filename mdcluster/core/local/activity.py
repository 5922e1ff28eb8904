"""Whether applications on this node write to an array, judged from samples of its write count.

Only the size of resync windows depends on it: an idle node still suspends every window.
"""

IDLE_AFTER_MS = 5_000
"""Longer than a window lasts: a write that waits in a suspended range is not counted yet."""


class Activity:
    """One array on one node."""

    def __init__(self) -> None:
        self._count = 0
        self._busy_until_ms = 0
        self.idle = False

    def sample(self, write_count: int | None, now_ms: int) -> None:
        """None: the count is unknown, so the node may be writing."""
        if write_count != self._count:
            self._count, self._busy_until_ms = write_count or 0, now_ms + IDLE_AFTER_MS
        self.idle = now_ms >= self._busy_until_ms
