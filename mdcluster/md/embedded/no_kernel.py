"""The calls of `Driver` that have nothing to do without the kernel's md and its error gates."""

from collections.abc import Collection, Iterable

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.md.driver import Driver
from mdcluster.md.results import SyncStep


class WithoutKernel:
    def spare_steady_arrays(self, me: Incarnation) -> None: ...

    def was_inherited_steady(self, array: ArrayId) -> bool:
        return False

    def committed(self, state: ArrayState) -> None: ...

    async def release_gates(self, array: ArrayId, devices: Iterable[DeviceId]) -> None: ...

    async def add_gates(self, array: ArrayId) -> None: ...

    def unreachable(self) -> list[tuple[ArrayId, DeviceId]]:
        return []

    def ungated(self) -> list[tuple[ArrayId, DeviceId]]:
        return []

    def note_unwritable(self, array: ArrayId, devices: Collection[DeviceId]) -> None: ...

    def raise_if_call_is_late(self, array: ArrayId) -> None: ...

    def raises_block_size(self) -> bool:
        return False

    async def slide_sync(
        self: Driver, array: ArrayId, hi_sectors: int, lead_sectors: int
    ) -> SyncStep:
        return await self.limit_sync(array, hi_sectors)

    def request_counts(self: Driver, array: ArrayId) -> tuple[list[int], list[int]]:
        requests = self.activity(array).requests
        return requests.completed, requests.in_flight
