"""The parts of the driver interface that only the kernel's md needs."""

from typing import Protocol, runtime_checkable

from mdcluster.core.model.ids import ArrayId


@runtime_checkable
class ForeignStopEvents(Protocol):
    def on_foreign_stop(self, array: ArrayId) -> None:
        """Another program has stopped the array on this host."""


@runtime_checkable
class LateCalls(Protocol):
    def raise_if_call_is_late(self, array: ArrayId) -> None:
        """Raise IoTimeoutError while a call that has timed out may still change the array."""


@runtime_checkable
class CheapRequestCounts(Protocol):
    def request_counts(self, array: ArrayId) -> tuple[list[int], list[int]]:
        """Return the completed requests and those in flight, without the cost of `activity`."""


@runtime_checkable
class RaisesBlockSize(Protocol):
    def raises_block_size(self) -> bool:
        """Return whether a running array takes a member with larger blocks."""
