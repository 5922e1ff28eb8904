"""The memory that this host has for the guests of all failovers, by which the writer places them.

It changes only with the host's other guests, since each new value costs a report to the writer.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.core.model.ids import NodeId
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.checks.memory import for_failovers_mib
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.handlers.failover.pools import PERIOD_S, Pools
from mdcluster.runtime.calls import GUESTS_MEMORY
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.tasks import every, start_monitor
from mdcluster.scheduling.workers import Workers

_DEADLINE_MS: Final = 4000


class GuestMemory:
    def __init__(
        self,
        calls: RemoteCalls,
        pools: Pools,
        settings: Callable[[], Settings],
        on_change: Callable[[], None],
    ) -> None:
        self._pools, self._settings, self._on_change = pools, settings, on_change
        self._workers = Workers()
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False
        self.mib = 0  # while it is unknown
        calls.serve(GUESTS_MEMORY, self._on_question)

    def update(self) -> None:
        """Watch the memory for as long as guests may come to this host."""
        is_needed = not self._is_closed and bool(self._pools.failovers())
        if is_needed and self._task is None:
            self._task = start_monitor("guests' memory", self._watch)
        elif self._task and not is_needed:
            self._task.cancel()
            self._task = None

    def close(self) -> None:
        self._is_closed = True
        self.update()

    async def _watch(self) -> None:
        async for _ in every(PERIOD_S, at_once=True):
            await self._measure()

    async def _on_question(self, _: NodeId, __: None) -> int:
        await self._measure()
        return self.mib

    async def _measure(self) -> None:
        files = LibvirtFiles(self._settings().failover.libvirt_root)
        read = partial(for_failovers_mib, files, {x.uuid for x in self._pools.listed_guests()})
        with suppress(MdclusterError, OSError):  # The checks report files that cannot be read.
            if (mib := await self._workers.run("guests' memory", _DEADLINE_MS, read)) != self.mib:
                self.mib = mib
                self._on_change()
