"""The part that checks, mounts and watches a file system."""

import signal
from typing import Final

from mdcluster._mounts import mounts_of
from mdcluster.blockdev import read_attribute
from mdcluster.daemon._failover.cgroups import Cgroups
from mdcluster.daemon._failover.commands import Commands, Outcome
from mdcluster.daemon._failover.file_system_watch import FileSystemWatch
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.names import mount_unit_name
from mdcluster.daemon._failover.part import Part, PartError
from mdcluster.daemon._failover.records import Volume
from mdcluster.daemon._failover.units import stop_units
from mdcluster.daemon._failover.users import unmount_in_other_namespaces

_FSCK_FATAL_BITS: Final = 2 | 4
"""As at boot, only a due reboot and uncorrected errors prevent the mount."""
_READ_ONLY_KINDS: Final = frozenset(("cramfs", "erofs", "iso9660", "romfs", "squashfs", "udf"))


class Mount(Part):
    def __init__(self, host: Host, commands: Commands, volume: Volume, device: str) -> None:
        self._host, self._commands, self._device = host, commands, device
        self._point, self._options = volume.mount_point, volume.mount_options
        self._watch = FileSystemWatch(host, device, self._point)
        self._had_read_only_device = False

    @property
    def is_mounted(self) -> bool:
        return self._point in self._host.mount_points(self._device)[0]

    @property
    def _has_read_only_device(self) -> bool:
        return read_attribute(self._host.block_dir(self._device), "ro") == "1"

    def _inner_mount_of_other_group(self) -> str:
        """Return a mount point below this one on which another group has its file system, or ''."""
        groups = (
            {x.mount_point for x in job.spec.volumes} for job in self._host.mailbox.plan().jobs
        )
        theirs = {point for points in groups if self._point not in points for point in points}
        mounted = theirs & self._host.mount_points(self._device)[1]
        return min((point for point in mounted if point.startswith(f"{self._point}/")), default="")

    async def start(self) -> None:
        own, others = self._host.mount_points(self._device)
        if self._point in others:
            raise PartError(f"another file system is mounted on {self._point}; unmount it")
        if self._point in own:
            return
        self._had_read_only_device = self._has_read_only_device
        try:
            if not self._had_read_only_device:  # mount(8) falls back to `ro` by itself.
                await self._check()
            # The other group's services would go on writing, but into this file system. That group
            # may have started during fsck, so this check comes last.
            if inner := self._inner_mount_of_other_group():
                raise PartError(
                    f"mounting {self._point} would hide {inner}, which another failover uses; "
                    "give them separate --candidates"
                )
            self.step = f"mounting {self._point}, which may recover its log"
            done = await self._mount()
        finally:
            self.step = ""
        if not self.is_mounted:
            raise PartError(f"cannot mount {self._point}: {done.summary}")
        self._watch.postpone()  # The mount has just shown that the file system works.

    async def _check(self) -> None:
        """A pause does not end fsck, since the array holds its I/O meanwhile."""
        self.step = f"checking the file system of {self._point} with fsck"
        done = await self._commands.run_to_end("fsck", "-a", "-T", "-M", self._device)
        if done.code < 0 or done.code & _FSCK_FATAL_BITS:
            raise PartError(f"{self._device} needs a manual fsck: {done.summary}")

    async def is_up(self) -> bool:
        mounts = {str(x.point): x for x in mounts_of(self._host.root / "proc/self").values()}
        if not (mount := mounts.get(self._point)) or not self.is_mounted:
            raise PartError(f"{self._point} is not mounted")
        is_intended = "ro" in self._options.split(",") or mount.kind in _READ_ONLY_KINDS
        if "ro" in mount.options and not is_intended:
            await self._follow_device()
        await self._watch.check(is_writable="ro" not in mount.options)
        return True

    async def _follow_device(self) -> None:
        """Accept a read-only mount only for as long as its array is read-only."""
        if self._has_read_only_device:
            self._had_read_only_device = True
        elif self._had_read_only_device:
            await self._commands.run("mount", "--options=remount,rw", "--", self._point)
            self._had_read_only_device = False
        else:
            raise PartError(f"the file system on {self._point} is read-only; see journalctl -k")

    def kill(self) -> None:
        self._commands.signal_lasting(signal.SIGKILL)

    async def stop(self) -> None:
        self._watch.stop()
        await self._commands.interrupt()  # After SIGKILL, e2fsck would leave its MMP mark behind.
        # A stop of this mount's unit would also stop the inner mount, even after a refused start.
        spares_inner = not self.is_mounted and self._inner_mount_of_other_group()
        if not spares_inner and self._point not in self._host.mount_points(self._device)[1]:
            await self._unmount()
        if left := self._host.mount_points(self._device)[0]:
            raise PartError(f"{min(left)} is still mounted; find its users with fuser -vm")
        await unmount_in_other_namespaces(self._host, self._commands, self._device)

    async def _mount(self) -> Outcome:
        options = f"--options=X-mount.mkdir,{self._options or 'defaults'}"
        return await self._commands.run_to_end("mount", options, "--", self._device, self._point)

    async def _unmount(self) -> None:
        await self._commands.run("umount", "--no-canonicalize", "--", self._point)


class UnitMount(Mount):
    async def _mount(self) -> Outcome:
        return await self._commands.run("systemctl", "start", "--", mount_unit_name(self._point))

    async def _unmount(self) -> None:
        await stop_units(self._commands, mount_unit_name(self._point))

    async def stop(self) -> None:
        await super().stop()
        # The mount of a hung umount has already left the table.
        if Cgroups(self._host, [mount_unit_name(self._point)]).pids():
            raise PartError(f"the unmount of {self._point} hangs; see mdcadm --why")
