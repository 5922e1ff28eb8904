"""The LUKS devices and volume groups between a failover's arrays and its file systems.

* systemd opens a LUKS device from the host's /etc/crypttab, so mdcluster never sees a key.
* LVM is shown only the failover's own devices. It then neither waits for another array's held I/O,
  nor needs an entry in the host's devices file.
* The stop only removes mappings. `vgchange` and `cryptsetup` would first read their metadata,
  which hangs or fails once the storage is gone.
* A holder other than the owner starts with no volume. `volumes.py` maps those of its guests.
"""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from mdcluster.core.model.failover import Layer, LayerKind
from mdcluster.failover.host.causes import why_unit_failed
from mdcluster.failover.host.cgroups import Cgroups
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.lvm_locks import groups_of, is_steward
from mdcluster.failover.host.lvm_settings import LvmAdmission, volume_list
from mdcluster.failover.host.stack import Devices
from mdcluster.failover.model.names import luks_unit_name, luks_units
from mdcluster.failover.model.records import MAPPER, Assignment, HostSetup, Spec
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.failover.parts.volume_guards import VolumeGuards, mapped_name

LOCK_RETRY_S: Final = 0.5
JOIN_LOCK_ATTEMPTS: Final = 6
_PLAIN_TYPES: Final = ("linear", "striped")


def devices_of(host: Host, setup: HostSetup, spec: Spec) -> Devices:
    unmounted = (one.array for one in spec.volumes if one.is_array and not one.mount_point)
    return Devices(host.root, (host.device(array, setup) for array in unmounted))


async def lock_for_join(host: Host, failover: str) -> str | None:
    """Lock the volume groups of a failover whose arrays are about to start, or say why not."""
    plan = host.mailbox.plan()
    if (join := next((one for one in plan.joins if one.group == failover), None)) is None:
        return f"the failover agent has no order to lock LVM; is {host.mailbox.run_dir} full?"
    run, devices = host.commands_of("agent").run, devices_of(host, plan.setup, join.spec)
    for name in groups_of(join.spec):
        for _ in range(JOIN_LOCK_ATTEMPTS):
            if await host.lvm_locks.lock(run, name, devices, join.spec, join.assignment):
                break
            await asyncio.sleep(LOCK_RETRY_S)
        else:
            return _kept_locked(name)
    return None


def _kept_locked(group: str) -> str:
    return f"another program keeps the volume group {group} locked; see lslocks"


def name_clashes(host: Host, setup: HostSetup, spec: Spec) -> Iterator[str]:
    """Yield a problem for each name of the failover that a device-mapper device outside the
    failover's arrays already uses.

    The names are those of the LUKS devices, the volume groups and the volumes in /dev/mapper. A
    failover without LUKS or LVM is not checked.
    """
    devices, clashes = devices_of(host, setup, spec), set[str]()
    paths = {MAPPER + one.name for one in spec.layers if one.kind is LayerKind.LUKS}
    paths |= {one.array for one in spec.volumes}
    for device in devices.foreign() if spec.layers else ():
        if (layer := devices.layer(device)) in spec.layers:
            clashes.add(f"a {layer}")
        elif (path := devices.path(device)) in paths:  # It may be a multipath alias.
            clashes.add(path)
    for clash in sorted(clashes):
        cure = "rename one of them, or name that disk's array with --with-array"
        yield f"this host also has {clash} on another disk; {cure}"


def closed_layers(host: Host, devices: Devices, spec: Spec) -> list[Layer]:
    """A volume group that other hosts have too may be without an active volume here."""
    is_open = devices.open_layers().__contains__
    return [
        one
        for one in spec.layers
        if not (is_open(one) or (one.kind is LayerKind.LVM and host.lvm_locks.holds(one.name)))
    ]


