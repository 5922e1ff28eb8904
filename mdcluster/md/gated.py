"""The extension of the md port for a driver with error gates (docs/adr/0026-error-gates.md)."""

from collections.abc import Callable, Iterable
from typing import Final, Protocol, runtime_checkable

from mdcluster.core.model import ArrayId, ArrayState, DeviceId

GATES_LEVEL: Final = 5
"""Below this feature level a node may still go back to a release that knows no gates."""


@runtime_checkable
class GatedDriver(Protocol):
    """A gate holds a member's I/O, and md may wait for that I/O in any call of the port. So these
    calls go ahead of whatever is under way in the array."""

    def postpone_gates(self, until: Callable[[], bool]) -> None:
        """Attach members without gates until this is true. It is called from any thread."""

    def committed(self, state: ArrayState) -> None:
        """A state is about to be applied: start no more I/O on members that it drops. Never waits.

        Other nodes count on this as soon as this node says that it is applying the state.
        """

    async def release_gates(self, array: ArrayId, devices: Iterable[DeviceId]) -> None:
        """`unblock` of these members is to follow; those that were failed may give errors now."""

    async def add_gates(self, array: ArrayId) -> None:
        """Give members that were attached without a gate one, if the array allows that now.

        Unlike the other calls, this one takes its turn in the array.
        """

    def unreachable(self) -> list[tuple[ArrayId, DeviceId]]:
        """The members whose I/O is failing on this host."""

    def ungated(self) -> list[tuple[ArrayId, DeviceId]]:
        """The members that were attached without a gate, and could not be given one yet."""
