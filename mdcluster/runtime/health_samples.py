"""Collection of health measurements from the periodic member reads and from the driver."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from mdcluster.control.arrays import WaitInfo
from mdcluster.core.backoff import doubled
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.core.rules.copies.records import Evidence
from mdcluster.core.rules.snapshots import snapshot_array
from mdcluster.md.driver import Driver
from mdcluster.md.results import DriverError
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.status.measurements import ArrayMeasurements, SuperblockProbe

RESCAN_MIN_S: Final = 1.0
RESCAN_MAX_S: Final = 30.0


class HealthSampler:
    """The latest error and latency measurements of every array. Use only from the event loop."""

    def __init__(
        self,
        driver: Driver,
        registry: DeviceRegistry,
        state_of: Callable[[ArrayId], ArrayState | None],
    ) -> None:
        self._completed_requests: dict[ArrayId, int] = {}
        self._driver = driver
        self._registry = registry
        self._state_of = state_of
        self._arrays: dict[ArrayId, ArrayMeasurements] = {}
        # This subset of `_arrays` saves a health check from visiting every array.
        self._arrays_with_problems: dict[ArrayId, ArrayMeasurements] = {}
        self._member_missing = asyncio.Event()

    def record_poll(
        self,
        array: ArrayId,
        probes: Mapping[DeviceId, SuperblockProbe],
        evidence: Mapping[DeviceId, Evidence],
    ) -> None:
        if (state := self._state_of(array)) is None:
            return
        activity = None
        with suppress(DriverError):  # The driver raises this if the array does not run here.
            activity = self._driver.activity(array)
        one = self._arrays[array] = self._arrays.get(array) or ArrayMeasurements()
        one.note_opened(opened := self._driver.in_use_by(array))
        one.sample(state, probes, activity, boottime_ms())
        one.note_evidence(evidence, has_dropped_all=activity is not None and not opened)
        self._arrays_with_problems.pop(array, None)
        if one.has_problems:
            self._arrays_with_problems[array] = one
        if one.has_unreadable_members:
            self._member_missing.set()

    def was_used(self, array: ArrayId) -> bool:
        """Return whether applications on this node have had requests since the previous call."""
        completed, in_flight = [0], [0]
        with suppress(DriverError):
            completed, in_flight = self._driver.request_counts(array)
        before = self._completed_requests.get(array, 0)
        self._completed_requests[array] = sum(completed)
        return any(in_flight) or sum(completed) != before

    def keep_only(self, arrays: Collection[ArrayId]) -> None:
        for array in self._completed_requests.keys() - arrays:
            del self._completed_requests[array]
        for array in self._arrays.keys() - arrays:
            del self._arrays[array]
            self._arrays_with_problems.pop(array, None)

    def arrays_with_errors(self) -> list[ArrayId]:
        return [array for array, one in self._arrays_with_problems.items() if one.has_errors]

    def waiting(self, states: Iterable[ArrayState], node: str) -> Iterator[WaitInfo]:
        for state in states if self._arrays_with_problems else ():
            if one := self._with_problems(state.uuid):
                yield from one.waits(state, node, self._registry.reappeared_members)
            if state.snapshot and (one := self._with_problems(state.snapshot.uuid)):
                yield from one.snapshot_waits(
                    snapshot_array(state), node, self._registry.reappeared_members
                )

    def _with_problems(self, array: ArrayId) -> ArrayMeasurements | None:
        if one := self._arrays_with_problems.get(array):
            one.note_opened(self._driver.in_use_by(array))  # The next poll may be seconds away.
        return one

    async def rescan(self) -> None:
        """Rescan devices while a member is unreadable, since its path may have changed."""
        while await self._member_missing.wait():
            pause_s = RESCAN_MIN_S
            while any(one.has_unreadable_members for one in self._arrays_with_problems.values()):
                await self._registry.refresh()
                await asyncio.sleep(pause_s)
                pause_s = doubled(pause_s, RESCAN_MAX_S)
            self._member_missing.clear()