class LogicalVolume(NamedTuple):
    """One volume, as the group's metadata has it."""

    name: str  # in brackets if it is an inner part of another volume
    uuid: str  # without hyphens, as in the device's UUID
    attributes: str  # the first three of `lv_attr`; the others describe the device
    size_sectors: int
    segments: tuple[tuple[str, str], ...]  # the type and the extents of each

    @property
    def is_inner(self) -> bool:
        return self.name.startswith("[")

    @property
    def is_in_place(self) -> bool:
        """Whether its data lies directly on its extents, as that of a snapshot's origin does."""
        is_simple = all(kind in _PLAIN_TYPES for kind, _ in self.segments)
        return is_simple and not self.attributes[2].isupper()

    @property
    def peculiarity(self) -> str | None:
        """Why only one host may have the volume, or None if it is plain linear or striped.

        All other kinds keep state in the kernel.
        """
        kinds = [kind for kind, _ in self.segments if kind not in _PLAIN_TYPES]
        if kinds:
            return f"is of the type {kinds[0]}"
        if self.attributes.startswith(("o", "O")):
            return "has a snapshot"
        if self.attributes.startswith(("s", "S")):
            return "is a snapshot"
        if self.attributes[2].isupper():
            return "is being moved by pvmove"
        return None if self.attributes.startswith("-") else "is not plain linear or striped"


class GroupReport(NamedTuple):
    """The properties of one volume group. Each field is the `vgs` column of the same name."""

    vg_missing_pv_count: str
    vg_shared: str
    vg_autoactivation: str
    vg_systemid: str


