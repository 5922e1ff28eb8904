"""Watches the members of running arrays for adoption by another cluster.

Each node reads the headers itself: its md writes without asking the writer.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from mdcluster.core.model import ArrayId, DeviceId
from mdcluster.md.driver import Identity, MdDriver
from mdcluster.members.errors import AdoptedError
from mdcluster.members.ownership import Ownership
from mdcluster.members.registry import Registry
from mdcluster.workers import AccessLateError, Workers

POLL_S: Final = 1.0
ARRAYS_PER_POLL: Final = 16


class OwnershipWatch:
    """Lives in the event loop. The executor sets `on_adopted`, which gets the array and why."""

    def __init__(
        self, ownership: Ownership, driver: MdDriver, registry: Registry, deadline_ms: int
    ) -> None:
        self._ownership = ownership
        self._driver = driver
        self._registry = registry
        self._deadline_ms = deadline_ms
        self._workers = Workers()  # a late read here must not fail a superblock write
        self.on_adopted: Callable[[ArrayId, str], None] = lambda _array, _why: None
        loop = asyncio.get_running_loop()

        def on_refused(identity: Identity, why: str) -> None:
            loop.call_soon_threadsafe(self._report, identity, why)

        ownership.on_refused = on_refused

    async def poll(self) -> None:
        """Check all running arrays in turn, until cancelled."""
        due: list[ArrayId] = []
        while True:
            await asyncio.sleep(POLL_S)
            due = due or list(self._driver.arrays())
            batch, due = due[:ARRAYS_PER_POLL], due[ARRAYS_PER_POLL:]
            await asyncio.gather(*map(self.check, batch))

    async def check(self, array: ArrayId) -> None:
        """Read the members that md has open now; an adoption is reported before this returns."""
        members = self._driver.in_use_by(array).items()
        await asyncio.gather(*(self._check_member(*member) for member in members))

    async def _check_member(self, device: DeviceId, identity: Identity) -> None:
        path = self._registry.path_of(device) or self._registry.former_paths.get(device)
        if path is None:
            return
        try:
            with suppress(AccessLateError):
                check = partial(self._ownership.check, path, identity)
                await self._workers.run(path, self._deadline_ms, check)
        except AdoptedError as error:
            self._report(identity, str(error))

    def _report(self, identity: Identity, why: str) -> None:
        for array in self._driver.arrays():
            if identity in self._driver.in_use_by(array).values():
                self.on_adopted(array, why)
