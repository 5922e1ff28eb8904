"""The task that switches write caches off again, since a disk can be reset without an I/O error.

It covers the arrays that run elsewhere too. A takeover then finds Linux already sending flushes.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ARRAYS_MAX, DeviceId
from mdcluster.host import multipathd
from mdcluster.host.blockdev import read_attribute, sysfs_dir, write_cache_mode
from mdcluster.host.caches import members
from mdcluster.host.caches.verdict import CacheState
from mdcluster.requests.write_caches import caching_disk, kept_on_text
from mdcluster.scheduling.scheduler import Urgency, after_rush
from mdcluster.scheduling.tasks import every
from mdcluster.scheduling.workers import IoTimeoutError, Workers

log = logging.getLogger("mdcluster.daemon")

PERIOD_S: Final = 10.0


class CacheKeeper:
    def __init__(
        self,
        arrays: Callable[[], Iterable[ArrayState]],
        path_of: Callable[[DeviceId], str | None],
        quorum_disk: Callable[[], str | None],
    ) -> None:
        self._arrays, self._path_of, self._quorum_disk = arrays, path_of, quorum_disk
        self._workers = Workers(4 * ARRAYS_MAX, urgency=Urgency.BACKGROUND)
        self._reported: set[str] = set()
        self._reloaded_maps: set[str] = set()

    async def run(self) -> None:
        async for _ in every(PERIOD_S, at_once=True):
            await after_rush()
            await self.check()

    async def check(self) -> None:
        known = (m for state in self._arrays() if not state.released for m in state.writable)
        paths = {path: m.protected_cache for m in known if (path := self._path_of(m.device))}
        exposed = [path for path, is_protected in paths.items() if not is_protected]
        if (quorum_disk := self._quorum_disk()) and await self._may_lose_votes(quorum_disk, paths):
            exposed.append(quorum_disk)
        await asyncio.gather(*map(self._keep_off, exposed))

    async def _may_lose_votes(self, path: str, member_paths: Iterable[str]) -> bool:
        """A vote is written with FUA, which passes the cache. Without FUA, Linux sends a write and
        then a flush. A disk that also holds a member follows that member's declaration."""
        for disk in members.disks_of(path):
            with suppress(IoTimeoutError):
                if not await self._call(disk, partial(_has_fua, disk)):
                    return all(disk not in members.disks_of(one) for one in member_paths)
        return False

    async def _keep_off(self, path: str) -> None:
        caches = await members.switch_off(path, self._workers, members.WRITES_WAIT_MS)
        if caching_disk(caches) and path not in self._reported:
            self._reported.add(path)
            log.error("%s; see mdcadm --doctor", kept_on_text(path))
        answered = [disk for disk, state in caches.items() if state is not CacheState.NO_ANSWER]
        if (device := sysfs_dir(path)) and answered and device not in caches:
            with suppress(IoTimeoutError):
                await self._call(device, partial(self._update_map, path, device, answered))

    def _update_map(self, path: str, device: Path, disks: list[Path]) -> None:
        """Reload a multipath map that drops the flushes which its paths now take, or that sends FUA
        writes which they no longer take. If that changes nothing, it is not repeated."""
        if not multipathd.is_map(device):
            return
        drops_flushes = not _gets_flushes(device) and any(map(_gets_flushes, disks))
        if not (drops_flushes or (_has_fua(device) and not any(map(_has_fua, disks)))):
            self._reloaded_maps.discard(path)
        elif path not in self._reloaded_maps:
            name = read_attribute(device, "dm/name")
            if multipathd.run("reload", "map", name):
                self._reloaded_maps.add(path)

    async def _call[T](self, device: Path, call: Callable[[], T]) -> T:
        return await self._workers.run(str(device), members.WRITES_WAIT_MS, call)


def _gets_flushes(device: Path) -> bool:
    return write_cache_mode(device) == "write back"


def _has_fua(device: Path) -> bool:
    return read_attribute(device, "queue/fua") == "1"
