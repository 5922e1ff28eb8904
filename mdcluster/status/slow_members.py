"""Detection of a slow member on one node, compared with its own history and with its mirrors.

A member at a far site is always slower than its mirror, and load slows all members down. A member
therefore counts as slow only if its latency has grown much more than its mirrors' latency.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from mdcluster.core.model.ids import DeviceId

SLOW_LATENCY_MIN_MS: Final = 20.0  # a member with a lower latency never counts as slow
SLOWDOWN_FACTOR: Final = 4.0  # how much more than its mirrors a slow member's latency has grown
BASELINE_LATENCY_MIN_MS: Final = 1.0
"""The floor for a member's long-term mean latency. Lower values are mostly noise from the host."""
SAMPLES_TO_CONFIRM_SLOW: Final = 5  # this many more slow than normal samples make a member slow
HISTORY_SAMPLES: Final = 600  # the usual latency averages about this many samples


@dataclass(slots=True)
class _LatencyHistory:
    baseline_ms: float = 0
    samples: int = 0
    recent_ms: float = 0
    # A slow sample adds 1 and a normal sample subtracts 1, within 0 to `SAMPLES_TO_CONFIRM_SLOW`.
    slow_score: int = 0
    is_slow: bool = False

    @property
    def slowdown(self) -> float:
        return (
            self.recent_ms / max(self.baseline_ms, BASELINE_LATENCY_MIN_MS) if self.samples else 1
        )

    def record(self, *, suspicious: bool) -> None:
        self.slow_score = (
            min(self.slow_score + 1, SAMPLES_TO_CONFIRM_SLOW)
            if suspicious
            else max(self.slow_score - 1, 0)
        )
        self.is_slow = self.slow_score == SAMPLES_TO_CONFIRM_SLOW or (
            self.is_slow and self.slow_score > 0
        )
        if not suspicious:
            self.samples = min(self.samples + 1, HISTORY_SAMPLES)
            self.baseline_ms += (self.recent_ms - self.baseline_ms) / self.samples


class MemberLatencies:
    def __init__(self) -> None:
        self._members: dict[DeviceId, _LatencyHistory] = {}

    def sample(self, latencies_ms: Mapping[DeviceId, float], exempt: Collection[DeviceId]) -> None:
        """Record a sample. `exempt` members serve for comparison, but are never judged slow."""
        self._members = {x: self._members.get(x) or _LatencyHistory() for x in latencies_ms}
        for device, history in self._members.items():
            history.recent_ms = latencies_ms[device]
        growths = {device: history.slowdown for device, history in self._members.items()}
        least = max(min(growths.values(), default=1), 1)
        for device, history in self._members.items():
            stands_out = (
                history.recent_ms >= SLOW_LATENCY_MIN_MS
                and growths[device] >= SLOWDOWN_FACTOR * least
            )
            history.record(suspicious=stands_out and device not in exempt)

    def slow_members(self) -> dict[DeviceId, str]:
        """Return the slow members, each with a description of its current and usual latency."""
        return {
            device: f"a request takes {one.recent_ms:.0f} ms instead of {one.baseline_ms:.1f} ms"
            for device, one in self._members.items()
            if one.is_slow
        }
