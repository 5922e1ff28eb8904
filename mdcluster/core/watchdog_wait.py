"""The part of `Timing.watchdog_fence_ms` that a writer need not wait for (feature level 8).

`watchdog_fence_ms` holds for a node of any release. Two of its terms can be spared.

One watchdog period. From level 8, the kernel kills a daemon that has not completed a feed within
`FEED_SLACK_MS` of its feeding deadline (`fence/watchdog/kill_timer.py`). Only the kernel's feed at
the exit can then be late, and the host is reset two periods after that slack. The level rises only
while every node is connected with a daemon that offers it. Each older daemon has exited by then,
but its feeds may still count, so the spared wait must begin after the rise.

The I/O lease of a former writer. A writer's own lease is its I/O lease, and has ended before a
successor is elected (`quorum/election.py`). That is certain only if the voters have waited for it,
so not after a transfer, the former writer's own vote, or its resignation on the witness. It must
have been the writer of the previous term, since a writer in between could have granted it a lease.
A lease from its time as a follower counts from before its first message as the writer.
"""

from mdcluster.core.model.feature_table import Feature
from mdcluster.core.timing import Timing, longest_period_ms

FEED_SLACK_MS = 500
"""How long after the feeding deadline a feed that began in time may still be completed."""


def spared_ms(timing: Timing, level: int, *, restart_ms: int = 0, expired_ms: int = 0) -> int:
    """Return how much sooner than `watchdog_fence_ms` a silent node is fenced.

    `restart_ms` is its announced restart window. `expired_ms` is how long it had been the writer
    when the term began, if its lease had ended by then."""
    if not Feature.TIMED_WATCHDOG_FEEDS.exists_at(level) or not timing.watchdog_ms:
        return 0
    period_ms = longest_period_ms(max(timing.watchdog_ms, restart_ms))
    return period_ms - FEED_SLACK_MS + min(expired_ms, timing.io_lease_usable_ms)
