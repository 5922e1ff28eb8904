"""The agent's side of a live migration. `core/rules/failover/migration.py` has the safety argument.

The writer gives each holder a duty for each turn. The agent saves its progress before it sends or
admits a guest, so that the next agent can finish the work. The agent confirms a turn only when all
of this is true:

* Any migration that the agent has begun has ended, and the guest is either here or forgotten.
* Unless the duty is `RECEIVE`, no guest is admitted, and each copy that was never resumed has been
  killed.
* Unless the duty is `ALONE`, the hook refuses every start, and no start is under way. This
  host also holds LVM's locks of the volume groups (`host/lvm_locks.py`).
"""

import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from mdcluster.core.model.failover import Duty, GuestState
from mdcluster.failover.guests import obstacles
from mdcluster.failover.guests.notes import GuestKeeper, assignment_of
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.guests.processes import GuestProcesses
from mdcluster.failover.guests.sending import GuestMigration, MigrationResult, Place
from mdcluster.failover.guests.virsh import State, Virsh, VirshError
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.lvm_locks import groups_of
from mdcluster.failover.model.records import Assignment, DutyProgress

log = logging.getLogger("mdcluster.daemon")


class Duties:
    def __init__(
        self,
        host: Host,
        commands: Commands,
        keeper: GuestKeeper,
        libvirt: tuple[Virsh, GuestProcesses],
    ) -> None:
        self._host, self._commands, self._keeper = host, commands, keeper
        self._virsh, self._processes = self._libvirt = libvirt
        self._permits = Permits(host.mailbox.directory)

    @property
    def assignment(self) -> Assignment:
        return assignment_of(self._host, self._keeper)

    @property
    def _saved(self) -> DutyProgress:
        return self._keeper.progress.duty

    @property
    def _guests(self) -> Sequence[str]:
        return self._keeper.progress.guest_names

    def _save(self, **changes: Any) -> None:
        if (changed := self._saved._replace(**changes)) != self._saved:
            self._keeper.record(duty=changed)

    async def end_earlier(self, assignment: Assignment) -> None:
        """Clean up after this host's earlier tasks in a live migration, before it begins
        `assignment`.

        Settle an interrupted migration. As far as the new task requires, withdraw the permits with
        which libvirt's hook lets guests start or arrive, and kill the arrived guests that were
        never resumed. Raise `VirshError` if libvirt prevents that.
        """
        if assignment.duty is not Duty.ALONE:
            arrays = self._keeper.progress.job.spec.arrays
            for array in arrays:
                self._permits.give(array, GuestMark.SHARED)
            self._permits.withdraw(arrays, GuestMark.TAKES_GUESTS)
            self._permits.withdraw(self._guests, GuestMark.MAY_START)
        if self._saved.guest:
            guest = self._saved.guest
            result = await self._transfer().recover()
            is_broken_off = result.place is Place.HERE and assignment.duty is Duty.SEND
            error = f"the migration of {guest} was interrupted" if is_broken_off else result.error
            self._end_transfer(result._replace(error=error), assignment)
        if assignment.duty is not Duty.RECEIVE:
            await self._kill_arrivals()

    async def carry_out(self, assignment: Assignment) -> None:
        """Do this host's task in a live migration, such as to send or admit the guests. Then save
        the task's number (`assignment.turn`), which tells the writer that it is done.

        For `SEND`, this returns only when the guests have left, or the sending has failed or been
        called off.
        """
        if assignment.duty is not Duty.ALONE and not await self._lock_volume_groups():
            return
        if assignment.duty is Duty.RECEIVE:
            self._save(is_admitting=True)
            for guest in self._guests:
                self._permits.give(guest, GuestMark.MAY_ARRIVE)
        if assignment.turn == self._saved.turn:
            return
        error = ""
        if assignment.duty is Duty.SEND:
            await self._send_all(assignment)
            error = self._saved.error if self._saved.turn == assignment.turn else ""
        elif assignment.duty is Duty.SHARE:
            if any(one.is_starting for one in (await self._states()).values()):
                return
            if assignment.peer:
                progress = self._keeper.progress
                error = await obstacles.of_sharing(self._host, self._commands, progress) or ""
        self._save(turn=assignment.turn, error=error, step="")

    async def _lock_volume_groups(self) -> bool:
        progress, host = self._keeper.progress, self._host
        groups = () if progress.setup.is_embedded else groups_of(progress.job.spec)
        return all([await host.lvm_locks.take(self._commands.run, host.root, x) for x in groups])

    async def _states(self) -> Mapping[str, State]:
        states = await self._virsh.states()
        return {guest: states[guest] for guest in self._guests if guest in states}

    # --- receiving -----------------------------------------------------------------------------

    def arrivals(self, states: Mapping[str, State]) -> set[str]:
        """Return the guests that are migrating here, or have arrived and were never resumed."""
        if not self._saved.is_admitting:
            return set()
        live = (GuestState.RUNNING, GuestState.IO_ERROR)
        own = {one.name for one in self._keeper.progress.guests if one.state in live}
        return {x for x, state in states.items() if state.is_active and not state.has_run} - own

    async def _kill_arrivals(self) -> None:
        if not self._saved.is_admitting:
            return
        self._permits.end_arrivals(self._guests)
        for guest in sorted(self.arrivals(await self._states())):
            log.warning("guest %s: its copy here was never resumed, and is killed", guest)
            self._processes.kill([guest])
            try:
                await self._virsh.destroy(guest)  # libvirt may be about to start its QEMU.
            except VirshError:
                if guest in self.arrivals(await self._states()):
                    raise
        self._save(is_admitting=False)

    # --- sending -------------------------------------------------------------------------------

    async def _send_all(self, assignment: Assignment) -> None:
        states = {x: state for x, state in (await self._states()).items() if state.is_active}
        progress, peer = self._keeper.progress, assignment.peer
        if problem := await obstacles.of_guests(self._host, self._commands, progress, peer):
            self._save(turn=assignment.turn, error=problem)
        for number, guest in enumerate(states, 1):
            if self._saved.turn == assignment.turn or self.assignment != assignment:
                break
            if not self._processes.is_running(guest):
                continue
            step = f"migrating {guest} to {assignment.peer} ({number} of {len(states)})"
            self._save(guest=guest, peer=assignment.peer, step=step)
            log.info("guest %s: migrating to %s", guest, assignment.peer)
            on_progress = partial(self._show_progress, step)
            self._end_transfer(
                await self._transfer().run(lambda: self.assignment == assignment, on_progress),
                assignment,
            )

    def _show_progress(self, step: str, percent: int) -> None:
        self._save(step=f"{step}, {percent} %" if percent else step)

    def _transfer(self) -> GuestMigration:
        def may_resume() -> bool:
            return self.assignment.duty is not Duty.ALONE

        route = self._saved.guest, self._saved.peer
        return GuestMigration(self._host.now_ms, self._commands, self._libvirt, route, may_resume)

    def _end_transfer(self, result: MigrationResult, assignment: Assignment) -> None:
        """Record the result of one guest's migration, and forget the guest if it has left.

        A failure to send also marks the task (`assignment`) as ended in the same write, so that a
        restarted agent does not try it again.
        """
        guest = self._saved.guest
        if result.place is Place.THERE:
            self._keeper.note_guests(
                tuple(one for one in self._keeper.progress.guests if one.name != guest)
            )
            if result.error:
                result = result._replace(error=f"{result.error}; it starts afresh")
        if result.error:
            log.warning("%s", result.error)
        unresumed = guest if result.place is Place.THERE and result.error else ""
        ended = {"guest": "", "step": "", "unresumed": unresumed}
        if result.error and assignment.duty is Duty.SEND:
            self._save(**ended, turn=assignment.turn, error=result.error)
        else:
            self._save(**ended)
