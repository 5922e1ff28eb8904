"""The parts that a group has on this host, and their order."""

from mdcluster.daemon._failover.address import HeldAddress
from mdcluster.daemon._failover.commands import Commands
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.layers import Layers
from mdcluster.daemon._failover.mounts import Mount, UnitMount
from mdcluster.daemon._failover.part import Part
from mdcluster.daemon._failover.programs import Programs
from mdcluster.daemon._failover.records import Progress, Volume
from mdcluster.daemon._failover.units import Units
from mdcluster.daemon._failover.users import OtherUsers


def parts_of(host: Host, commands: Commands, progress: Progress) -> list[Part]:
    """Return the parts that may exist, in the order of their start."""
    spec, setup, parts = progress.job.spec, progress.setup, list[Part]()
    if not progress.devices:
        return []
    if not setup.is_embedded:
        if spec.layers:
            parts.append(Layers(host, commands, setup, spec))
        kind = UnitMount if setup.has_systemd else Mount
        pairs = sorted(zip(spec.volumes, progress.devices, strict=True), key=_depth)
        parts += [kind(host, commands, one, device) for one, device in pairs if one.mount_point]
        parts.append(OtherUsers(host, commands, progress))
        if spec.address:
            parts.append(HeldAddress(host, spec))
    if setup.start_program:
        parts.append(Programs(commands, progress))
    elif spec.units:
        parts.append(Units(host, commands, progress))
    return parts


async def stop_premature_units(parts: list[Part]) -> None:
    """Stop units that run before their mounts. They would go on writing below the mount point."""
    if any(isinstance(part, Mount) and not part.is_mounted for part in parts):
        for part in parts:
            if isinstance(part, Units) and part.has_processes:
                await part.stop()


def _depth(pair: tuple[Volume, str]) -> int:
    return pair[0].mount_point.count("/")
