"""The part that checks, mounts and watches a file system."""

from typing import Final

from mdcluster.daemon._failover.cgroups import Cgroups
from mdcluster.daemon._failover.commands import Commands, Outcome
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.names import mount_unit_name
from mdcluster.daemon._failover.part import Part, PartError
from mdcluster.daemon._failover.records import Volume
from mdcluster.daemon._failover.units import start_units, stop_units

_FSCK_FATAL_BITS: Final = 2 | 4
"""As at boot, only a due reboot and uncorrected errors prevent the mount."""


class Mount(Part):
    def __init__(self, host: Host, commands: Commands, volume: Volume, device: str) -> None:
        self._host, self._commands, self._device = host, commands, device
        self._point, self._options = volume.mount_point, volume.mount_options

    @property
    def is_mounted(self) -> bool:
        return self._point in self._host.mount_points(self._device)[0]

    async def start(self) -> None:
        own, others = self._host.mount_points(self._device)
        if self._point in others:
            raise PartError(f"another file system is mounted on {self._point}; unmount it")
        if self._point in own:
            return
        done = await self._commands.run("fsck", "-a", "-T", "-M", self._device)
        if done.code < 0 or done.code & _FSCK_FATAL_BITS:
            raise PartError(f"{self._device} needs a manual fsck: {done.summary}")
        done = await self._mount()
        if not self.is_mounted:
            raise PartError(f"cannot mount {self._point}: {done.summary}")

    async def is_up(self) -> bool:
        if not self.is_mounted:
            raise PartError(f"{self._point} is not mounted")
        return True

    async def stop(self) -> None:
        if self._point not in self._host.mount_points(self._device)[1]:
            await self._unmount()
        if left := self._host.mount_points(self._device)[0]:
            raise PartError(f"{min(left)} is still mounted; find its users with fuser -vm")

    async def _mount(self) -> Outcome:
        options = f"--options=X-mount.mkdir,{self._options or 'defaults'}"
        return await self._commands.run("mount", options, "--", self._device, self._point)

    async def _unmount(self) -> None:
        await self._commands.run("umount", "--no-canonicalize", "--", self._point)


class UnitMount(Mount):
    async def _mount(self) -> Outcome:
        return await start_units(self._commands, mount_unit_name(self._point))

    async def _unmount(self) -> None:
        await stop_units(self._commands, mount_unit_name(self._point))

    async def stop(self) -> None:
        await super().stop()
        # systemd gives up on a hung umount, whose mount has already left the table.
        if Cgroups(self._host, [mount_unit_name(self._point)]).pids():
            raise PartError(f"the unmount of {self._point} hangs; see mdcadm --why")
