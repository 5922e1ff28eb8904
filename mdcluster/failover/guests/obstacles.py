"""The reasons on this host why a failover's guests cannot migrate live."""

from collections.abc import Mapping
from typing import Final

from mdcluster.core.model.failover import LayerKind
from mdcluster.failover.guests.sending import uri_of
from mdcluster.failover.guests.virsh import State, Virsh, VirshError
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import Progress
from mdcluster.failover.parts.layers import VolumeGroup, devices_of
from mdcluster.failover.parts.part import PartError

PROGRAM_OBSTACLE: Final = "[failover] start_program cannot run on two hosts"


async def of_sharing(host: Host, commands: Commands, progress: Progress) -> str | None:
    """Return why the failover of `progress` cannot be started on a second host for a live
    migration, or None.

    The obstacles are a `[failover] start_program`, which cannot run on two hosts at once, a failure
    of LVM, and any logical volume that is not a plain linear or striped one.
    """
    spec, setup = progress.job.spec, progress.setup
    if setup.start_program:
        return PROGRAM_OBSTACLE
    for layer in () if setup.is_embedded else spec.layers:
        if layer.kind is not LayerKind.LVM:
            continue
        volumes = VolumeGroup(commands, devices_of(host, setup, spec), layer.name)
        try:
            found = await volumes.unshareable()
        except (PartError, OSError) as error:
            return str(error)
        if found:
            kind = "a linear or striped volume without snapshots"
            return f"{layer.name}/{found[0]} cannot be active on two hosts, since it is not {kind}"
    return None


def of_states(states: Mapping[str, State]) -> str | None:
    """Return a sentence that names a paused guest, or None if no guest is paused.

    A paused guest prevents a migration, because the migration would resume it.
    """
    paused = [guest for guest, state in states.items() if state.is_active and not state.is_running]
    return f"the guest {paused[0]} is paused" if paused else None


async def of_move(host: Host, commands: Commands, progress: Progress, peer: str) -> str | None:
    """Return why a live migration to `peer` would fail for the guests of the failover that
    `progress` records, or None. This changes nothing."""
    if problem := await of_sharing(host, commands, progress):
        return problem
    program = progress.setup.virsh_program
    try:
        states = await Virsh(commands.run, program).states()
    except VirshError as error:
        return str(error)
    own = {x: states[x] for x in progress.job.spec.guests if x in states and states[x].is_active}
    if (problem := of_states(own)) or not own:
        return problem
    try:
        await Virsh(commands.run, program, uri_of(peer)).states()
    except VirshError as error:
        return f"root on {progress.setup.node} does not reach libvirt on {peer} by ssh: {error}"
    return None
