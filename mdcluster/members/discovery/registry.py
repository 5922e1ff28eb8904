"""The mapping from device UUIDs to paths on this host.

Device names differ between hosts and across reboots, so a path is only a hint, and the device UUID
decides. The registry scans the hinted paths and the configured globs and directories, read-only and
in parallel. A hung device delays only one scan, and only until its timeout.
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path

from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import DeviceScan, candidate_paths, scan_device
from mdcluster.members.discovery.path_cache import load_path_cache, save_path_cache
from mdcluster.members.discovery.scan_turns import ScanTurns, rest_after_s
from mdcluster.members.discovery.substitutes import Substitutes
from mdcluster.members.errors import MembersError
from mdcluster.scheduling.workers import IoTimeoutError, Workers


@dataclass(frozen=True, slots=True)
class ClusterMember:
    device: DeviceId
    array: ArrayId
    array_name: str
    cluster: str
    cluster_uuid: str
    other_cluster: str = ""  # the cluster that owns the member, if that is not this cluster


_Image = tuple[DeviceId | None, DiskIdentity | None, CommitVersion | None]
"""A disk with its contents. A finding about a clone ends when either changes."""

PARALLEL_SCANS = 16
FEW_DISKS_MAX = 32
RESCAN_MIN_INTERVAL_MS = 1000
_RECENT_SCAN_MS = 2000
KNOWN_PATHS_MAX = 4096
_REPORT_DELAY_MAX_S = 0.2
_DEVICE_LISTING_TASK_NAME = "scan of the member directories"
log = logging.getLogger(__name__)


class DeviceRegistry:
    """The paths of this host's devices, by device UUID. Use it from a single event loop.

    `patterns` is the `[driver] members` setting, and `path_cache` is a file of last known paths.
    `disks_in_use` returns the members that md has open. A cloned disk is never mistaken for such a
    member, even if the original is unreadable or gone. `is_written` is false for a failed member.
    `annotate` adds information from the cluster's state to each scan result.
    """

    def __init__(
        self,
        patterns: Iterable[str],
        workers: Workers,
        scan_deadline_ms: int,
        disks_in_use: Callable[[], Mapping[DeviceId, DiskIdentity]],
        path_cache: Path | None,
        is_written: Callable[[DeviceId], bool],
        annotate: Callable[[DeviceScan], DeviceScan],
    ) -> None:
        self._is_written = is_written
        self._annotate = annotate
        self._path_cache = path_cache
        self._patterns = tuple(patterns)
        self._workers = workers
        self.deadline_ms = scan_deadline_ms
        self.disks_in_use = disks_in_use
        self._paths: dict[DeviceId, str] = {}
        self._identities: dict[DeviceId, DiskIdentity] = {}
        self._cluster_members: tuple[ClusterMember, ...] = ()
        self.reappeared_members: frozenset[DeviceId] = frozenset()
        """Members that md has open, but whose disk has returned under a new device number."""
        self.twins: Mapping[DeviceId, list[str]] = {}
        """The paths of each device UUID that the latest scan found more than once."""
        self._confirmed: dict[DeviceId, DiskIdentity | None] = {}  # by the nodes that run the array
        self._clones: set[_Image] = set()
        self._substitutes = Substitutes(KNOWN_PATHS_MAX)
        self._listed: tuple[str, ...] = ()
        self.absent: set[DeviceId] = set()
        """Devices that once had a path, but that the latest scan did not find."""
        self._path_hints = {} if path_cache is None else load_path_cache(path_cache)
        self._cached_paths = dict(self._path_hints)
        self._scanned_at_ms: float | None = None
        self._rest_until_ms = 0.0
        self.after_scan: Callable[[DeviceScan], Awaitable[DeviceScan | None]] | None = None
        """A hook that may amend a scan result, or return None to have the device read again."""
        self._scans_begun = 0
        self._last_scan: tuple[int, tuple[DeviceScan, ...]] = (0, ())
        self._skipped_members: dict[DeviceId, DiskIdentity] = {}  # not read by the last scan
        self._has_skipped_known = False
        self._displaced: set[DeviceId] = set()  # A scan found other contents on their last disks.
        self._scan_turns = ScanTurns()
        self._wanted_devices: set[DeviceId] = set()  # devices that the next scan must look for
        self._save_lock = asyncio.Lock()
        self._scan_semaphore = asyncio.Semaphore(PARALLEL_SCANS)

    def path_of(self, device: DeviceId) -> str | None:
        return self._paths.get(device)

    @property
    def paths(self) -> dict[DeviceId, str]:
        return dict(self._paths)

    @property
    def former_paths(self) -> dict[DeviceId, str]:
        """The last known paths of missing devices, except paths that other devices now have."""
        taken = {*self._paths.values()}
        gone = self._cached_paths.keys() - self._paths.keys()
        cached = self._cached_paths
        return {device: cached[device] for device in gone if cached[device] not in taken}

    @property
    def device_numbers(self) -> dict[DeviceId, tuple[int, int]]:
        return {
            device: (os.major(number), os.minor(number))
            for device, (folder, number) in self._identities.items()
            if folder == 0
        }

    @property
    def cluster_members(self) -> tuple[ClusterMember, ...]:
        """The members with the guard bit that the latest scan found."""
        return self._cluster_members

    def remember(self, device: DeviceId, path: str, identity: DiskIdentity | None = None) -> None:
        """Record a path that has been verified to lead to the device."""
        if len(self._paths) >= KNOWN_PATHS_MAX and device not in self._paths:
            self._evict_paths()
        self._paths[device] = path
        self.absent.discard(device)
        self._displaced.discard(device)
        if identity is not None:
            self._identities[device] = identity

    def note_twins(
        self, device: DeviceId, members: Sequence[DeviceScan], clones: Sequence[DeviceScan]
    ) -> None:
        """Record which disks are the member, and which not, as a node that uses it has said."""
        self._clones = self._clones - {*map(_image_of, members)} | {*map(_image_of, clones)}
        if members:
            best = max(members, key=partial(self._is_same_disk_as_before, device))
            if device not in self._paths or not self._is_same_disk_as_before(device, best):
                self.remember(device, best.path, best.identity)
            self._confirmed[device] = best.identity
            self._substitutes.confirm(device, best)

    def is_known_clone(self, seen: DeviceScan) -> bool:
        """Return whether the disk was seen beside its member, or has lacked the member's mark."""
        return _image_of(seen) in self._clones

    def add_path_hint(self, device: DeviceId, path: str) -> None:
        """Record an unverified path, which later scans try first."""
        if len(self._path_hints) >= KNOWN_PATHS_MAX and device not in self._path_hints:
            del self._path_hints[next(iter(self._path_hints))]
        self._path_hints[device] = path

    def _evict_paths(self) -> None:
        """Forget up to half of the paths, sparing members in use. A scan finds them again."""
        in_use = self.disks_in_use()
        idle = (device for device in self._paths if device not in in_use)
        for device in tuple(islice(idle, KNOWN_PATHS_MAX // 2)):
            self.forget(device)

    def forget(self, device: DeviceId) -> None:
        """Drop the device's path, so that the next `find` scans for the device."""
        self._paths.pop(device, None)
        self._identities.pop(device, None)
        self._confirmed.pop(device, None)

    async def save_paths(self) -> None:
        if not self._paths.items() <= self._cached_paths.items():
            async with self._save_lock:  # One write then serves all concurrent callers.
                await self._write_path_cache()

    async def _write_path_cache(self) -> None:
        gone = {
            device: path for device, path in self._cached_paths.items() if device not in self._paths
        }
        known = dict(islice((self._paths | gone).items(), KNOWN_PATHS_MAX))
        if self._path_cache is None or known == self._cached_paths:
            return
        save = partial(save_path_cache, self._path_cache, known)
        try:
            await self._workers.run(str(self._path_cache), self.deadline_ms, save)
            self._cached_paths = known
        except (OSError, IoTimeoutError) as error:
            log.warning(
                "cannot save the member path cache: %s; the next start may rescan devices", error
            )

    async def scan_device(self, path: str, *, probe: bool = True) -> DeviceScan:
        """Scan one device. Errors are returned in `DeviceScan.problem` rather than raised."""
        seen = await self._read(path, probe)
        if self.after_scan is None:
            return seen
        return await self.after_scan(seen) or await self._read(path, probe)

    async def _read(self, path: str, probe: bool) -> DeviceScan:
        async with self._scan_semaphore:
            try:
                read = partial(scan_device, path, probe=probe)
                return self._annotate(await self._workers.run(path, self.deadline_ms, read))
            except IoTimeoutError as error:
                return DeviceScan(path, problem=str(error))

    async def scan_devices(
        self, paths: Iterable[str], *, probe: bool = True
    ) -> tuple[DeviceScan, ...]:
        return tuple(await asyncio.gather(*(self.scan_device(path, probe=probe) for path in paths)))

    async def scan(
        self,
        hints: Iterable[str] = (),
        *,
        only: Collection[DeviceId] | None = None,
        skips_known: bool = False,
    ) -> tuple[DeviceScan, ...]:
        """Scan all candidate devices and record their paths. Only one scan runs at a time.

        Concurrent callers share any scan that starts after their call, since a node starts all its
        arrays at once. `only` names the wanted devices. Other members that md has open are then
        skipped, because they can be neither the wanted devices nor clones of them. `skips_known`
        also skips the disks that were other devices at the last look, and may miss a replaced one.
        """
        hints, begun_before = tuple(hints), self._scans_begun
        self._wanted_devices.update(only or ())
        async with self._scan_turns.turn():
            number, scans = self._last_scan
            covers = not self._skipped_members or (
                only is not None
                and self._skipped_members.keys().isdisjoint(only)
                and (skips_known or not self._has_skipped_known)
            )
            if number > begun_before and covers and {one.path for one in scans}.issuperset(hints):
                return scans
            wanted, self._wanted_devices = self._wanted_devices, set()
            wanted.update(only or ())
            skips_known &= only is not None
            self._scans_begun += 1
            began_ms = _now_ms()
            with self._scan_turns.scanning():
                if skips_known:
                    skipped = self._members_to_skip(self._known_disks(), wanted, hints)
                    scans = await self._read_all(hints, set(skipped.values()))
                    # A skipped device that shows up elsewhere has either moved or been cloned.
                    skips_known = not any(x in skipped for one in scans for x in _ids_on(one))
                if not skips_known:
                    in_use = {} if only is None else self.disks_in_use()
                    skipped = self._members_to_skip(in_use, wanted, hints)
                    scans = await self._read_all(hints, set(skipped.values()))
            if not skips_known:
                self._scanned_at_ms = now_ms = _now_ms()
                self._rest_until_ms = now_ms + 1000 * rest_after_s((now_ms - began_ms) / 1000)
            self._record_scan(scans, skipped.keys() if skips_known else ())
            self._last_scan, self._skipped_members = (self._scans_begun, scans), skipped
            self._has_skipped_known = skips_known
            return scans

    async def _read_all(
        self, hints: Iterable[str], skip: Container[DiskIdentity]
    ) -> tuple[DeviceScan, ...]:
        named = (*hints, *self._path_hints.values(), *self._paths.values())
        try:
            search = partial(candidate_paths, self._patterns, named, skip)
            paths = await self._workers.run(_DEVICE_LISTING_TASK_NAME, self.deadline_ms, search)
        except IoTimeoutError:
            paths = tuple(dict.fromkeys(named))  # Listing devices hung, so use the known paths.
        return await self.scan_devices(paths, probe=False)

    async def scan_if_disks_changed(self) -> None:
        """Scan if a disk has come or gone, so that an idle node reads no foreign disk."""
        with suppress(IoTimeoutError):
            search = partial(candidate_paths, self._patterns)
            listed = await self._workers.run("search for new disks", self.deadline_ms, search)
            if listed != self._listed or await self._has_original_returned():
                self._listed = listed
                await self.scan()

    async def _has_original_returned(self) -> bool:
        awaited = self._substitutes.awaited_paths
        paths = {*awaited.values()} - {*self._paths.values()}
        return any(one.device in awaited for one in await self.scan_devices(paths, probe=False))

    def _known_disks(self) -> dict[DeviceId, DiskIdentity]:
        return {d: disk for d, disk in self._identities.items() if d not in self._displaced}

    def _members_to_skip(
        self,
        skippable: Mapping[DeviceId, DiskIdentity],
        devices: Collection[DeviceId],
        paths: Collection[str],
    ) -> dict[DeviceId, DiskIdentity]:
        """Return those of `skippable` that are at a known path, except `devices` and `paths`."""
        # A member has a clone, rather than a new name, only if both disks can be read.
        devices = {*devices, *self.twins, *self.reappeared_members}
        return {
            device: identity
            for device, identity in skippable.items()
            if device not in devices
            and self._identities.get(device) == identity
            and self._paths.get(device) not in paths
        }

    def _record_scan(self, scans: Iterable[DeviceScan], unread: Collection[DeviceId]) -> None:
        """The earlier findings about the `unread` devices stay."""
        self._cluster_members = (
            *(member for member in self._cluster_members if member.device in unread),
            *(member for one in scans if (member := _cluster_member_of(one)) is not None),
        )
        seen: dict[DeviceId, list[DeviceScan]] = {}
        whole = {one.device for one in scans}
        found = {one.identity: one.device for one in scans if not one.problem}
        self._displaced = {
            device
            for device, identity in self._identities.items()
            if (found[identity] != device if identity in found else device in self._displaced)
        }
        for one in scans:
            for device in {one.device_id_if_superblock_torn, one.device_id_in_nonce} - whole | {
                one.device
            }:
                if device is not None:
                    seen.setdefault(device, []).append(one)
        paths = {d: [one.path for one in same if one.device == d] for d, same in seen.items()}
        self.twins = {device: same for device, same in paths.items() if len(same) > 1}
        in_use = self.disks_in_use()
        present = {*seen, *in_use, *(device for device in unread if device not in self.absent)}
        self.absent = {*self._paths, *self._cached_paths} - present
        self.reappeared_members = frozenset(
            device
            for device in seen.keys() & in_use.keys()
            if all(one.identity != in_use[device] for one in seen[device])
        )
        self._record_clones(seen, {**self._confirmed, **in_use})
        for device, same in seen.items():
            # Of several disks with this UUID, trust only the one that md has open or we saw before.
            if device in in_use:
                right = [one for one in same if one.identity == in_use[device]]
            else:
                right = [
                    one
                    for one in same
                    if len(same) == 1 or self._is_same_disk_as_before(device, one)
                ]
            if right:
                if device in in_use:
                    self._substitutes.confirm(device, right[0])
                best = self._substitutes.choose(device, right[0], same)
                self.remember(device, best.path, best.identity)
            elif device not in in_use or self._paths.get(device) in {one.path for one in same}:
                self.forget(device)

    def _record_clones(
        self,
        seen: Mapping[DeviceId, Sequence[DeviceScan]],
        members: Mapping[DeviceId, DiskIdentity | None],
    ) -> None:
        """Note the disks beside a member, so that none takes its place when its path is lost."""
        for device, same in seen.items():
            others = [one for one in same if one.identity != members.get(device)]
            # A copy that is made of a failed member lacks none of its writes.
            if len(others) < len(same) and (not others or self._is_written(device)):
                self._clones = {image for image in self._clones if image[0] != device}
                self._clones.update(map(_image_of, others))

    def _is_same_disk_as_before(self, device: DeviceId, one: DeviceScan) -> bool:
        known = self._identities.get(device)
        return one.path == self._paths.get(device) if known is None else one.identity == known

    async def find(self, device: DeviceId) -> str:
        """Return the device's path, or raise MembersError. Scan for the device if necessary."""
        if device not in self._paths and not await self._is_open_and_unreadable(device):
            await self.refresh()
        path = self._paths.get(device)
        if path is None:
            raise MembersError(
                f"device {device} was not found on this node; check its cabling and [driver] "
                f"members = {list(self._patterns)} in the settings"
            )
        return path

    async def _is_open_and_unreadable(self, device: DeviceId) -> bool:
        """Return whether the disk that md has open for the device fails a read. No other disk would
        be accepted in its place, so the retries during an outage need not scan all disks."""
        path, identity = self._cached_paths.get(device), self.disks_in_use().get(device)
        if path is None or identity is None:
            return False
        seen = await self._read(path, probe=False)
        return seen.identity == identity and bool(seen.problem)

    async def verify_cached_paths(self) -> None:
        """Scan unless that has been done, since until then every cached device seems missing."""
        if self._scanned_at_ms is None and self.former_paths:
            await self.scan()
        # A report must neither name a clone after an outage, nor wait for a disk that still hangs.
        awaited, has_returned = {*self._substitutes.awaited_paths.values()}, False
        if awaited and any(one.problem and one.path in awaited for one in self._last_scan[1]):
            with suppress(TimeoutError):
                async with asyncio.timeout(_REPORT_DELAY_MAX_S):
                    has_returned = await self._has_original_returned()
        if has_returned:
            await self.scan()

    @property
    def has_recent_scan(self) -> bool:
        """Whether all disks but md's own have just been read."""
        return self._scanned_at_ms is not None and _now_ms() - self._scanned_at_ms < _RECENT_SCAN_MS

    @property
    def is_resting(self) -> bool:
        """Whether all disks were read so recently that another such scan would be a burden."""
        return len(self._last_scan[1]) + len(self._skipped_members) > FEW_DISKS_MAX and (
            _now_ms() < self._rest_until_ms
        )

    async def refresh(self) -> None:
        last = self._scanned_at_ms
        if last is None or _now_ms() - last >= RESCAN_MIN_INTERVAL_MS:
            await self.scan()


def _ids_on(seen: DeviceScan) -> tuple[DeviceId | None, ...]:
    return seen.device, seen.device_id_if_superblock_torn, seen.device_id_in_nonce


def _image_of(seen: DeviceScan) -> _Image:
    return seen.device, seen.identity, seen.version


def _cluster_member_of(seen: DeviceScan) -> ClusterMember | None:
    superblock, header = seen.superblock, seen.header
    if superblock is None or header is None or not superblock.has_guard_bit:
        return None
    return ClusterMember(
        DeviceId(str(superblock.device_uuid)),
        ArrayId(str(superblock.set_uuid)),
        superblock.set_name,
        header.cluster_name,
        str(header.cluster_uuid),
        seen.other_cluster,
    )


def _now_ms() -> float:
    return asyncio.get_running_loop().time() * 1000