class VolumeGroup:
    def __init__(
        self, commands: Commands, devices: Devices, name: str, *, is_locked: bool = False
    ) -> None:
        """`is_locked` says that this agent holds LVM's lock, for which LVM would wait in vain."""
        self._commands, self._devices, self._name = commands, devices, name
        self._locking = ("--nolocking",) if is_locked else ()

    async def report(self) -> GroupReport:
        columns = f"--options=vg_name,{','.join(GroupReport._fields)}"
        output = await self._lvm("vgs", "--noheadings", "--binary", "--separator=|", columns)
        for name, *fields in (line.strip().split("|") for line in output.splitlines()):
            if name == self._name and len(fields) == len(GroupReport._fields):
                return GroupReport(*fields)
        raise PartError(f"vgs does not list the volume group {self._name}; see vgs --foreign")

    async def tags_and_physical_volumes(self) -> tuple[set[str], set[str]]:
        columns = "--options=vg_name,vg_tags,pv_name"
        output = await self._lvm("vgs", "--readonly", "--noheadings", "--separator=|", columns)
        rows = [x for line in output.splitlines() if len(x := line.strip().split("|")) == 3]
        if not rows or any(name != self._name for name, _, _ in rows):
            raise PartError(f"vgs does not list the volume group {self._name}; see vgs --foreign")
        return {*rows[0][1].split(",")} - {""}, {volume for _, _, volume in rows}

    async def add_tag(self, tag: str) -> None:
        await self._lvm("vgchange", f"--addtag={tag}")

    async def snapshots(self) -> list[str]:
        """Return the names in /dev/mapper of the volume group's snapshots.

        A thin snapshot that `vgchange` would activate does not count, since somebody has made it a
        volume of its own.
        """
        columns = "--options=lv_dm_path,lv_attr,origin"
        output = await self._lvm("lvs", "--readonly", "--noheadings", "--separator=|", columns)
        rows = (row for line in output.splitlines() if len(row := line.strip().split("|")) == 3)
        return [
            path.removeprefix(MAPPER)
            for path, attributes, origin in rows
            if origin and (attributes.startswith(("s", "S")) or attributes.endswith("k"))
        ]

    async def volumes(self) -> list[LogicalVolume]:
        columns = "lv_name,lv_uuid,lv_attr,lv_size,segtype,seg_pe_ranges"
        found = dict[str, LogicalVolume]()
        for name, uuid, attributes, size, kind, extents in await self._rows(
            "lvs", columns, "--all", "--units=s", "--nosuffix", "--sort=lv_name,seg_start"
        ):
            earlier = found[uuid].segments if uuid in found else ()
            segments = (*earlier, (kind, extents))
            found[uuid] = LogicalVolume(
                name, uuid.replace("-", ""), attributes[:3], int(size), segments
            )
        return [*found.values()]

    async def metadata_devices(self) -> list[str]:
        rows = await self._rows("vgs", "pv_name,pv_mda_used_count")
        return [path for path, areas in rows if areas != "0" and path.startswith("/")]

    async def _rows(self, verb: str, columns: str, *options: str) -> list[list[str]]:
        plain = "--readonly", "--reportformat=basic", "--noheadings", "--separator=|"
        output = await self._lvm(verb, *plain, f"--options={columns}", *options)
        rows = (line.strip().split("|") for line in output.splitlines())
        return [row for row in rows if len(row) == columns.count(",") + 1]

    async def activate(self) -> None:
        await self._activate()
        if Layer(LayerKind.LVM, self._name) in self._devices.open_layers():
            return
        allowed = await volume_list(self._commands.run)
        if allowed.admission(self._name) is not LvmAdmission.ADMITTED:
            cause = f"LVM's activation filter has skipped the volume group {self._name}"
            raise PartError(f"{cause}; {allowed.cure(self._name)}")

    async def activate_skipped(self, *volumes: str) -> None:
        """Activate those of the volumes that are inactive, even if `vgchange` would leave them
        out, as it does every thin snapshot."""
        active = {*map(self._devices.name, self._devices.above())}
        inactive = [one for one in volumes if mapped_name(self._name, one) not in active]
        await self._change(inactive, "--activate=y", "--ignoreactivationskip")

    async def refresh(self, volumes: Collection[str]) -> None:
        await self._change(volumes, "--refresh")

    async def deactivate(self, volumes: Collection[str]) -> None:
        await self._change(volumes, "--activate=n", "--yes")

    async def _change(self, volumes: Collection[str], *options: str) -> None:
        read_only = [self._read_only] if self._devices.are_read_only else []
        if volumes:
            await self._lvm("lvchange", *read_only, *options, volumes=sorted(volumes))

    @property
    def _read_only(self) -> str:
        return f'--config=activation/read_only_volume_list=["{self._name}"]'

    async def _activate(self) -> None:
        if self._devices.are_read_only:
            await self._lvm("vgchange", self._read_only, "--activate=y")
            return
        # The flag is in the group's metadata, so it stops udev on every host, also at boot.
        if (await self.report()).vg_autoactivation == "1":
            await self._lvm("vgchange", "--setautoactivation=n")
        await self._lvm("vgchange", "--activate=y")

    async def _lvm(self, verb: str, *options: str, volumes: Sequence[str] = ()) -> str:
        devices, own = self._devices, Layer(LayerKind.LVM, self._name)
        others = (x for x in devices.above() if devices.layer(x) != own and not devices.is_guard(x))
        only = f"--devices={','.join(map(devices.path, (*devices.arrays, *others)))}"
        names = [f"{self._name}/{volume}" for volume in volumes] or [self._name]
        # A refresh that is killed halfway leaves the volume suspended, and its guest unkillable.
        run = self._commands.run_to_end if "--refresh" in options else self._commands.run
        done = await run("lvm", verb, only, *self._locking, *options, *names)
        if done.code:
            name = names[0] if len(names) == 1 else self._name
            raise PartError(f"{verb} has failed for {name}: {done.logged_summary(verb)}")
        return done.output


