"""The devices with which the owner protects the volumes that guests use on other hosts.

LVM knows only this host's devices. The guards are in the kernel, so they outlast the agent.

* A *holder* lies on the volume. LVM neither removes nor deactivates a volume that is in use, and
  programs such as mount and mkfs cannot claim it.
* A *stub* has no table, and only occupies a name. A snapshot, a conversion and `pvmove` each insert
  a device with a fixed name. If LVM cannot create that, it does not commit the change.
"""

import hashlib
from collections.abc import Collection, Iterable
from itertools import batched
from typing import Final, NamedTuple

from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.stack import GUARD_UUID_PREFIX, Devices
from mdcluster.failover.model.records import MAPPER
from mdcluster.failover.parts.part import PartError

_INSERTED: Final = ("-real", "_rimage_0", "_mimage_0", "_corig", "_wcorig")
"""The suffixes of the devices that LVM inserts for a snapshot, RAID, a mirror and a cache."""
_HOLDER_INFIX: Final = "-elsewhere-"
_NAME_CHARS_MAX: Final = 127
_BATCH: Final = 200


def mapped_name(group: str, volume: str) -> str:
    return "-".join(one.replace("-", "--") for one in (group, volume))


def stubs_of(mapped: str) -> list[str]:
    return [mapped + one for one in _INSERTED]


class MappedDevice(NamedTuple):
    name: str
    uuid: str
    is_open: bool
    is_suspended: bool


async def dmsetup(commands: Commands, verb: str, *words: str) -> str:
    done = await commands.run("dmsetup", verb, *words)
    if done.code:
        raise PartError(f"dmsetup {verb} has failed: {done.logged_summary('dmsetup')}")
    return done.output


async def mapped_devices(commands: Commands, group: str) -> dict[str, MappedDevice]:
    """Return the devices that are named after the volume group. This waits for no held I/O."""
    options = "--columns", "--noheadings", "--separator=|", "--options=name,uuid,open,attr"
    lines = (await dmsetup(commands, "info", *options)).splitlines()
    rows = (row for line in lines if len(row := line.strip().split("|")) == 4)
    prefix = mapped_name(group, "")
    return {
        name: MappedDevice(name, uuid, users != "0", "s" in attributes)
        for name, uuid, users, attributes in rows
        if name.startswith(prefix) and not name.startswith(f"{prefix}-")
    }


class VolumeGuards:
    def __init__(self, commands: Commands, devices: Devices, group: str) -> None:
        self._commands, self._devices, self._group = commands, devices, group

    async def clear(self) -> None:
        await self._remove(await self._guards())

    async def lift(self, volumes: Collection[str]) -> None:
        """Remove the holders of these volumes. The last close also drops their page cache."""
        names = {mapped_name(self._group, one) for one in volumes}
        await self._remove(x for x in self._holders() if _guarded(x) in names)

    async def guard_only(
        self, volumes: Collection[str], uuids: dict[str, str], inserted: Iterable[str]
    ) -> None:
        """Guard exactly these volumes, by the names that the guests have for them.

        `uuids` has the UUIDs of those that exist, which must be active. A volume keeps its holder
        if it is renamed. `inserted` are further names to occupy, in /dev/mapper.
        """
        names = {mapped_name(self._group, one) for one in volumes}
        await self._remove(x for x in self._holders() if _guarded(x) not in names)
        mapped = {mapped_name(self._group, volume): uuid for volume, uuid in uuids.items()}
        new = {f"{x}{_HOLDER_INFIX}{mapped[x][:6]}": f"0 8 linear {MAPPER}{x} 0" for x in mapped}
        holders = self._holders()
        # udev must not take a holder for a second disk with the guest's file system.
        await self._create({x: new[x] for x in new.keys() - holders.keys()}, "--noudevrules")
        holders = self._holders()
        stubs = {*inserted, *(one for name in holders.values() for one in stubs_of(name))}
        present = await mapped_devices(self._commands, self._group)
        missing = [x for x in stubs - present.keys() if len(x) <= _NAME_CHARS_MAX]
        await self._create(dict.fromkeys(missing, ""))
        await self._remove(await self._guards() - stubs - holders.keys())

    def _holders(self) -> dict[str, str]:
        """Return each holder's name, and the present name of the volume below it."""
        devices, prefix = self._devices, mapped_name(self._group, "")
        return {
            devices.name(device): devices.name(below)
            for device in devices.above()
            if devices.is_guard(device) and devices.name(device).startswith(prefix)
            if not devices.name(device).startswith(f"{prefix}-")
            for below in devices.directly_below(device)
        }

    async def _guards(self) -> set[str]:
        found = (await mapped_devices(self._commands, self._group)).values()
        return {one.name for one in found if one.uuid.startswith(GUARD_UUID_PREFIX)}

    async def _create(self, tables: dict[str, str], *options: str) -> None:
        rows = [
            f"{name},{GUARD_UUID_PREFIX}{hashlib.sha256(name.encode()).hexdigest()},,ro,{table}"
            for name, table in sorted(tables.items())
        ]
        for batch in batched(rows, _BATCH, strict=False):
            text = ";".join(batch) + ";"
            await dmsetup(self._commands, "create", "--noudevsync", *options, "--concise", text)

    async def _remove(self, names: Iterable[str]) -> None:
        if names := sorted(names):
            options = "--retry", "--noudevsync", "--noudevrules"
            await dmsetup(self._commands, "remove", *options, "--", *names)


def _guarded(holder: str) -> str:
    return holder.rpartition(_HOLDER_INFIX)[0]
