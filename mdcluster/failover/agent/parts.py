"""The parts that a failover has on this host, and their order."""

from typing import NamedTuple, Protocol

from mdcluster.failover.guests.notes import GuestKeeper
from mdcluster.failover.guests.part import Guests
from mdcluster.failover.guests.pool.pool import Pool
from mdcluster.failover.guests.volumes import GuestVolumes
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.mount_order import in_order
from mdcluster.failover.model.names import spec_problems
from mdcluster.failover.model.records import HostSetup, Spec
from mdcluster.failover.parts.address import HeldAddress
from mdcluster.failover.parts.layers import Layers, name_clashes
from mdcluster.failover.parts.mounts import BindMount, MountPart
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.failover.parts.programs import Programs
from mdcluster.failover.parts.units import Units
from mdcluster.failover.parts.users import OtherUsers


class Selection(NamedTuple):
    """The parts, such as mounts, addresses and units, that a change of a running failover stops or
    starts."""

    has_layers: bool
    points: frozenset[str]
    addresses: tuple[str, ...]
    units: tuple[str, ...]
    has_programs: bool
    has_guests: bool


class PoolKeeper(GuestKeeper, Protocol):
    pool: Pool
    volumes: GuestVolumes


def require_valid(host: Host, setup: HostSetup, spec: Spec) -> None:
    if problems := [*spec_problems(spec, setup)] or [*name_clashes(host, setup, spec)]:
        raise PartError(problems[0])


def parts_of(
    host: Host, commands: Commands, run: PoolKeeper, selection: Selection | None = None
) -> list[ServicePart]:
    """Return a failover's parts, such as its mounts, addresses and units, in their starting order.

    `run` has the failover's saved state on this host, and `selection` limits the parts. The list is
    empty until `run` has recorded its devices, since no part can exist before that.
    """
    progress = run.progress
    spec, setup, parts = progress.job.spec, progress.setup, list[ServicePart]()
    if not progress.devices:
        return []
    points = frozenset(one.mount_point for one in spec.mounts)
    chosen = selection or Selection(True, points, spec.addresses, spec.units, True, True)
    if not setup.is_embedded:
        if spec.layers and chosen.has_layers:
            parts.append(Layers(host, commands, setup, spec))
        parts += [
            (BindMount if one.is_bind else MountPart)(host, commands, progress, one)
            for one in in_order(spec)
            if one.mount_point in chosen.points
        ]
        if selection is None:
            parts.append(OtherUsers(host, commands, progress))
        parts += [HeldAddress(host, address, spec.interface) for address in chosen.addresses]
    if setup.start_program:
        parts += [Programs(commands, progress)] if chosen.has_programs else []
    elif chosen.units:
        parts.append(Units(host, commands, progress, chosen.units))
    if spec.runs_guests and chosen.has_guests:
        parts.append(Guests(host, commands, run, run.pool, run.volumes))
    return parts


async def stop_premature_units(parts: list[ServicePart]) -> None:
    """Stop the failover's units if they run while one of its mounts is missing.

    They would go on writing to the directory that the mount is about to hide.
    """
    if any(isinstance(part, MountPart) and not part.is_mounted for part in parts):
        for part in parts:
            if isinstance(part, Units) and part.has_processes:
                await part.stop()