class Layers(ServicePart):
    def __init__(self, host: Host, commands: Commands, setup: HostSetup, spec: Spec) -> None:
        self._host, self._commands, self._spec = host, commands, spec
        self._devices = devices_of(host, setup, spec)
        self._unlockers = Cgroups(host, luks_units(spec))

    async def start(self) -> None:
        try:
            for layer in self._spec.layers:
                self.step = f"opening the {layer}"
                if layer.kind is LayerKind.LVM:
                    await self._activate(layer.name)
                elif layer not in self._devices.open_layers():
                    await self._unlock(layer)
        finally:
            self.step = ""
        await self.is_up()

    async def _activate(self, name: str) -> None:
        locks, assignment = self._host.lvm_locks, self._assignment
        # The owner's lock ends once `volumes.py` has protected the volumes of other hosts' guests.
        if not assignment.may_change or (assignment.share and assignment.share.foreign):
            while not await locks.lock(  # noqa: ASYNC110
                self._commands.run, name, self._devices, self._spec, assignment
            ):
                await asyncio.sleep(LOCK_RETRY_S)
        group = VolumeGroup(self._commands, self._devices, name, is_locked=locks.holds(name))
        if is_steward(assignment):
            await group.activate()
        elif self._spec.layers[-1] != Layer(LayerKind.LVM, name):  # One may lie on any volume.
            plain = [x.name for x in await group.volumes() if not (x.peculiarity or x.is_inner)]
            await group.activate_skipped(*plain)

    @property
    def _assignment(self) -> Assignment:
        jobs = (job for job in self._host.mailbox.plan().jobs if job.spec.name == self._spec.name)
        return next((job.assignment for job in jobs), Assignment())

    async def _unlock(self, layer: Layer) -> None:
        unit = luks_unit_name(layer.name)
        # The unit may still count as active. A restart would not wait until udev shows the array.
        for verb in ("stop", "reset-failed", "start"):
            await self._commands.run("systemctl", verb, "--", unit)
        if layer not in self._devices.open_layers():
            if cause := await why_unit_failed(self._commands, unit):
                raise PartError(f"cannot open the {layer}: {cause}; see /etc/crypttab")
            cure = f"see /etc/crypttab and journalctl -u '{unit}'"
            raise PartError(f"cannot open the {layer}; {cure}")

    async def is_up(self) -> bool:
        paths = {*map(self._devices.path, self._devices.above())}
        missing = [f"the {x}" for x in closed_layers(self._host, self._devices, self._spec)]
        missing += [x.array for x in self._spec.volumes if x.is_mapped and x.array not in paths]
        if missing:
            raise PartError(f"{missing[0]} is not active; see lsblk")
        return True

    async def stop(self) -> None:
        # Without the permit, no further unit starts. One that has begun could still open a device.
        self._unlockers.kill()
        unlocking = self._unlockers.pids()
        for group in groups_of(self._spec) if self._spec.runs_guests else ():
            with suppress(PartError, OSError):  # A guard that holds a volume is also removed below.
                await VolumeGuards(self._commands, self._devices, group).clear()
        for device in self._devices.above():
            if name := self._devices.name(device):
                # udev may itself be waiting for the storage.
                await self._commands.run("dmsetup", "remove", "--retry", "--noudevsync", "--", name)
            if self._devices.name(device):
                path = self._devices.path(device)
                raise PartError(f"{path} is still open; find its users with fuser -v")
        if unlocking:
            raise PartError(f"process {min(unlocking)} of systemd-cryptsetup has not ended yet")
        if units := luks_units(self._spec):
            # In a shutdown, systemd stops these units only after the daemon.
            await self._commands.run("systemctl", "stop", "--no-block", "--", *units)
        await self._lock_for_heir()

    async def _lock_for_heir(self) -> None:
        """Another holder gets the owner's role once this host is down, but still has the arrays."""
        locks, assignment = self._host.lvm_locks, self._assignment
        for name in groups_of(self._spec) if assignment.share else ():
            await locks.lock(self._commands.run, name, self._devices, self._spec, assignment)
            if not locks.holds(name):
                raise PartError(_kept_locked(name))
