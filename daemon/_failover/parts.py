"""The parts of a running group: mounts, the address, and units or programs.

Every step may be repeated, since an agent can die at any point.
"""

import asyncio
from contextlib import suppress
from ipaddress import ip_interface
from typing import Final

from mdcluster.daemon._failover import systemd
from mdcluster.daemon._failover.cgroups import Cgroups
from mdcluster.daemon._failover.commands import Commands, Outcome
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.names import mount_unit_name
from mdcluster.daemon._failover.network import Assignment, Network
from mdcluster.daemon._failover.records import Progress, Spec, Volume
from mdcluster.errors import MdclusterError

_FSCK_FATAL_BITS: Final = 2 | 4
"""As at boot, only a due reboot and uncorrected errors prevent the mount."""


class PartError(MdclusterError):
    """A part has failed, or did not start or stop."""


class Part:
    """`pause`, `resume` and `kill` return at once, whatever hangs."""

    async def start(self) -> None:
        raise NotImplementedError

    async def stop(self) -> None:
        raise NotImplementedError

    async def is_up(self) -> bool:
        """Return False while the part is changing. Raise `PartError` if it has failed."""
        raise NotImplementedError

    def pause(self) -> None:
        pass

    def resume(self) -> None:
        pass

    def kill(self) -> None:
        self.pause()


def parts_of(host: Host, commands: Commands, progress: Progress) -> list[Part]:
    """Return the parts that may exist, in the order of their start."""
    spec, setup, parts = progress.job.spec, progress.setup, list[Part]()
    if not progress.devices:
        return []
    if not setup.is_embedded:
        kind = UnitMount if setup.has_systemd else Mount
        pairs = sorted(zip(spec.volumes, progress.devices, strict=True), key=_depth)
        parts += [kind(host, commands, one, device) for one, device in pairs if one.mount_point]
        if spec.address:
            parts.append(FloatingAddress(host.network, spec))
    if setup.start_program:
        parts.append(Programs(commands, progress))
    elif spec.units:
        parts.append(Units(host, commands, spec.units))
    return parts


async def stop_premature_units(parts: list[Part]) -> None:
    """Stop units that run before their mounts. They would go on writing below the mount point."""
    if any(isinstance(part, Mount) and not part.is_mounted for part in parts):
        for part in parts:
            if isinstance(part, Units) and part.has_processes:
                await part.stop()


def _depth(pair: tuple[Volume, str]) -> int:
    return pair[0].mount_point.count("/")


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
        return await _start_units(self._commands, mount_unit_name(self._point))

    async def _unmount(self) -> None:
        await _stop_units(self._commands, mount_unit_name(self._point))

    async def stop(self) -> None:
        await super().stop()
        # systemd gives up on a hung umount, whose mount has already left the table.
        if Cgroups(self._host, [mount_unit_name(self._point)]).pids():
            raise PartError(f"the unmount of {self._point} hangs; see mdcadm --why")


class FloatingAddress(Part):
    def __init__(self, network: Network, spec: Spec) -> None:
        self._network, self._interface = network, spec.interface
        self._address = ip_interface(spec.address)

    def present(self) -> list[Assignment]:
        return [one for one in self._network.assignments() if one.address.ip == self._address.ip]

    def wanted(self) -> Assignment:
        if self._interface:
            if number := self._network.interfaces().get(self._interface):
                return Assignment(number, self._address)
            raise PartError(f"there is no interface {self._interface}; correct --interface")
        near = [x for x in self._network.assignments() if self._address.ip in x.address.network]
        if not near:
            raise PartError(f"no interface is in the network of {self._address}; add --interface")
        best = max(near, key=lambda one: one.address.network.prefixlen)
        return Assignment(best.interface, self._address)

    async def start(self) -> None:
        try:
            if not self.present():
                self._network.add(self.wanted())
        except OSError as error:
            raise PartError(f"cannot add the address {self._address}: {error.strerror}") from None
        with suppress(OSError):  # The link is down. Every check announces the address again.
            for one in self.present():
                self._network.announce(one)

    async def is_up(self) -> bool:
        await self.start()  # A pause or a network manager may have removed the address.
        return True

    async def stop(self) -> None:
        self.pause()

    def pause(self) -> None:
        for one in self.present():
            self._network.remove(one)


