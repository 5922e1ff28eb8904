"""Collects the evidence for health from the poll of the members and from the driver."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from mdcluster.control.arrays import Waiting
from mdcluster.core.model import ArrayId, ArrayState, DeviceId
from mdcluster.gate import boottime_ms
from mdcluster.md.activity import SampledDriver
from mdcluster.md.driver import DriverError, MdDriver
from mdcluster.members.registry import Registry
from mdcluster.requests.evidence import ArrayEvidence, Probe

RESCAN_MIN_S: Final = 1.0
RESCAN_MAX_S: Final = 30.0


class Evidence:
    """Lives in the event loop."""

    def __init__(
        self,
        driver: MdDriver,
        registry: Registry,
        state_of: Callable[[ArrayId], ArrayState | None],
    ) -> None:
        self._sampled = driver if isinstance(driver, SampledDriver) else None
        self._registry = registry
        self._state_of = state_of
        self._arrays: dict[ArrayId, ArrayEvidence] = {}
        self._notable: dict[ArrayId, ArrayEvidence] = {}  # so that a look costs nothing per array
        self._missing = asyncio.Event()

    def polled(self, array: ArrayId, probes: Mapping[DeviceId, Probe]) -> None:
        if (state := self._state_of(array)) is None:
            return
        activity = None
        with suppress(DriverError):  # the array does not run here
            activity = self._sampled.activity(array) if self._sampled else None
        one = self._arrays[array] = self._arrays.get(array) or ArrayEvidence()
        one.sample(state, probes, activity, boottime_ms())
        self._notable.pop(array, None)
        if one.has_waits:
            self._notable[array] = one
        if one.misses_members:
            self._missing.set()

    def keep_only(self, arrays: Collection[ArrayId]) -> None:
        for array in self._arrays.keys() - arrays:
            del self._arrays[array]
            self._notable.pop(array, None)

    def lacking(self) -> list[ArrayId]:
        return [array for array, one in self._notable.items() if one.is_lacking]

    def waiting(self, states: Iterable[ArrayState], node: str) -> Iterator[Waiting]:
        for state in states if self._notable else ():
            if one := self._notable.get(state.uuid):
                yield from one.waits(state, node, self._registry.returned)

    async def rescan(self) -> None:
        """Look for unreadable members under other names, until cancelled."""
        while await self._missing.wait():
            pause_s = RESCAN_MIN_S
            while any(one.misses_members for one in self._notable.values()):
                await self._registry.refresh()
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, RESCAN_MAX_S)
            self._missing.clear()
