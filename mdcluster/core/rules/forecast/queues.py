"""The time that a loss costs because it hits many arrays at once.

The daemons work through the arrays in an order that cannot be foreseen, so each array is given the
time of the last one. The figures are for slow hosts with one CPU, and are fitted to the
benchmarks `many-arrays` and `many-failovers` in `docs/reference/PERFORMANCE.md`.
"""

from collections.abc import Set
from typing import Final

from mdcluster.core.model.ids import DeviceId
from mdcluster.core.rules.forecast import copies
from mdcluster.core.rules.forecast.index import Index

FAILURE_PER_ARRAY_MS: Final = 85
"""Writes wait this much longer for each further array that loses a member at the same time."""
TAKEOVER_PER_ARRAY_MS: Final = 2200
"""A takeover ends this much later for each further array that the same successor must start. The
daemon and md take 450 ms of that, and udev takes the rest."""
CROWDING_PER_ARRAY_MS: Final = 12
"""Each of those starts takes this much longer for every array of the takeover, because the
successor already serves the arrays that it has started."""
TAKEOVER_PER_FAILOVER_MS: Final = 1600
"""Each further failover adds this much for its commits, and for the agent's and systemd's work."""
NOTICEABLE_PAUSE_MS: Final = 1000
"""If an array's only delay is the queue of other arrays' member failures, the forecast reports a
pause only from this length on."""


def failures_ms(index: Index, nodes: Set[str], lost: Set[DeviceId]) -> int:
    """Return how much longer writes wait when several arrays lose an active member at once than
    when only one does. An array counts if it has an active member among the `lost` disks, still has
    a full copy without them, and runs on one of `nodes`."""
    hit = {index.array_of_active[device] for device in lost if device in index.array_of_active}
    if len(hit) <= 1:
        return 0
    count = sum(
        any(index.name_of(one) in nodes for one in state.running) and copies.has_copy(state, lost)
        for state in (index.in_use[array] for array in hit)
    )
    return max(count - 1, 0) * FAILURE_PER_ARRAY_MS


def takeovers_ms(arrays: int, failovers: int) -> int:
    """Return how much later the last array moves than a lone one would, if one successor takes over
    this many failovers, with this many arrays in all."""
    per_array_ms = TAKEOVER_PER_ARRAY_MS + arrays * CROWDING_PER_ARRAY_MS
    return max(arrays - 1, 0) * per_array_ms + max(failovers - 1, 0) * TAKEOVER_PER_FAILOVER_MS
