"""The parts of the driver interface for a recovery from a last copy that refuses writes."""

from collections.abc import Collection
from typing import Protocol, runtime_checkable

from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.md.driver import DriverError


class BitsOnlyOnTargetsError(DriverError):
    """Merged bits are in memory and on the recovering members, but the last copy refused them.

    That is enough for a recovery, which leaves the merged slots as they are.
    """


@runtime_checkable
class AvoidsWritesToSources(Protocol):
    def note_unwritable(self, array: ArrayId, devices: Collection[DeviceId]) -> None:
        """Record the members that have not taken the latest superblock write."""
