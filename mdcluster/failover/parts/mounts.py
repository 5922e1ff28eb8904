"""The parts that check, mount and watch a file system, or bind a part of one."""

import os
import re
import signal
from contextlib import suppress
from typing import Final

from mdcluster.failover.host.causes import why_unit_failed
from mdcluster.failover.host.cgroups import Cgroups
from mdcluster.failover.host.commands import CommandOutcome, Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.mount_options import OPPOSITES, flags, own_options
from mdcluster.failover.model.names import mount_unit_name, options_of
from mdcluster.failover.model.records import Progress, VolumeSpec
from mdcluster.failover.parts.file_system_watch import FileSystemWatch
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.failover.parts.units import stop_units
from mdcluster.failover.parts.users import unmount_in_other_namespaces
from mdcluster.host.blockdev import read_attribute
from mdcluster.host.mounts import mounts_of

_FSCK_FATAL_BITS: Final = 2 | 4
"""The bits of fsck's exit code that prevent the mount, as they do at boot: a reboot is needed, or
errors were left uncorrected."""
_READ_ONLY_KINDS: Final = frozenset(("cramfs", "erofs", "iso9660", "romfs", "squashfs", "udf"))
_QUOTA_FILE_OPTION: Final = re.compile(r"(usr|grp)?quota|(usr|grp)jquota=.+")


class MountPart(ServicePart):
    def __init__(
        self, host: Host, commands: Commands, progress: Progress, volume: VolumeSpec
    ) -> None:
        self._host, self._commands, self._volume = host, commands, volume
        self._spec, self._setup = progress.job.spec, progress.setup
        sources = [one.array for one in self._spec.volumes]
        self._device = progress.devices[sources.index(self._spec.holder(volume.array))]
        self._point, self._options = volume.mount_point, volume.mount_options
        self._watch = FileSystemWatch(host, self._device, self._point)
        self._had_read_only_device = False

    @property
    def is_mounted(self) -> bool:
        return self._point in self._host.mount_points(self._device)[0]

    @property
    def _has_read_only_device(self) -> bool:
        return read_attribute(self._host.block_dir(self._device), "ro") == "1"

    def _inner_mount_of_other_failover(self) -> str | None:
        """Return a mount point below this one on which another failover has its file system."""
        failovers = (
            {x.mount_point for x in job.spec.volumes} for job in self._host.mailbox.plan().jobs
        )
        theirs = {point for points in failovers if self._point not in points for point in points}
        mounted = theirs & self._host.mount_points(self._device)[1]
        return min(
            (point for point in mounted if point.startswith(f"{self._point}/")), default=None
        )

    async def start(self) -> None:
        own, others = self._host.mount_points(self._device)
        if self._point in others:
            raise PartError(f"another file system is mounted on {self._point}; unmount it")
        if self._point in own:
            return
        self._had_read_only_device = self._has_read_only_device
        try:
            await self._prepare()
            # The other failover's services would go on writing, but into this file system. That
            # failover may have started during fsck, so this check comes last.
            if inner := self._inner_mount_of_other_failover():
                raise PartError(
                    f"mounting {self._point} would hide {inner}, which another failover uses; "
                    "give them separate --candidates"
                )
            self.step = f"mounting {self._point}, which may recover its log"
            done = await self._mount()
        finally:
            self.step = ""
        if not self.is_mounted:
            raise PartError(f"cannot mount {self._point}: {await self._cause(done)}")
        self._watch.postpone()  # The mount has just shown that the file system works.
        if any(map(_QUOTA_FILE_OPTION.fullmatch, self._options.split(","))):
            # systemd 252 runs quotaon only once per boot. The command fails if quotas are on
            # already, and a file system that keeps them itself does not need it installed.
            with suppress(FileNotFoundError):
                await self._commands.run("quotaon", "--", self._point)

    async def _cause(self, done: CommandOutcome) -> str:
        unit = mount_unit_name(self._point)
        cause = await why_unit_failed(self._commands, unit) if self._setup.has_systemd else None
        return cause or done.logged_summary("mount")

    async def _prepare(self) -> None:
        array, _, number = self._volume.array.partition("/")
        if array and number not in ("", "0"):
            await self._find_partition(self._host.device(array, self._setup), number)
        if not self._has_read_only_device:  # mount(8) falls back to `ro` by itself.
            await self._check()

    async def _find_partition(self, array: str, number: str) -> None:
        """Raise `PartError` if the device `array` lacks partition `number`, even after partx.

        The search is below the array's own directory in sysfs, since another array may have the
        partition's name.
        """
        partition = self._host.block_dir(array) / os.path.basename(self._device)
        if not partition.exists():
            await self._commands.run("partx", "--add", array)
        if not partition.exists():
            raise PartError(f"{array} has no partition {number}; see partx --show {array}")

    async def _check(self) -> None:
        """Run fsck, and raise `PartError` if the file system needs a manual repair.

        fsck is not ended when the failover pauses because this host's lease has run out, since the
        array holds its I/O meanwhile.
        """
        self.step = f"checking the file system of {self._point} with fsck"
        done = await self._commands.run_to_end("fsck", "-a", "-T", "-M", self._device)
        if done.code < 0 or done.code & _FSCK_FATAL_BITS:
            raise PartError(f"{self._device} needs a manual fsck: {done.logged_summary('fsck')}")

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
        """Handle a mount that is read-only although it should be writable.

        Accept the mount while its device is read-only, and remount it once the device is writable
        again. If a read-only device does not explain the mount's state, raise `PartError`.
        """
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
        spares_inner = not self.is_mounted and self._inner_mount_of_other_failover()
        if not spares_inner and self._point not in self._host.mount_points(self._device)[1]:
            await self._unmount()
        mounted = self._host.mount_points(self._device)[0]
        siblings = {one.mount_point for one in self._spec.mounts} - {self._point}
        if left := mounted - siblings:
            raise PartError(f"{min(left)} is still mounted; find its users with fuser -vm")
        if not mounted:
            await unmount_in_other_namespaces(self._host, self._commands, self._device)
        # The mount of a hung umount has already left the table.
        if self._setup.has_systemd and Cgroups(self._host, [mount_unit_name(self._point)]).pids():
            raise PartError(f"the unmount of {self._point} hangs; see mdcadm --why")

    async def drop(self) -> None:
        """Unmount without systemd, which would first stop the units that need this mount."""
        self._watch.stop()
        await self._commands.interrupt()
        if self.is_mounted:
            done = await self._commands.run("umount", "--no-canonicalize", "--", self._point)
            if self.is_mounted:
                cure = f"find its users with fuser -vm {self._point}"
                raise PartError(f"cannot unmount {self._point}: {done.summary.rstrip('.')}; {cure}")
        if not self._host.mount_points(self._device)[0]:
            await unmount_in_other_namespaces(self._host, self._commands, self._device)

    async def _mount(self) -> CommandOutcome:
        if self._setup.has_systemd:
            unit = mount_unit_name(self._point)
            return await self._commands.run("systemctl", "start", "--", unit)
        options = f"--options=X-mount.mkdir,{options_of(self._volume) or 'defaults'}"
        source = self._host.device(self._volume.array, self._setup)
        return await self._commands.run_to_end("mount", options, "--", source, self._point)

    async def _unmount(self) -> None:
        if self._setup.has_systemd:
            await stop_units(self._commands, mount_unit_name(self._point))
        else:
            await self._commands.run("umount", "--no-canonicalize", "--", self._point)


