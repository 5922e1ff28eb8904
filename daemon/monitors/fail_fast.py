"""The task that keeps multipath maps and transports from queueing I/O for a dead storage box."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.daemon.tuning.command_timeouts import lower_command_timeouts
from mdcluster.errors import MdclusterError
from mdcluster.md.kernel.linux import dm
from mdcluster.md.kernel.linux.queueing import limit_queueing
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.runtime.poll_budget import PollBudget
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.tasks import start_monitor
from mdcluster.scheduling.workers import Workers

log = logging.getLogger("mdcluster.daemon")

PAUSE_MIN_S: Final = 1.0
PAUSE_MAX_S: Final = 10.0
INTERVAL_S: Final = 20.0
"""Device-mapper reports lost paths and new gates. Other changes are noticed after this long."""
DEADLINE_MS: Final = 10_000


@asynccontextmanager
async def failing_fast(
    settings: Settings, stored: StableState, registry: DeviceRegistry
) -> AsyncIterator[None]:
    """Limit the queueing. On exit, the limits stay only below arrays that keep running."""
    workers, last_error = Workers(urgency=Urgency.WRITES), ""

    def member_paths() -> list[str]:
        arrays = [one for one in map(stored.array, stored.entries) if one and not one.released]
        return [path for one in arrays for m in one.members if (path := registry.path_of(m.device))]

    def limit(paths: list[str]) -> None:
        lower_command_timeouts(paths, settings.timing)
        limit_queueing(settings.paths.run_dir / "queueing", {*_device_numbers(paths)})

    async def update(paths: list[str]) -> None:
        nonlocal last_error
        try:
            await workers.run("multipathd", DEADLINE_MS, partial(limit, paths))
        except (MdclusterError, OSError) as error:
            if str(error) != last_error:
                log.warning("a dead storage box may stall the arrays: %s", error)
            last_error = str(error)

    async def run() -> None:
        while True:
            async with _until_dm_event():
                budget = PollBudget()
                await update([*member_paths(), str(settings.quorum.disk or "")])
                await asyncio.sleep(budget.period_s(PAUSE_MIN_S, PAUSE_MAX_S))

    task = start_monitor("queueing limits", run)
    try:
        yield
    finally:
        task.cancel()
        await update([])


def _device_numbers(paths: Iterable[str]) -> Iterator[str]:
    for path in paths:
        with suppress(OSError):
            if number := os.stat(path).st_rdev:
                yield f"{os.major(number)}:{os.minor(number)}"


@asynccontextmanager
async def _until_dm_event() -> AsyncIterator[None]:
    """On exit, wait up to `INTERVAL_S` for a device-mapper event, unless one came since entry."""
    loop, arrived, fd = asyncio.get_running_loop(), asyncio.Event(), -1
    with suppress(dm.DmError):  # The first error gate loads the module.
        fd = dm.open_control()  # Opening it arms the poll (dm-ioctl.c, dm_open).
    try:
        yield
        if fd >= 0:
            loop.add_reader(fd, arrived.set)
        with suppress(TimeoutError):
            async with asyncio.timeout(INTERVAL_S):
                await arrived.wait()
    finally:
        if fd >= 0:
            loop.remove_reader(fd)
            os.close(fd)
