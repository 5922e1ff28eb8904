"""Committed timings, and the joint timings that are in force while they change.

A change takes two commits: old to joint, and joint to new. Under joint timings, a node uses the
shorter value for a lease that it holds, and the longer value when it waits for another node. That
is safe whether the others use the old or the new timings. The second commit waits until every node
has stored the first, so the old and the new timings are never in force together.

`watchdog_ms` is not committed. It describes hardware that each daemon programs at its start, and
the connection handshake refuses a peer with another value.
"""

from dataclasses import dataclass, fields, replace

from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import TimingValues
from mdcluster.core.timing import Timing

_COMMITTED_FIELDS = tuple(f.name for f in fields(Timing) if f.name != "watchdog_ms")
_SHORTER_WINS_FIELDS = frozenset({"heartbeat_ms", "grace_ms", "hold_target_ms", "retry_min_ms"})


@dataclass(frozen=True, slots=True)
class JointTiming(Timing):
    """Timings that are safe with peers on the old or the new timings, which `old_and_new` holds."""

    old_and_new: tuple[Timing, ...] = ()

    @property
    def lease_usable_ms(self) -> int:
        return min(side.lease_usable_ms for side in self.old_and_new)

    @property
    def io_lease_usable_ms(self) -> int:
        return min(side.io_lease_usable_ms for side in self.old_and_new)

    @property
    def watchdog_fence_ms(self) -> int | None:
        return max(side.watchdog_fence_ms or 0 for side in self.old_and_new) or None

    @property
    def watchdog_reset_ms(self) -> int:
        return max(side.watchdog_reset_ms for side in self.old_and_new)

    @property
    def all_leases_expired_ms(self) -> int:
        """How long until all leases and grace periods under the old and new timings have ended."""
        return max(
            self.on_any_clock(max(side.lease_ms, side.io_lease_ms) + side.grace_ms)
            for side in self.old_and_new
        )


def joint_timing_of(old: Timing, new: Timing) -> JointTiming:
    values = {
        name: (min if name in _SHORTER_WINS_FIELDS else max)(getattr(old, name), getattr(new, name))
        for name in _COMMITTED_FIELDS
    }
    return JointTiming(**values, watchdog_ms=old.watchdog_ms, old_and_new=(old, new))


def committed_values(timing: Timing) -> TimingValues:
    return tuple((name, getattr(timing, name)) for name in _COMMITTED_FIELDS)


def with_committed_values(local: Timing, values: TimingValues) -> Timing:
    return replace(local, **{name: value for name, value in values if name in _COMMITTED_FIELDS})


def effective_timing(cluster: ClusterState, local: Timing) -> Timing:
    old = with_committed_values(local, cluster.timing)
    return (
        joint_timing_of(old, with_committed_values(local, cluster.next_timing))
        if cluster.next_timing
        else old
    )
