"""Collection of health measurements from the periodic member reads and from the driver."""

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
    """The latest health measurements of every array. Use it only from the event loop."""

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
        # Only the arrays with problems, so that a health check need not visit every array.
        self._notable: dict[ArrayId, ArrayEvidence] = {}
        self._missing = asyncio.Event()

    def polled(self, array: ArrayId, probes: Mapping[DeviceId, Probe]) -> None:
        if (state := self._state_of(array)) is None:
            return
        activity = None
        with suppress(DriverError):  # The array does not run on this node.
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
        """Rescan devices while a member is unreadable, since its path may have changed."""
        while await self._missing.wait():
            pause_s = RESCAN_MIN_S
            while any(one.misses_members for one in self._notable.values()):
                await self._registry.refresh()
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, RESCAN_MAX_S)
            self._missing.clear()
