"""The extension of the driver interface for error gates (docs/adr/hosts.md)."""

from collections.abc import Callable, Iterable
from typing import Final, Protocol, runtime_checkable

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId, DeviceId

ERROR_GATES_LEVEL: Final = 5
"""The feature level that enables error gates. Below it, nodes may return to code without them."""


@runtime_checkable
class ErrorGateDriver(Protocol):
    """A driver with error gates. Its calls do not wait for `MdDriver` calls, which may hang."""

    def postpone_gates(self, until: Callable[[], bool]) -> None:
        """Attach members without error gates until `until()`, called in any thread, is true."""

    def committed(self, state: ArrayState) -> None:  # stops I/O to members that `state` drops
        """Stop new I/O to the members that `state` no longer uses, without blocking.

        Other nodes rely on this as soon as this node reports that it has begun to apply `state`.
        """

    async def release_gates(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        """Prepare for `unblock`: make these failed members' error gates fail I/O, not pause it."""

    async def add_gates(self, array: ArrayId) -> None:
        """Add error gates to the members that lack one, if the array allows that now.

        Unlike this interface's other calls, this one waits for the array's operations in progress.
        """

    def unreachable(self) -> list[tuple[ArrayId, DeviceId]]:  # members whose I/O fails
        """Return the members whose I/O is failing on this host."""

    def ungated(self) -> list[tuple[ArrayId, DeviceId]]:
        """Return the members that were attached without an error gate and still have none."""
