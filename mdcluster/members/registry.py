"""Which path leads to which device on this host.

Device names differ between hosts and change over reboots: a path that somebody named is a
hint, the device UUID decides. The registry looks at the configured globs and directories and
at the hints, read-only, many at a time; a device that hangs delays a scan by one deadline, once.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path

from mdcluster.core.model import ArrayId, DeviceId
from mdcluster.members.errors import MembersError
from mdcluster.members.look import Identity, Look, candidates, look
from mdcluster.members.places import load_places, save_places
from mdcluster.workers import AccessLateError, Workers


@dataclass(frozen=True, slots=True)
class Owned:
    """A member on this host, and the array and cluster that own it, as it says."""

    device: DeviceId
    array: ArrayId
    array_name: str
    cluster: str
    cluster_uuid: str
    other_cluster: str = ""  # as in Look


LOOKS_AT_ONCE = 16
RESCAN_MIN_MS = 1000
REMEMBERED_MAX = 4096
_SCAN_KEY = "scan of the member directories"
log = logging.getLogger(__name__)


class Registry:
    """Paths by device UUID. patterns: Settings.driver.members. For one event loop.

    in_use: the members that md has open here. A copy of one never passes for it, also while it
    cannot be read, or after it is gone. places: the file that remembers paths over restarts.
    """

    def __init__(
        self,
        patterns: Iterable[str],
        workers: Workers,
        look_deadline_ms: int,
        in_use: Callable[[], Mapping[DeviceId, Identity]] = dict,
        places: Path | None = None,
    ) -> None:
        self._places = places
        self._patterns = tuple(patterns)
        self._workers = workers
        self._deadline_ms = look_deadline_ms
        self._in_use = in_use
        self._paths: dict[DeviceId, str] = {}
        self._identities: dict[DeviceId, Identity] = {}
        self._owned: tuple[Owned, ...] = ()
        self.returned: frozenset[DeviceId] = frozenset()
        """Open members that the latest scan saw only as other devices."""
        self.absent: set[DeviceId] = set()
        """Devices that had a path, and that no scan has seen since."""
        self._hints = {} if places is None else load_places(places)
        self._kept = dict(self._hints)
        self._scanned_at_ms: float | None = None
        self.after_look: Callable[[Look], Awaitable[Look | None]] | None = None
        """May amend a look, or return None to have the device read again."""
        self.annotate: Callable[[Look], Look] = lambda seen: seen
        """Adds to each look what only the cluster's state can tell."""
        self._scans_begun = 0
        self._last_scan: tuple[int, tuple[Look, ...]] = (0, ())
        self._skipped: dict[DeviceId, Identity] = {}  # by the last scan
        self._turn = asyncio.Lock()
        self._wanted: set[DeviceId] = set()  # by all who wait for the next scan
        self._saving = asyncio.Lock()
        self._looking = asyncio.Semaphore(LOOKS_AT_ONCE)

    def path_of(self, device: DeviceId) -> str | None:
        """Where the device was seen last."""
        return self._paths.get(device)

    @property
    def paths(self) -> dict[DeviceId, str]:
        """All that is known, for views."""
        return dict(self._paths)

    @property
    def former_paths(self) -> dict[DeviceId, str]:
        """Of those that are not to be found now: where they were, if no other one is there."""
        taken = {*self._paths.values()}
        gone = self._kept.keys() - self._paths.keys()
        return {device: self._kept[device] for device in gone if self._kept[device] not in taken}

    @property
    def numbers(self) -> dict[DeviceId, tuple[int, int]]:
        """Major and minor of those that are block devices, for views."""
        return {
            device: (os.major(number), os.minor(number))
            for device, (folder, number) in self._identities.items()
            if folder == 0
        }

    @property
    def owned(self) -> tuple[Owned, ...]:
        """Of all members with the guard bit that the latest scan has seen."""
        return self._owned

    def remember(self, device: DeviceId, path: str, identity: Identity | None = None) -> None:
        """This path was proved to lead to the device."""
        if len(self._paths) >= REMEMBERED_MAX and device not in self._paths:
            self._make_room()
        self._paths[device] = path
        self.absent.discard(device)
        if identity is not None:
            self._identities[device] = identity

    def hint(self, device: DeviceId, path: str) -> None:
        """Somebody says so: looked at first, never believed."""
        if len(self._hints) >= REMEMBERED_MAX and device not in self._hints:
            del self._hints[next(iter(self._hints))]
        self._hints[device] = path

    def _make_room(self) -> None:
        """Thousands may have come and gone; who is still here is found again when it is needed."""
        in_use = self._in_use()
        idle = (device for device in self._paths if device not in in_use)
        for device in tuple(islice(idle, REMEMBERED_MAX // 2)):
            self.forget(device)

    def forget(self, device: DeviceId) -> None:
        """The path turned out to lead elsewhere."""
        self._paths.pop(device, None)
        self._identities.pop(device, None)

    async def keep_places(self) -> None:
        """Where members are, or were last, for after a restart."""
        if not self._paths.items() <= self._kept.items():
            async with self._saving:  # else each array of a joining node would write the file
                await self._save_places()

    async def _save_places(self) -> None:
        gone = {device: path for device, path in self._kept.items() if device not in self._paths}
        known = dict(islice((self._paths | gone).items(), REMEMBERED_MAX))
        if self._places is None or known == self._kept:
            return
        save = partial(save_places, self._places, known)
        try:
            await self._workers.run(str(self._places), self._deadline_ms, save)
            self._kept = known
        except (OSError, AccessLateError) as error:
            log.warning(
                "cannot save the member path cache: %s; the next start may rescan devices", error
            )

    async def look(self, path: str, *, probe: bool = True) -> Look:
        """Read one device. Raises nothing."""
        seen = await self._read(path, probe)
        if self.after_look is None:
            return seen
        return await self.after_look(seen) or await self._read(path, probe)

    async def _read(self, path: str, probe: bool) -> Look:
        async with self._looking:
            try:
                read = partial(look, path, probe=probe)
                return self.annotate(await self._workers.run(path, self._deadline_ms, read))
            except AccessLateError as error:
                return Look(path, problem=str(error))

    async def look_all(self, paths: Iterable[str], *, probe: bool = True) -> tuple[Look, ...]:
        """Several devices at the same time, in the order given."""
        return tuple(await asyncio.gather(*(self.look(path, probe=probe) for path in paths)))

    async def scan(
        self, hints: Iterable[str] = (), *, only: Collection[DeviceId] | None = None
    ) -> tuple[Look, ...]:
        """Look at everything now; what was seen is remembered. Scans come one after the other.

        Callers share a scan that began after they asked: a node joins all its arrays at once.
        only: the devices that the caller looks for. Members that md has open as other devices are
        not read then, since they can be neither these nor copies of these.
        """
        hints, asked = tuple(hints), self._scans_begun
        self._wanted.update(only or ())
        async with self._turn:
            number, looks = self._last_scan
            covers = not self._skipped or (
                only is not None and self._skipped.keys().isdisjoint(only)
            )
            if number > asked and covers and {one.path for one in looks}.issuperset(hints):
                return looks
            wanted, self._wanted = self._wanted, set()
            skipped = {} if only is None else self._open_besides({*wanted, *only}, hints)
            skip = set(skipped.values())
            self._scans_begun += 1
            named = (*hints, *self._hints.values(), *self._paths.values())
            try:
                paths = await self._workers.run(
                    _SCAN_KEY, self._deadline_ms, lambda: candidates(self._patterns, named, skip)
                )
            except AccessLateError:
                paths = tuple(dict.fromkeys(named))  # a hanging directory hides no known device
            looks = await self.look_all(paths, probe=False)
            self._scanned_at_ms = _now_ms()
            self._learn(looks)
            self._last_scan, self._skipped = (self._scans_begun, looks), skipped
            return looks

    def _open_besides(
        self, devices: Collection[DeviceId], paths: Collection[str]
    ) -> dict[DeviceId, Identity]:
        """The other members that md has open, as far as their paths are known."""
        return {
            device: identity
            for device, identity in self._in_use().items()
            if device not in devices
            and self._identities.get(device) == identity
            and self._paths.get(device) not in paths
        }

    def _learn(self, looks: Iterable[Look]) -> None:
        self._owned = tuple(said for one in looks if (said := _owned(one)) is not None)
        seen: dict[DeviceId, list[Look]] = {}
        whole = {one.device for one in looks}
        for one in looks:
            for device in {one.torn, one.taken_for} - whole | {one.device}:
                if device is not None:
                    seen.setdefault(device, []).append(one)
        in_use = self._in_use()
        self.absent = {*self._paths, *self._kept} - seen.keys() - in_use.keys()
        self.returned = frozenset(
            device
            for device in seen.keys() & in_use.keys()
            if all(one.identity != in_use[device] for one in seen[device])
        )
        for device, same in seen.items():
            # Copies: the device that was known before goes on; if none was, none is believed.
            if device in in_use:
                right = [one for one in same if one.identity == in_use[device]]
            else:
                right = [one for one in same if len(same) == 1 or self._knows(device, one)]
            if right:
                self.remember(device, right[0].path, right[0].identity)
            elif device not in in_use or self._paths.get(device) in {one.path for one in same}:
                self.forget(device)

    def _knows(self, device: DeviceId, one: Look) -> bool:
        known = self._identities.get(device)
        return one.path == self._paths.get(device) if known is None else one.identity == known

    async def find(self, device: DeviceId) -> str:
        """Its path, after a new scan if it is not known; MembersError if it is not to be found.

        Devices that are not there cost one scan per RESCAN_MIN_MS, however often asked for.
        """
        if device not in self._paths:
            await self.refresh()
        path = self._paths.get(device)
        if path is None:
            raise MembersError(
                f"device {device} was not found on this node; check its cabling and [driver] "
                f"members = {list(self._patterns)} in the settings"
            )
        return path

    async def refresh(self) -> None:
        """Scan, unless that was just done."""
        last = self._scanned_at_ms
        if last is None or _now_ms() - last >= RESCAN_MIN_MS:
            await self.scan()


def _owned(seen: Look) -> Owned | None:
    superblock, header = seen.superblock, seen.header
    if superblock is None or header is None or not superblock.guarded:
        return None
    return Owned(
        DeviceId(str(superblock.device_uuid)),
        ArrayId(str(superblock.set_uuid)),
        superblock.set_name,
        header.cluster_name,
        str(header.cluster_uuid),
        seen.other_cluster,
    )


def _now_ms() -> float:
    return asyncio.get_running_loop().time() * 1000
