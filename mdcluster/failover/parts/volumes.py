"""The logical volumes of a failover's guests, while several hosts may have the volume groups.

* Only the owner changes a group, and not during a move. Every other host holds LVM's lock
  (`host/lvm_locks.py`). The owner gives up that lock only once it has guarded the volumes of the
  other hosts' guests (`volume_guards.py`).
* The owner has all volumes. LVM itself keeps its maps current.
* Any other holder maps only the plain volumes of its own guests. It reads the header of the
  metadata every few seconds and before each start, and refreshes the volumes that have changed.
* All reads of the arrays run beside the agent's other work, since their I/O may be held.
"""

import asyncio
import hashlib
import logging
import re
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from mdcluster.core.model.failover import Duty, Layer, LayerKind
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.lvm_locks import groups_of, is_steward
from mdcluster.failover.host.stack import Devices
from mdcluster.failover.model.records import MAPPER, Assignment, Progress
from mdcluster.failover.parts.layers import LogicalVolume, VolumeGroup, devices_of
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.volume_guards import (
    MappedDevice,
    VolumeGuards,
    dmsetup,
    mapped_devices,
    mapped_name,
    stubs_of,
)
from mdcluster.host.blockdev import read_attribute

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 2.0
RETRY_S: Final = 0.2
LISTING_ATTEMPTS: Final = 3
RELIST_MS: Final = 60_000
"""How often a holder other than the owner lists the volumes although the header is unchanged."""
_HEADER_BYTES: Final = 68 << 10
"""The header of the metadata follows a physical volume's first page, of up to 64 KiB."""

type VolumeName = tuple[str, str]
"""A volume group, and a volume in it."""


class VolumeUse(NamedTuple):
    """The volumes of the guests in each list of the assignment's share."""

    assignment: Assignment
    placed: frozenset[VolumeName] = frozenset()
    moving: frozenset[VolumeName] = frozenset()
    foreign: frozenset[VolumeName] = frozenset()


class ProgressKeeper(Protocol):
    @property
    def progress(self) -> Progress: ...


def _in_group(name: str, volumes: Iterable[VolumeName]) -> set[str]:
    return {volume for group, volume in volumes if group == name}


