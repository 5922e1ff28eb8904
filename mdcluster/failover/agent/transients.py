"""The search for mounts and volumes of a running failover that the next owner need not set up."""

import asyncio
from contextlib import suppress
from typing import Final

from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.names import mount_unit_name
from mdcluster.failover.model.records import MAPPER, Progress, Transient
from mdcluster.failover.parts.layers import VolumeGroup, devices_of
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.users import OtherUsers
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.mounts import mounts_of

_LVM_WAIT_S: Final = 5.0


class Transients:
    def __init__(self, host: Host) -> None:
        self._host, self._commands = host, host.commands_of("agent")
        # By failover: the UUIDs of the devices that were open, and the search among them.
        self._searches: dict[str, tuple[set[str], asyncio.Task[set[str] | None]]] = {}

    async def of(self, progress: Progress) -> Transient | None:
        """Return the failover's temporary mounts and LVM snapshots, which the next owner need not
        set up.

        The mounts are those that the services have made, and read-only btrfs subvolumes. Return
        None if the agent's record of the failover (`progress`) shows that its start has not begun,
        or if LVM fails or gives no answer in time.
        """
        spec = progress.job.spec
        if not progress.devices or (snapshots := await self._snapshots(progress)) is None:
            return None
        units = await OtherUsers(self._host, self._commands, progress).own_units()
        points = {
            str(one.point)
            for one in mounts_of(self._host.root / "proc/self").values()
            if mount_unit_name(str(one.point)) in units
            or str(one.point) in progress.own_mounts
            or (one.kind == "btrfs" and "ro" in one.flags and f"subvol={one.root}" in one.options)
        }
        points -= {one.mount_point for one in spec.mounts}
        snapshots -= {one.array.removeprefix(MAPPER) for one in spec.volumes}
        return Transient(tuple(sorted(points)), tuple(sorted(snapshots)))

    async def _snapshots(self, progress: Progress) -> set[str] | None:
        """Return the LVM snapshots' names in /dev/mapper, or None if LVM fails or answers too late.

        If the failover's spec lists every mounted volume, return an empty set without asking LVM.
        LVM reads the arrays, whose I/O may be held. So one search runs at a time for each failover,
        and its result is used until the open devices change.
        """
        spec = progress.job.spec
        devices = devices_of(self._host, progress.setup, spec)
        table = mounts_of(self._host.root / "proc/self").values()
        recorded = {one.array for one in spec.volumes}
        if not any(
            devices.path(x) not in recorded and devices.mounts(x, table) for x in devices.above()
        ):
            return set()
        block = self._host.root / "sys/class/block"
        uuids = {read_attribute(block / one, "dm/uuid") for one in devices.above()}
        known, task = self._searches.get(spec.name, (None, None))
        if task is None or (task.done() and (known != uuids or task.result() is None)):
            names = (one.name for one in spec.layers if one.kind is LayerKind.LVM)
            failovers = [VolumeGroup(self._commands, devices, name) for name in names]
            known, task = self._searches[spec.name] = uuids, asyncio.create_task(_search(failovers))
        await asyncio.wait([task], timeout=_LVM_WAIT_S)
        found = task.result() if task.done() and known == uuids else None
        return None if found is None else {*found}


async def _search(failovers: list[VolumeGroup]) -> set[str] | None:
    with suppress(PartError, OSError):
        return {name for failover in failovers for name in await failover.snapshots()}
    return None
