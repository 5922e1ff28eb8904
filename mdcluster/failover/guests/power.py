"""Starts or shuts down one guest for a command, as virsh on its host would."""

from functools import partial

from mdcluster.core.model.failover import GuestState
from mdcluster.failover.guests.checks import memory
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.processes import QemuWatch
from mdcluster.failover.guests.libvirt.virsh import Virsh, command
from mdcluster.failover.guests.notes import GuestKeeper, assignment_of, note, notes_of
from mdcluster.failover.guests.permits import Permits
from mdcluster.failover.guests.pool.pool import Pool
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.guests import PowerRequest
from mdcluster.failover.model.records import GuestProgress


async def switch(host: Host, keeper: GuestKeeper, pool: Pool, request: PowerRequest) -> None:
    """Begin the change, or raise `GuestError`. The guests' part then notices its result."""
    progress, assignment, guest = keeper.progress, assignment_of(host, keeper), request.guest
    known = notes_of(keeper).get(guest)
    if assignment.is_moving(progress.uuids.get(guest, "")):
        raise GuestError("it is being moved; wait for that, and see mdcadm --cluster")
    if known is None or not assignment.is_placed(known.uuid):
        raise GuestError("it is not on this host now; see mdcadm --cluster")
    virsh = Virsh(host.commands_of(progress.job.group).run, progress.setup.virsh_program)
    has_qemu = not known.is_shadowed and QemuWatch(pool.files).is_running(guest)
    if not request.is_on:
        await _shut_down(keeper, virsh, known, has_qemu=has_qemu, is_forced=request.is_forced)
    elif known.state in (GuestState.CRASHED, GuestState.UNSTARTED):
        note(keeper, guest, state=GuestState.UNSTARTED, detail="", crashes=0, tried_ms=0)
    elif not has_qemu:
        await _start(host, pool, virsh, known)


async def _start(host: Host, pool: Pool, virsh: Virsh, known: GuestProgress) -> None:
    local = pool.versions_of(known.uuid)[1]
    if not (local and Permits(host.mailbox.directory).may_start(known.name, known.uuid)):
        raise GuestError("this host cannot start it as it is defined; see mdcadm --doctor")
    if lack := await pool.in_thread(partial(memory.shortfall, pool.files, [local.domain])):
        raise GuestError(f"{lack}; move it to another host")
    await virsh.start(known.name)


async def _shut_down(
    keeper: GuestKeeper, virsh: Virsh, known: GuestProgress, *, has_qemu: bool, is_forced: bool
) -> None:
    guest = known.name
    if known.is_starting:
        raise GuestError("it is just starting; try again")
    if has_qemu and known.state is GuestState.IO_ERROR and not is_forced:
        cure = command("destroy", guest, known.uuid)
        raise GuestError(f"an I/O error has paused it; to cut its power, run {cure} on its host")
    note(keeper, guest, off_by_ms=0)
    has_panicked = known.state is GuestState.CRASHED
    if has_qemu:
        await (virsh.destroy if is_forced or has_panicked else virsh.shut_down)(guest)
    if not has_qemu or has_panicked:
        note(keeper, guest, state=GuestState.OFF, detail="", crashes=0)