class _Group:
    """One volume group on this host."""

    def __init__(self, host: Host, commands: Commands, devices: Devices, name: str) -> None:
        self._host, self._commands, self._devices, self.name = host, commands, devices, name
        self._guards = VolumeGuards(commands, devices, name)
        self.volumes: dict[str, LogicalVolume] = {}
        self._metadata_devices: list[str] = []
        self._digest: bytes | None = None
        self._listed_ms = 0
        self._is_confirmed = False
        self._maps: dict[str, LogicalVolume] = {}  # by UUID: the volumes as this host has them
        self._lost: set[str] = set()
        self._has_all = False
        self.guarded: frozenset[VolumeName] | None = None
        self._names: set[str] = set()
        self._done: tuple[object, ...] | None = None

    @property
    def _lvm(self) -> VolumeGroup:
        is_locked = self._host.lvm_locks.holds(self.name)
        return VolumeGroup(self._commands, self._devices, self.name, is_locked=is_locked)

    # --- reading the metadata ----------------------------------------------------------------

    async def _read_digest(self) -> bytes:
        """Each change of the group ends with a write of the header. The page cache would hide it.

        A child reads it, because an agent with a hung thread could not be restarted.
        """
        digest, copy = hashlib.sha256(), self._host.mailbox.directory / f"{self.name}.lvm-header"
        for path in self._metadata_devices:
            options = "iflag=direct", f"bs={_HEADER_BYTES}", "count=1"
            done = await self._commands.run("dd", f"if={path}", f"of={copy}", *options)
            if done.code:
                raise PartError(f"cannot read the volume group {self.name}: {done.summary}")
            digest.update(copy.read_bytes())
        return digest.digest()

    async def survey(self, *, is_poll: bool) -> None:
        """List the volumes if the header has changed.

        While the owner's write is under way, each read may come from either mirror. So a listing
        counts as final only if the next poll repeats it under the same header.
        """
        is_old = not self._has_all and self._host.now_ms() - self._listed_ms >= RELIST_MS
        digest = None
        with suppress(PartError):  # A physical volume may have gone. LVM then names the cause.
            digest = await self._read_digest()
        is_same = digest is not None and digest == self._digest
        if is_same and not (is_poll and (is_old or not self._is_confirmed)):
            return
        self._digest = None
        for attempts_left in reversed(range(LISTING_ATTEMPTS)):
            try:
                self._metadata_devices = await self._lvm.metadata_devices()
                digest = await self._read_digest()
                self.volumes = {one.name: one for one in await self._lvm.volumes()}
                break
            except PartError:  # LVM refuses metadata that is being written.
                if not attempts_left:
                    raise
                await asyncio.sleep(RETRY_S)
        self._digest, self._is_confirmed, self._listed_ms = digest, is_same, self._host.now_ms()

    async def _mapped(self) -> list[MappedDevice]:
        """Return the group's devices on the arrays, those that lie on others first."""
        found = await mapped_devices(self._commands, self.name)
        names = map(self._devices.name, self._devices.above())
        return [found[x] for x in names if x in found and found[x].uuid.startswith("LVM-")]

    def _volume_of(self, device: MappedDevice) -> LogicalVolume | None:
        uuid = device.uuid.split("-")[1][32:]  # LVM-, the group's UUID, its own, and a suffix
        return next((one for one in self.volumes.values() if one.uuid == uuid), None)

    def carriers(self) -> list[LogicalVolume]:
        """Return the volumes on which a LUKS device or another volume group lies."""
        devices, own = self._devices, Layer(LayerKind.LVM, self.name)
        upper = (one for one in devices.above() if devices.layer(one) not in (None, own))
        names = {devices.name(low) for one in upper for low in devices.directly_below(one)}
        return [x for x in self.volumes.values() if mapped_name(self.name, x.name) in names]

    # --- following the share -----------------------------------------------------------------

    async def follow(self, use: VolumeUse, prepared: Collection[VolumeName]) -> None:
        names = self._devices.mapped_names()
        self._is_confirmed &= names == self._names
        self._names = names
        # A host that is alone leaves the arrays in peace. A new snapshot shows among its devices.
        is_alone = use.assignment.may_change and not use.foreign
        if is_alone and self._is_confirmed and self._done and self._done[0] == use:
            return
        await self.survey(is_poll=True)
        inputs = use, self.volumes, self._listed_ms, {*prepared}
        if inputs == self._done:
            return
        self._done = None
        if is_steward(use.assignment):
            await self._have_all(use)
        else:
            if self._has_all and use.assignment.duty is Duty.YIELD:
                self._maps = {one.uuid: one for one in self.volumes.values()}
            self._has_all, self.guarded = False, None
            wanted = _in_group(self.name, (*use.placed, *use.moving, *prepared))
            if not await self._have_only(wanted, use):
                return
        self._done = inputs

    async def _have_all(self, use: VolumeUse) -> None:
        """Have all volumes active with current maps, and guard those of other hosts' guests.

        The guards come first, so that the caller can unlock the group even if the activation fails.
        """
        # While the group is unlocked here, no other host has changed it.
        self._has_all |= not self._host.lvm_locks.holds(self.name)
        if not self._has_all:
            await self._refresh()
        self._maps = {one.uuid: one for one in self.volumes.values()}
        if use.assignment.share:
            self.guarded = None
            await self._guard(_in_group(self.name, use.foreign), use.assignment)
            self.guarded = use.foreign
        # A failure leaves no lock, since the repair of a thin pool is a change of the group.
        if not self._has_all:
            await self._lvm.activate()
            self._has_all = True

    async def _map(self, names: set[str]) -> None:
        mapped = {*map(self._devices.name, self._devices.above())}
        new = [self.volumes[x] for x in names if mapped_name(self.name, x) not in mapped]
        await self._lvm.activate_skipped(*names)
        self._maps |= {one.uuid: one for one in new}

    async def _guard(self, foreign: set[str], assignment: Assignment) -> None:
        uuids = {name: self.volumes[name].uuid for name in foreign & self.volumes.keys()}
        await self._lvm.activate_skipped(*uuids)
        stubs = list[str]()
        if assignment.share and assignment.share.foreign:
            carriers = (mapped_name(self.name, one.name) for one in self.carriers())
            stubs += (stub for name in carriers for stub in stubs_of(name))
            # LVM numbers a new pvmove after those that exist.
            moves = [int(x[1]) for one in self.volumes if (x := re.match(r"\[pvmove(\d+)]", one))]
            stubs += (mapped_name(self.name, f"pvmove{x + 1}") for x in (-1, *moves))
        await self._guards.guard_only(foreign, uuids, stubs)

    async def _have_only(self, wanted: set[str], use: VolumeUse) -> bool:
        """Return False if some volume is left over because it is still open."""
        await self._guards.clear()
        await self._refresh()
        plain = {x.name for x in self.volumes.values() if x.name in wanted and not x.peculiarity}
        await self._map(plain)
        plain |= {one.name for one in self.carriers() if not one.peculiarity}
        surplus = await self._surplus(plain)
        if use.assignment.duty is not Duty.YIELD:
            busy = {volume.name for device, volume in surplus if device.is_open}
            await self._lvm.deactivate({x.name for _, x in surplus if not x.is_inner} - busy)
            return not (busy or self._lost)
        for name in sorted(_in_group(self.name, use.placed) & self.volumes.keys() - plain):
            raise PartError(f"{self.anchor(name)}, so its guest must stay on the owner")
        await self._lvm.deactivate({one.name for _, one in surplus if not one.is_inner})
        for device, _ in await self._surplus(plain):
            raise PartError(f"{MAPPER}{device.name} is still active; see lvs -a {self.name}")
        return True

    async def _surplus(self, kept: set[str]) -> list[tuple[MappedDevice, LogicalVolume]]:
        pairs = ((device, self._volume_of(device)) for device in await self._mapped())
        return [(device, one) for device, one in pairs if one and one.name not in kept]

    async def _refresh(self) -> None:
        """Bring every map of a plain volume up to date, and end those that no longer lead to their
        volume's data."""
        outdated, lost = list[LogicalVolume](), set[str]()
        sizes = {self._devices.name(x): self._devices.size_path(x) for x in self._devices.above()}
        for device in await self._mapped():
            volume = self._volume_of(device)
            known = self._maps.get(volume.uuid) if volume else None
            if volume and not volume.peculiarity:
                path = sizes.get(device.name)
                size = read_attribute(path.parent, path.name) if path else ""
                if known != volume or device.is_suspended or size != str(volume.size_sectors):
                    outdated += [] if volume.is_inner else [volume]
            elif self._is_lost(known, volume):
                lost.add(device.name)
                if device.name in self._lost or not device.is_open:
                    await self._cut_off(device)
        self._lost = lost
        self._is_confirmed &= not lost
        await self._lvm.refresh([one.name for one in outdated])
        self._maps |= {one.uuid: one for one in outdated}

    def _is_lost(self, known: LogicalVolume | None, volume: LogicalVolume | None) -> bool:
        if volume is None:
            return bool(self._metadata_devices)  # Otherwise LVM's output was not understood.
        return bool(known and not known.peculiarity) and not volume.is_in_place

    async def _cut_off(self, device: MappedDevice) -> None:
        """The volume's extents may now belong to another one, so its guest had better fail."""
        if device.is_open:
            log.error("%s was removed or converted on another host; its I/O now fails", device.name)
            await dmsetup(self._commands, "wipe_table", "--force", "--noudevsync", device.name)
        await dmsetup(self._commands, "remove", "--deferred", "--noudevsync", device.name)

    async def prepare(self, names: set[str], assignment: Assignment) -> None:
        if not self._host.lvm_locks.holds(self.name) and assignment.may_change:
            await self._guards.lift(names)
            await self._lvm.activate_skipped(*names)
            return
        await self.survey(is_poll=False)
        for name in sorted(names):
            if name not in self.volumes:
                raise PartError(f"the volume {self.name}/{name} does not exist; see lvs")
            if (anchor := self.anchor(name)) and not is_steward(assignment):
                raise PartError(f"{anchor}, so only the failover's owner can have it")
        await self._guards.lift(names)
        if not (self._has_all and is_steward(assignment)):
            await self._refresh()
        mapped = {one.name: one for one in await self._mapped()}
        for name in sorted(names):
            if (device := mapped.get(mapped_name(self.name, name))) is None:
                continue
            if self._volume_of(device) != self.volumes[name]:
                raise PartError(f"{MAPPER}{device.name} is outdated and still open; see fuser -v")
            if device.is_open:  # Otherwise the kernel has dropped its page cache.
                await self._commands.run("blockdev", "--flushbufs", MAPPER + device.name)
        await self._map(names)

    def anchor(self, name: str) -> str | None:
        peculiarity = self.volumes[name].peculiarity if name in self.volumes else None
        return peculiarity and f"the volume {self.name}/{name} {peculiarity}"


