"""Per-array request counts that a driver keeps on this node, for health reports."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.md.io_counters import IoCounters


@dataclass(slots=True)
class RequestCounts:
    """Counts of application requests, as [reads, all other requests].

    Failed requests also count as completed. `error` is the reason for the latest failure.
    """

    completed: list[int] = field(default_factory=lambda: [0, 0])
    in_flight: list[int] = field(default_factory=lambda: [0, 0])
    failed: int = 0
    error: str = ""

    def note_failure(self, error: str) -> None:
        self.failed, self.error = self.failed + 1, error

    def copy(self) -> "RequestCounts":
        return RequestCounts([*self.completed], [*self.in_flight], self.failed, self.error)


@dataclass(frozen=True, slots=True)
class ActivitySample:
    """A sample of an array's request counts and of its members' I/O counters."""

    requests: RequestCounts
    members: Mapping[DeviceId, IoCounters]
    refusal_reason: str = ""  # why the driver fails requests without counting them, or ''


@runtime_checkable
class SampledDriver(Protocol):
    def activity(self, array: ArrayId) -> ActivitySample:
        """Sample the counts without blocking. Raise DriverError if the array is not running."""
