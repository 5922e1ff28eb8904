"""Switches off the caches of all disks below a member: its paths, or the parts of a volume.

A member that is a file has no such disks, so the disk below an image is never touched.

A path that hangs delays one call by its time limit. Later calls find that command still running,
and skip the path. So neither a start nor a gate waits long for a cache, and no threads pile up.
"""

import asyncio
import logging
from collections.abc import Collection
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.host.blockdev import disks_below, sysfs_dir
from mdcluster.host.caches import disks
from mdcluster.host.caches.verdict import CacheState
from mdcluster.scheduling.threads import start_future
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger(__name__)

WRITES_WAIT_MS: Final = 1000
"""How long writes wait for a switch. One that takes longer goes on beside them."""
COMMAND_WAIT_MS: Final = 10_000

Caches = dict[Path, CacheState]
"""The state of each disk below a member, by its sysfs directory."""


def disks_of(path: str) -> list[Path]:
    device = sysfs_dir(path)
    return list(dict.fromkeys(disks_below(device))) if device else []


async def switch_off(path: str, workers: Workers, wait_ms: int, *, trial: bool = False) -> Caches:
    return await switch_disks_off(disks_of(path), workers, wait_ms, trial=trial)


async def switch_disks_off(
    below: Collection[Path], workers: Workers, wait_ms: int, *, trial: bool = False
) -> Caches:
    async def switch(disk: Path) -> CacheState:
        try:
            return await workers.run(str(disk), wait_ms, partial(_switch, disk, trial=trial))
        except IoTimeoutError:
            return CacheState.NO_ANSWER

    return dict(zip(below, await asyncio.gather(*map(switch, below)), strict=True))


class BlockingSwitch:
    """The switch of one member, for one caller at a time that is not on the event loop."""

    def __init__(self) -> None:
        self._calls: dict[Path, Future[CacheState]] = {}

    def run(self, path: str, wait_ms: int = WRITES_WAIT_MS, *, trial: bool = False) -> Caches:
        below = disks_of(path)
        hung = {disk: call for disk, call in self._calls.items() if not call.done()}
        started = {
            disk: start_future(partial(_switch, disk, trial=trial), name="write cache")
            for disk in below
            if disk not in hung
        }
        self._calls = hung | started
        wait(started.values(), wait_ms / 1000)
        answers = {disk: call.result() for disk, call in started.items() if call.done()}
        return dict.fromkeys(below, CacheState.NO_ANSWER) | answers


def _switch(disk: Path, *, trial: bool) -> CacheState:
    """Switch off one disk's cache. A `trial` changes nothing, and predicts the result."""
    state = disks.switch_off(disk, trial=trial)
    if state is CacheState.SWITCHED_OFF and not trial:
        log.info("switched off the write cache of /dev/%s", disk.name)
    return state