class Volumes:
    """The volume groups of one run of a failover. `watch` does the work that `want` asks for."""

    def __init__(self, host: Host, keeper: ProgressKeeper) -> None:
        self._host, self._keeper = host, keeper
        self._commands = host.commands_of(keeper.progress.job.group)
        self._built: tuple[object, list[_Group]] = None, []
        self._use: VolumeUse | None = None
        self._settled: VolumeUse | None = None
        self._prepared: set[VolumeName] = set()
        self._changed, self._mutex = asyncio.Event(), asyncio.Lock()
        self._work: asyncio.Task[str | None] | None = None
        self.error = ""
        """Why the latest `want` could not be carried out. It counts only with `is_settled`."""

    @property
    def _devices(self) -> Devices:
        progress = self._keeper.progress
        return devices_of(self._host, progress.setup, progress.job.spec)

    @property
    def _groups(self) -> list[_Group]:
        spec = self._keeper.progress.job.spec
        names = [] if self._keeper.progress.setup.is_embedded else groups_of(spec)
        if (names, spec.arrays) != self._built[0]:
            groups = [_Group(self._host, self._commands, self._devices, x) for x in names]
            self._built = (names, spec.arrays), groups
        return self._built[1]

    def want(self, use: VolumeUse) -> None:
        if use != self._use:
            if self._use and use.assignment != self._use.assignment:
                self._prepared.clear()
            self._use = use
            self._changed.set()

    def rest(self) -> None:
        """Run no further command until the next `want`. The locks and the guards stay."""
        self._use = self._settled = None
        if self._work:
            self._work.cancel()

    @property
    def is_settled(self) -> bool:
        """Whether the latest `want` has been carried out, or has failed with `error`.

        In both cases, the groups are locked unless this host may change them.
        """
        return not self._groups or (self._use is not None and self._use == self._settled)

    async def watch(self, wake: Callable[[], None]) -> None:
        """Carry out each `want`, and follow the owner's changes. `wake` announces new results."""
        while True:
            self._changed.clear()
            delay_s = None
            if (use := self._use) and self._groups:
                before = self._results()
                self._work = work = asyncio.create_task(self._follow(use))
                try:
                    await asyncio.wait([work])
                finally:
                    work.cancel()
                if not work.cancelled() and (error := work.result()) is not None:
                    if error and error != self.error:
                        log.warning("%s: %s", self._keeper.progress.job.spec.name, error)
                    self._settled, self.error = use, error
                if self._results() != before:
                    wake()
                delay_s = POLL_S if self.is_settled else RETRY_S
            with suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._changed.wait()

    def _results(self) -> object:
        return self._settled, self.error, [group.volumes for group in self._groups]

    async def _follow(self, use: VolumeUse) -> str | None:
        """Return '' or the cause of a failure, or None while LVM's lock is not to be had."""
        assignment, errors = use.assignment, list[str]()
        if not assignment.may_change and not await self._lock(self._groups, assignment):
            return None
        for group in self._groups:
            try:
                async with self._mutex:
                    await group.follow(use, self._prepared)
            except (PartError, OSError) as error:
                errors.append(str(error))
            # `lock` may have run for an assignment that `want` has not brought yet.
            if assignment.may_change and use == self._use and self._ordered.may_change:
                if assignment.share and assignment.share.foreign and group.guarded != use.foreign:
                    await self._lock([group], assignment)
                else:
                    self._host.lvm_locks.release(group.name)
        return "; ".join(errors)

    @property
    def _ordered(self) -> Assignment:
        own = self._keeper.progress.job[:2]
        jobs = (job for job in self._host.mailbox.plan().jobs if job[:2] == own)
        return next((job.assignment for job in jobs), Assignment())

    async def lock(self) -> bool:
        """Lock the groups unless this host may change them, and return whether that is done."""
        assignment = self._ordered
        if assignment.may_change:
            return True
        if self._mutex.locked():  # Its holder may be waiting for the arrays.
            return all(self._host.lvm_locks.holds(one.name) for one in self._groups)
        return await self._lock(self._groups, assignment)

    async def _lock(self, groups: Iterable[_Group], assignment: Assignment) -> bool:
        spec, lock = self._keeper.progress.job.spec, self._host.lvm_locks.lock
        run, devices = self._commands.run, self._devices
        async with self._mutex:  # A command of this agent would wait for the new lock for ever.
            return all([await lock(run, one.name, devices, spec, assignment) for one in groups])

    async def prepare(self, names: Iterable[VolumeName]) -> None:
        """Give a guest that is about to start or arrive current maps of its volumes.

        Raise `PartError` if one is missing, if only the owner can have it, or if LVM fails.
        """
        volumes = {*names}
        for group in self._groups:
            if own := _in_group(group.name, volumes):
                async with self._mutex:
                    if self._use is None:
                        raise PartError(f"the volume group {group.name} is not in use here")
                    try:
                        await group.prepare(own, self._use.assignment)
                    except OSError as error:
                        raise PartError(str(error)) from None
                    self._prepared |= {(group.name, one) for one in own}

    def anchor(self, names: Iterable[VolumeName]) -> str | None:
        """Return why only the owner can run a guest that has these volumes, or None."""
        volumes = {*names}
        for group in self._groups:
            if not any(one.peculiarity for one in group.volumes.values()):
                continue
            needed = _in_group(group.name, volumes) | {one.name for one in group.carriers()}
            for anchor in filter(None, map(group.anchor, sorted(needed))):
                return anchor
        return None