class Units(Part):
    def __init__(self, host: Host, commands: Commands, units: tuple[str, ...]) -> None:
        self._commands, self._units, self._cgroups = commands, units, Cgroups(host, units)

    @property
    def has_processes(self) -> bool:
        return bool(self._cgroups.pids())

    async def start(self) -> None:
        await _start_units(self._commands, *self._units)  # Restart= may yet mend a failed start.

    async def is_up(self) -> bool:
        units = await systemd.show(self._commands, self._units, "ActiveState", "Job")
        for name, unit in units.items():
            if systemd.has_ended(unit):
                what = "has failed" if unit["ActiveState"] == "failed" else "is not running"
                raise PartError(f"{name} {what}; see journalctl -u {name}")
        return all(unit["ActiveState"] in ("active", "reloading") for unit in units.values())

    async def stop(self) -> None:
        await _stop_units(self._commands, *reversed(self._units))
        if pids := self._cgroups.pids():
            self.kill()
            raise PartError(f"process {min(pids)} of the units does not end; see mdcadm --why")

    def pause(self) -> None:
        self._cgroups.set_frozen(True)

    def resume(self) -> None:
        self._cgroups.set_frozen(False)

    def kill(self) -> None:
        self._cgroups.kill()


async def _start_units(commands: Commands, *units: str) -> Outcome:
    await commands.run("systemctl", "reset-failed", "--", *units)
    return await commands.run("systemctl", "start", "--", *units)


async def _stop_units(commands: Commands, *units: str) -> None:
    if (await commands.run("systemctl", "stop", "--", *units)).code:
        for name, unit in (await systemd.show(commands, units, "ActiveState", "Job")).items():
            if not systemd.has_ended(unit):
                raise PartError(f"{name} does not stop; see journalctl -u {name}")


class Programs(Part):
    def __init__(self, commands: Commands, progress: Progress) -> None:
        self._commands, self._progress = commands, progress

    async def start(self) -> None:
        await self._run("start", self._progress.setup.start_program)

    async def is_up(self) -> bool:
        if self._progress.start_error:
            raise PartError(self._progress.start_error)
        return True

    async def stop(self) -> None:
        await self._run("stop", self._progress.setup.stop_program)

    async def _run(self, action: str, path: str) -> None:
        spec, setup = self._progress.job.spec, self._progress.setup
        env = {
            "MDCLUSTER_ACTION": action,
            "MDCLUSTER_NODE": setup.node,
            "MDCLUSTER_ARRAY": spec.name,
            "MDCLUSTER_DEVICES": "\n".join(self._progress.devices),
            "MDCLUSTER_MOUNT_POINTS": "\n".join(one.mount_point for one in spec.volumes),
            "MDCLUSTER_MOUNT_OPTIONS": "\n".join(one.mount_options for one in spec.volumes),
            "MDCLUSTER_ADDRESS": spec.address,
            "MDCLUSTER_INTERFACE": spec.interface,
            "MDCLUSTER_UNITS": "\n".join(one.removesuffix(".service") for one in spec.units),
        }
        try:
            async with asyncio.timeout(setup.timeout_ms / 1000):
                code = await self._commands.run_program(path, env)
        except TimeoutError:
            raise PartError(f"{action}_program has exceeded [failover] timeout_ms") from None
        except OSError as error:
            raise PartError(f"cannot run {action}_program {path}: {error.strerror}") from None
        if code:
            raise PartError(f"{action}_program has exited with code {code}")
