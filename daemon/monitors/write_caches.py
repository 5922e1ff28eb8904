"""The task that switches write caches off again, since a disk can be reset without an I/O error.

It covers the arrays that run elsewhere too. A takeover then finds Linux already sending flushes.
"""

import asyncio
import logging
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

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


class _Stack(NamedTuple):
    """The sysfs directories of the devices that a path stands for."""

    disks: list[Path]
    multipath_map: Path | None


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
        quorum_disk = self._quorum_disk()
        stacks = await asyncio.to_thread(_stacks_of, [*paths, *filter(None, [quorum_disk])])
        exposed = [path for path, is_protected in paths.items() if not is_protected]
        member_disks = {disk for path in paths for disk in stacks[path].disks}
        if quorum_disk and await self._may_lose_votes(stacks[quorum_disk].disks, member_disks):
            exposed.append(quorum_disk)
        disks = {disk for path in exposed for disk in stacks[path].disks}
        caches = await members.switch_disks_off(disks, self._workers, members.WRITES_WAIT_MS)
        await asyncio.gather(*(self._keep_off(path, stacks[path], caches) for path in exposed))

    async def _may_lose_votes(self, disks: Iterable[Path], member_disks: Container[Path]) -> bool:
        """A vote is written with FUA, which passes the cache. Without FUA, Linux sends a write and
        then a flush. A disk that also holds a member follows that member's declaration."""
        for disk in disks:
            with suppress(IoTimeoutError):
                if not await self._call(disk, partial(_has_fua, disk)):
                    return disk not in member_disks
        return False

    async def _keep_off(self, path: str, stack: _Stack, all_caches: members.Caches) -> None:
        caches = {disk: all_caches[disk] for disk in stack.disks}
        if caching_disk(caches) and path not in self._reported:
            self._reported.add(path)
            log.error("%s; see mdcadm --doctor", kept_on_text(path))
        answered = [disk for disk, state in caches.items() if state is not CacheState.NO_ANSWER]
        if (device := stack.multipath_map) and answered and device not in caches:
            with suppress(IoTimeoutError):
                await self._call(device, partial(self._update_map, path, device, answered))

    def _update_map(self, path: str, device: Path, disks: list[Path]) -> None:
        """Reload a multipath map that drops the flushes which its paths now take, or that sends FUA
        writes which they no longer take. If that changes nothing, it is not repeated."""
        drops_flushes = not _gets_flushes(device) and any(map(_gets_flushes, disks))
        if not (drops_flushes or (_has_fua(device) and not any(map(_has_fua, disks)))):
            self._reloaded_maps.discard(path)
        elif path not in self._reloaded_maps:
            name = read_attribute(device, "dm/name")
            if multipathd.run("reload", "map", name):
                self._reloaded_maps.add(path)

    async def _call[T](self, device: Path, call: Callable[[], T]) -> T:
        return await self._workers.run(str(device), members.WRITES_WAIT_MS, call)


def _stacks_of(paths: Iterable[str]) -> dict[str, _Stack]:
    def stack_of(path: str) -> _Stack:
        device = sysfs_dir(path)
        is_map = device is not None and multipathd.is_map(device)
        return _Stack(members.disks_of(path), device if is_map else None)

    return {path: stack_of(path) for path in paths}


def _gets_flushes(device: Path) -> bool:
    return write_cache_mode(device) == "write back"


def _has_fua(device: Path) -> bool:
    return read_attribute(device, "queue/fua") == "1"
