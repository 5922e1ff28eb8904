"""The key of a failover's sealed bundles, which lies inside its LUKS layers and nowhere else.

Each volume group on LUKS has the key as a tag, and each mount on LUKS as a file. So any host that
can read the guests' disks can read the key, also from read-only arrays or during a migration.

* A bundle is sealed only with a key that one of those places holds durably.
* A place that cannot be read is an error. Only a place that answers counts as having no key.
* A key is made when the first guest needs one, and only by a host that has the arrays alone.
"""

import re
import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.notes import GuestKeeper
from mdcluster.failover.guests.pool.bundles import Bundle, encode
from mdcluster.failover.guests.pool.sealing import (
    KEY_BYTES,
    NO_LIBRARY,
    NO_PLACE,
    WITHHELD,
    has_library,
    has_luks,
    has_secrets,
    seal,
    unseal,
)
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.lvm_locks import groups_of
from mdcluster.failover.host.stack import Devices
from mdcluster.failover.parts.layers import VolumeGroup, closed_layers, devices_of
from mdcluster.failover.parts.part import PartError
from mdcluster.host.files import Sync, read_bounded, replace_file
from mdcluster.host.mounts import mounts_of
from mdcluster.scheduling.workers import IoTimeoutError

KEY_FILE: Final = ".mdcluster-guests.key"
TAG_PREFIX: Final = "mdcluster-guests-key="
RECHECK_MS: Final = 60_000
"""How long a deleted key file stays unnoticed, and how often a missing key is looked for."""
FILE_DEADLINE_MS: Final = 10_000

_KEY: Final = re.compile(f"[0-9a-f]{{{2 * KEY_BYTES}}}")


class Sealing(NamedTuple):
    """How one bundle is to be stored."""

    is_needed: bool
    key: bytes | None = None
    problem: str = ""  # why a needed key is missing

    def encode(self, bundle: Bundle) -> bytes:
        return encode(seal(bundle, self.key) if self.is_needed else bundle)


class _Place(NamedTuple):
    keys: list[bytes]
    store: Callable[[bytes], Awaitable[None]]


class SealingKeys:
    def __init__(self, host: Host, keeper: GuestKeeper) -> None:
        self._host, self._keeper = host, keeper
        self._known: list[bytes] = []  # all that this epoch has seen
        self._current: bytes | None = None
        self._problem = NO_PLACE
        self._subject: object = None
        self._checked_ms = 0
        self._tagged: dict[str, _Place] = {}  # LVM is not asked again, as it waits for held I/O.

    async def opened(self, bundle: Bundle) -> Bundle:
        """Return the whole of a sealed bundle, or the bundle itself if its key is missing."""
        if bundle.sealed != WITHHELD:
            await self._refresh(may_write=False)
        return unseal(bundle, self._known) or bundle

    async def sealing_for(self, bundle: Bundle, *, is_alone: bool) -> Sealing:
        if not (has_luks(self._keeper.progress.job.spec) and has_secrets(bundle)):
            return Sealing(is_needed=False)
        await self._refresh(may_write=is_alone)
        return Sealing(True, self._current, "" if self._current else self._problem)

    async def _refresh(self, *, may_write: bool) -> None:
        """Read the keys if that is due. With `may_write`, give one to each place that lacks it.

        Raise `GuestError` if the places cannot be read, unless a key is at hand already."""
        spec, now_ms = self._keeper.progress.job.spec, self._host.now_ms()
        subject = spec.layers, spec.mounts
        is_same = self._subject in ((subject, True), (subject, may_write))
        if is_same and now_ms - self._checked_ms < RECHECK_MS:
            return
        if not is_same:
            self._tagged = {}
        try:
            places = await self._places()
        except (PartError, OSError, IoTimeoutError) as error:
            if self._current is None:
                raise GuestError(f"cannot read the key of the guests' secrets: {error}") from None
        else:
            await self._choose(places, may_write=may_write)
        self._subject, self._checked_ms = (subject, may_write), self._host.now_ms()

    async def _choose(self, places: list[_Place], *, may_write: bool) -> None:
        stored = [key for place in places for key in place.keys]
        key = next(iter(stored), self._current) or secrets.token_bytes(KEY_BYTES)
        self._problem = NO_PLACE
        if not has_library():
            self._problem, may_write = NO_LIBRARY, False
        elif places and not may_write:
            self._problem = "its secrets have no key yet, and none is made during a migration"
        for place in (one for one in places if may_write and not one.keys):
            try:
                await place.store(key)
            except (PartError, OSError, IoTimeoutError) as error:
                self._problem = f"cannot store a key for its secrets: {error}"
            else:
                stored.append(key)
        self._known = [*dict.fromkeys((*stored, *self._known))]
        self._current = key if stored and has_library() else None

    async def _places(self) -> list[_Place]:
        progress, host = self._keeper.progress, self._host
        spec = progress.job.spec
        devices = devices_of(host, progress.setup, spec)
        if closed := closed_layers(host, devices, spec):
            raise PartError(f"the {closed[0]} is not active")
        encrypted = [device for device in devices.above() if devices.is_encrypted(device)]
        names = {name for x in encrypted for name in (devices.path(x), f"/dev/{x}")}
        places = [await self._group(devices, group, names) for group in groups_of(spec)]
        table = mounts_of(host.root / "proc/1").values()
        mounted = {str(one.point) for x in encrypted for one in devices.mounts(x, table)}
        for mount in (one for one in spec.mounts if one.array in names):
            if mount.mount_point not in mounted:  # The file would land on the host's own disk.
                raise PartError(f"{mount.mount_point} is not mounted")
            places.append(await self._file(host.root / mount.mount_point.lstrip("/") / KEY_FILE))
        return [place for place in places if place]

    async def _group(self, devices: Devices, name: str, encrypted: set[str]) -> _Place | None:
        """LVM copies a tag to every physical volume, so all of them must be encrypted."""
        if name in self._tagged:
            return self._tagged[name]
        commands = self._host.commands_of(self._keeper.progress.job.group)
        group = VolumeGroup(commands, devices, name)
        tags, volumes = await group.tags_and_physical_volumes()
        keys = _keys(*(tag.removeprefix(TAG_PREFIX) for tag in tags if tag.startswith(TAG_PREFIX)))
        if not volumes <= encrypted:
            self._known += [key for key in keys if key not in self._known]
            return None

        async def store(key: bytes) -> None:
            if devices.are_read_only or self._host.lvm_locks.holds(name):
                raise PartError(f"the volume group {name} is read-only")
            await group.add_tag(TAG_PREFIX + key.hex())
            self._tagged[name] = _Place([key], store)

        if keys:
            self._tagged[name] = _Place(keys, store)
        return _Place(keys, store)

    async def _file(self, path: Path) -> _Place:
        def read() -> list[bytes]:
            try:
                data = read_bounded(path, 4 * KEY_BYTES, follow=False)
            except FileNotFoundError:
                return []
            return _keys(data.decode(errors="replace").strip())

        async def store(key: bytes) -> None:
            data = f"{key.hex()}\n".encode()
            await self._in_thread(path, partial(replace_file, path, data, Sync.ALL, mode=0o600))

        return _Place(await self._in_thread(path, read), store)

    async def _in_thread[T](self, path: Path, work: Callable[[], T]) -> T:
        return await self._host.check_threads.run(str(path), FILE_DEADLINE_MS, work)


def _keys(*texts: str) -> list[bytes]:
    return [bytes.fromhex(text) for text in sorted(texts) if _KEY.fullmatch(text)]
