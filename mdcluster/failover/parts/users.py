"""The programs, mounts and loop devices that use a failover's arrays, but are not its services.

A planned move asks for their names first. A stop ends them, since they would keep the arrays from
leaving this host. As in a shutdown, the daemon and the programs that the host needs are spared.
"""

import asyncio
import logging
import re
import signal
from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from mdcluster.failover.guests.libvirt.processes import GuestProcesses
from mdcluster.failover.guests.pool.pool import libvirt_files
from mdcluster.failover.host import systemd
from mdcluster.failover.host.cgroups import Cgroups
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.names import AGENT_UNIT, mount_unit_name, template_of
from mdcluster.failover.model.records import Progress
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.host import access as guard
from mdcluster.host.processes import Process, ProcessRole, entries, processes, stat_fields
from mdcluster.md.kernel.users import Stack

log = logging.getLogger("mdcluster.daemon")

SIGNAL_WAIT_S: Final = 3.0
POLL_S: Final = 0.02
_ENGINE_COMMAND: Final = re.compile(r"\b(docker|podman|virsh|machinectl|lxc)\b")
_GUEST_CGROUP: Final = re.compile(r"machine\.slice|docker(-\w+\.scope)?|lxc\.payload\..*")


class OtherUsers(ServicePart):
    """The part that, in a failover's stop, ends whatever still uses the arrays after the services.

    It ends such processes, and removes stray mounts and loop devices, before the failover's own
    file systems are unmounted. It does nothing at the start.
    """

    def __init__(self, host: Host, commands: Commands, progress: Progress) -> None:
        self._host, self._commands = host, commands
        self._spec, self._setup = progress.job.spec, progress.setup
        self._guests = progress.guest_names
        # Layers are found from their arrays, since a name in /dev/mapper may lead to another disk.
        pairs = zip(self._spec.volumes, progress.devices, strict=True)
        self._arrays = {device: volume for volume, device in pairs if volume.is_array}
        self._points = {one.mount_point for one in self._spec.volumes} - {""}
        self._units = {*self._spec.units, *(one.service for one in progress.triggers)}
        self._proc_host = _guard_host(host)
        self._stopping_units = set[str]()
        self._is_forced = False

    async def start(self) -> None:
        pass

    async def is_up(self) -> bool:
        return True

    async def names(self) -> list[str]:
        """Describe each process, mount and loop device that would still use the failover's arrays
        after its services have stopped, and each of the failover's mounts that another mount
        covers."""
        listed = self._units if self._setup.has_systemd else ()
        # Every move waits for this answer, so systemd is asked only about what has been found.
        if users := _outside(await asyncio.to_thread(self._processes), {AGENT_UNIT, *listed}):
            users = _outside(users, await self.own_units())
        guests = GuestProcesses(self._host, libvirt_files(self._host, self._setup))
        of_guests = guests.pids(self._guests)
        users = [x for x in users if x.pid not in of_guests and not self._is_own_child(x)]
        services = await self._possible_services(users)
        found = [f"{_label(one)} uses {self._spec.name}" for one in users if one not in services]
        if not self._setup.start_program:
            # The services themselves may have mounted a volume that has no mount point.
            managed = (x for x, one in self._arrays.items() if one.array in self._spec.managed)
            stack = _stack(self._host, managed)
            if points := self._other_mounts(stack):
                dependents = await self._dependent_units()
                points = [x for x in points if mount_unit_name(x) not in dependents]
            found += [f"the mount on {point} uses {self._spec.name}" for point in points]
            found += [f"{loop} uses {self._spec.name}" for loop in stack.loop_devices]
            visible = stack.visible_mount_points(self._host.root / "proc/self")
            covered = sorted({*map(str, stack.mount_points)} - {*visible})
            found += [f"another mount covers {point}" for point in covered]
        return found

    def _is_own_child(self, process: Process) -> bool:
        """The agent's own commands read LVM's metadata."""
        return stat_fields(process.path)[1:2] == [(self._host.root / "proc/self").readlink().name]

    def kill(self) -> None:
        self._is_forced = True
        Cgroups(self._host, [*self._stopping_units]).kill()

    async def stop(self) -> None:
        await self._commands.interrupt()  # fsck is a user too, but needs its time.
        users = await asyncio.to_thread(self._processes)
        if users and not self._is_forced:
            await self._stop_dependent_units(users)
            await self._end_gently(await asyncio.to_thread(self._processes))
            users = await asyncio.to_thread(self._processes)
        if users := await self._signal(users, signal.SIGKILL):
            raise PartError(f"{_label(users[0])} does not end; see mdcadm --why")
        stack = _stack(self._host, self._arrays)
        for point in reversed(self._other_mounts(stack)):
            log.warning("%s: unmounting %s", self._spec.name, point)
            await self._commands.run("umount", "--no-canonicalize", "--", point)
        for loop in _stack(self._host, self._arrays).loop_devices:
            log.warning("%s: detaching %s", self._spec.name, loop)
            await self._commands.run("losetup", "--detach", loop)

    def _processes(self) -> list[Process]:
        stack = Stack(self._proc_host, map(self._host.block_dir, self._arrays))
        inner = stack.inner_mounts(self._host.root / "proc/self", self._points_of_other_failovers())
        programs = processes(self._proc_host, ProcessRole.PROGRAM)
        found = (one for one in programs if stack.is_used_by(one) or stack.uses_mounts(one, inner))
        return sorted(found, key=lambda one: one.pid)

    def _other_mounts(self, stack: Stack) -> list[str]:
        points = _points_to_unmount(
            stack, self._host.root / "proc/self", self._points_of_other_failovers()
        )
        return [point for point in points if point not in self._points]

    def _points_of_other_failovers(self) -> set[str]:
        """Return the mount points of the other failovers on this host.

        They may lie inside this failover's mounts, but this failover's stop must leave them alone.
        """
        jobs = self._host.mailbox.plan().jobs
        return {one.mount_point for job in jobs for one in job.spec.volumes} - self._points

    async def _dependent_units(self) -> set[str]:
        if not self._setup.has_systemd:
            return set()
        units = {*self._spec.units, *map(mount_unit_name, self._points)}
        return await systemd.stopped_with(self._commands, units)

    async def own_units(self) -> set[str]:
        """Return the units that count as the failover's own: those that systemd stops with its
        units, and those that systemd both starts and stops with its units or mounts."""
        if not (dependents := await self._dependent_units()):
            return set()
        kinds = "Wants", "Requires", "BindsTo"
        shown = await systemd.show(self._commands, sorted(dependents), *kinds)
        started = {name for unit in shown.values() for name in systemd.related_units(unit, kinds)}
        return await systemd.stopped_with(self._commands, {*self._spec.units}) | (
            started & dependents
        )

    async def _possible_services(self, users: list[Process]) -> list[Process]:
        """Return those of `users`, the processes that use the arrays, that the failover's services
        may have started outside their units.

        With `[failover] start_program`, these are all that have no terminal. Otherwise they are the
        containers and virtual machines, provided that one of the failover's units starts any.
        """
        if self._setup.start_program:  # Its services could be any process without a terminal.
            return [one for one in users if stat_fields(one.path)[4:5] == ["0"]]
        guests = [*filter(_is_guest, users)]
        return guests if guests and await self._runs_guests() else []

    async def _end_gently(self, users: list[Process]) -> None:
        """Send SIGTERM to the users, and wait for those that may belong to the services.

        Those may still be saving their data. The services' containers and virtual machines get no
        signal. The wait lasts at most `[failover] timeout_ms`.
        """
        services = await self._possible_services(users)
        # SIGTERM would switch off a virtual machine in the middle of its shutdown.
        guests = [*filter(_is_guest, services)]
        await self._signal([one for one in users if one not in guests], signal.SIGTERM)
        deadline_ms = self._host.now_ms() + self._setup.timeout_ms
        while not all(one.has_ended for one in services):
            if self._is_forced or self._host.now_ms() >= deadline_ms:
                return
            await asyncio.sleep(POLL_S)

    async def _runs_guests(self) -> bool:
        """Return whether the `ExecStart=` of one of the failover's units names docker, podman,
        virsh, machinectl or lxc. Their containers and machines run outside the unit's cgroup."""
        if not self._spec.units:
            return False
        units = await systemd.show(self._commands, self._spec.units, "ExecStart")
        return any(_ENGINE_COMMAND.search(unit["ExecStart"]) for unit in units.values())

    async def _stop_dependent_units(self, users: list[Process]) -> None:
        """Have systemd stop each unit that contains one of the processes `users` and that depends
        on the failover's units or mounts. Do nothing once `kill` has been called."""
        units = await self._dependent_units() & {unit for one in users for unit in one.units}
        if units and not self._is_forced:
            self._stopping_units = units
            await self._commands.run("systemctl", "stop", "--", *sorted(units))

    async def _signal(self, users: list[Process], number: signal.Signals) -> list[Process]:
        """Send the signal to the processes, wait briefly, and return those that are still alive."""
        for one in users:
            log.warning("%s: sending %s to %s", self._spec.name, number.name, _label(one))
            with suppress(ProcessLookupError):
                self._host.kill(one.pid, number)
        with suppress(TimeoutError):
            async with asyncio.timeout(SIGNAL_WAIT_S):
                while users := [one for one in users if not one.has_ended]:  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
        return users


