"""A driver's own counts of an array's requests on this node, from which its health is judged."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from mdcluster.core.model import ArrayId, DeviceId
from mdcluster.md.io_counters import IoCounters


@dataclass(slots=True)
class RequestCounts:
    """Requests of applications. completed and in_flight: reads, then all others.

    Failed requests count as completed too. error: why the latest one failed.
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
class Activity:
    """A sample. refuses: why the driver fails requests without counting them, or ''."""

    requests: RequestCounts
    members: Mapping[DeviceId, IoCounters]
    refuses: str = ""


@runtime_checkable
class SampledDriver(Protocol):
    def activity(self, array: ArrayId) -> Activity:
        """Raises DriverError if the array does not run here. Never waits for a device."""
