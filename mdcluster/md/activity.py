"""Per-array request counts that a driver keeps on this node, for health reports."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from mdcluster.core.model.ids import DeviceId
from mdcluster.md.io.counters import IoCounters


@dataclass(slots=True)
class RequestCounts:
    """Counts of application requests. Each list is [reads, all other requests]."""

    completed: list[int] = field(default_factory=lambda: [0, 0])  # includes failed requests
    in_flight: list[int] = field(default_factory=lambda: [0, 0])
    failed: int = 0
    error: str = ""  # the reason for the latest failure

    def note_failure(self, error: str) -> None:
        self.failed, self.error = self.failed + 1, error

    def copy(self) -> RequestCounts:
        return RequestCounts([*self.completed], [*self.in_flight], self.failed, self.error)


@dataclass(frozen=True, slots=True)
class ActivitySample:
    requests: RequestCounts
    members: Mapping[DeviceId, IoCounters]
    refusal_reason: str = ""  # why the driver now rejects all requests without counting them
    needs_restart: bool = False  # the refusal ends when the array is restarted on this node