async def unmount_in_other_namespaces(host: Host, commands: Commands, device: str) -> None:
    """Remove the copies of a mount that its unmount has not reached, as in a container."""
    for pid, points in await asyncio.to_thread(_mounts_by_namespace, host, device):
        for point in reversed(points):
            log.warning("unmounting %s in the namespace of process %s", point, pid)
            await commands.run("umount", f"--namespace={pid}", "--no-canonicalize", "--", point)


def _mounts_by_namespace(host: Host, device: str) -> list[tuple[str, list[str]]]:
    stack, members = _stack(host, [device]), {}
    for process in reversed(entries(host.root / "proc")):
        with suppress(OSError):
            members[(process / "ns/mnt").readlink()] = process, (process / "root").readlink()
    # After chroot(2), a process lists its mounts below its own root, which umount does not enter.
    return [
        (process.name, [str(root / point[1:]) for point in _points_to_unmount(stack, process)])
        for process, root in members.values()
    ]


def _points_to_unmount(stack: Stack, process: Path, spared: Container[str] = ()) -> list[str]:
    """Return the mount points of the stack's devices, and of all mounts inside them, as the process
    with the /proc directory `process` sees them.

    Outer mounts come first, so unmount in reverse order. An inner mount whose mount point is in
    `spared` is left out, with the mounts inside it.
    """
    inner = (str(mount.point) for mount in stack.inner_mounts(process, spared).values())
    return sorted({*stack.visible_mount_points(process), *inner})


def _stack(host: Host, devices: Iterable[str]) -> Stack:
    return Stack(_guard_host(host), map(host.block_dir, devices))


def _guard_host(host: Host) -> guard.HostAccess:
    return guard.HostAccess.real(host.root, host.kill)


def _outside(users: list[Process], units: set[str]) -> list[Process]:
    return [one for one in users if units.isdisjoint({*one.units, *map(template_of, one.units)})]


def _is_guest(process: Process) -> bool:
    return any(map(_GUEST_CGROUP.fullmatch, process.units))


def _label(process: Process) -> str:
    name = process.name if process.name.isprintable() else ascii(process.name)
    return f"{name} (pid {process.pid})"