class BindMount(MountPart):
    async def start(self) -> None:
        if self.is_mounted:
            return
        await super().start()
        table = {str(x.point): x for x in mounts_of(self._host.root / "proc/self").values()}
        # A bind mount inherits the flags of its source, and mount(8) does not always clear them.
        wanted, present = flags(self._options.split(",")), flags(own_options(table[self._point]))
        if {*wanted} != {*present}:
            cleared = (OPPOSITES[flag] for flag in present if flag not in wanted)
            # The kernel keeps the old rule for access times, unless the remount names one.
            rule = ["relatime"] if {"noatime", "strictatime"}.isdisjoint(wanted) else []
            options = ",".join(("remount,bind", *cleared, *wanted, *rule))
            await self._commands.run("mount", f"--options={options}", "--", self._point)

    async def _prepare(self) -> None:
        """Raise `PartError` if the source of the bind mount is missing.

        systemd would create an empty source, and the services would start without their files.
        """
        source, holder = self._volume.array, self._spec.file_system_of(self._volume.array)
        is_there = holder and holder.mount_point in self._host.mount_points(self._device)[0]
        if not is_there or (await self._commands.run("test", "-e", source)).code:
            cure = f"restore it, or run mdcadm --failover with --drop-mount={self._point}"
            raise PartError(f"{source}, which is to be bound to {self._point}, is missing; {cure}")
