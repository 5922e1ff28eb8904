"""Tells libvirt's hook this host's share, admits arriving guests, and confirms each turn.

`core/rules/failover/moves.py` has the safety argument. The agent saves its progress before it
admits a guest, so that the next agent can finish the work. It confirms a turn only when all of this
is true:

* The hook refuses each guest that is not placed here, and no start of one is under way.
* Unless the duty is `RECEIVE`, no guest is admitted, and each copy that was never resumed has been
  killed.
* Each migration that this host has begun has ended, and the guest is either here or forgotten
  (`source.py`).
* This host holds LVM's locks, unless it may change the volume groups (`parts/volumes.py`).
"""

import logging
from collections.abc import Collection, Iterable, Iterator, Mapping

from mdcluster.core.model.failover import Duty
from mdcluster.failover.guests.bounds import side_by_side
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.processes import GuestProcesses
from mdcluster.failover.guests.libvirt.virsh import State, Virsh, VirshError
from mdcluster.failover.guests.moves import obstacles
from mdcluster.failover.guests.notes import WITH_QEMU, GuestKeeper, notes_of, save_duty
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.guests.volumes import GuestVolumes
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.guests import GuestObstacle
from mdcluster.failover.model.records import Assignment, DutyProgress, GuestProgress

log = logging.getLogger("mdcluster.daemon")


class Duties:
    def __init__(
        self,
        host: Host,
        keeper: GuestKeeper,
        libvirt: tuple[Virsh, GuestProcesses],
        volumes: GuestVolumes,
    ) -> None:
        self._keeper, self._volumes = keeper, volumes
        self._virsh, self._processes = libvirt
        self._permits = Permits(host.mailbox.directory)

    @property
    def _saved(self) -> DutyProgress:
        return self._keeper.progress.duty

    @property
    def _uuids(self) -> Mapping[str, str]:
        return self._keeper.progress.uuids

    @property
    def _arrays(self) -> tuple[str, ...]:
        return self._keeper.progress.job.spec.arrays

    # --- starts --------------------------------------------------------------------------------

    def withdraw_permits(self, assignment: Assignment) -> None:
        """Have the hook refuse each start that `assignment` does not allow."""
        if not assignment.may_change:
            for array in self._arrays:
                self._permits.give(array, GuestMark.SHARED)
            self._permits.withdraw(self._arrays, GuestMark.TAKES_GUESTS)
        others = {x: uuid for x, uuid in self._uuids.items() if not assignment.is_placed(uuid)}
        self._permits.withdraw_starts(others)

    def admit_new_guests(self) -> None:
        self._permits.withdraw(self._arrays, GuestMark.SHARED)
        save_duty(self._keeper, is_adding=True)
        for array in self._arrays:
            self._permits.give(array, GuestMark.TAKES_GUESTS)

    # --- confirming ----------------------------------------------------------------------------

    async def confirm(self, assignment: Assignment, errors: Iterable[str]) -> None:
        """Save the turn, which tells the writer that the duty is done. Do nothing while a guest
        that is not placed here is starting, or has started or ended without being noticed."""
        others = {x for x, uuid in self._uuids.items() if not assignment.is_placed(uuid)}
        states, notes = await self._virsh.states() if others else {}, notes_of(self._keeper)
        for guest in (states.keys() & others) - self.arrivals(states):
            known = notes.get(guest, GuestProgress(guest))
            is_noted = (
                known.is_resident
                if self._processes.is_running(guest)
                else known.state not in WITH_QEMU
            )
            is_moving = assignment.is_moving(known.uuid or self._uuids.get(guest, ""))
            if states[guest].is_starting or (is_moving and not is_noted):
                return
        await self.admit(assignment)
        error = obstacles.summary(filter(None, (*errors, *self._host_errors(assignment))))
        is_adding = self._saved.is_adding and assignment.may_change
        save_duty(self._keeper, turn=assignment.turn, error=error or "", is_adding=is_adding)

    def _host_errors(self, assignment: Assignment) -> Iterator[str | None]:
        yield self._volumes.error
        for known in self._keeper.progress.guests if assignment.duty is Duty.YIELD else ():
            is_here = assignment.is_placed(known.uuid) or known.is_resident
            if is_here and (anchor := self._volumes.anchor(known.name)):
                yield f"{known.name} must stay on the owner, because {anchor}"

    # --- receiving -----------------------------------------------------------------------------

    def _expected(self, assignment: Assignment) -> list[str]:
        is_receiving = assignment.duty is Duty.RECEIVE and not assignment.is_cold
        return [x for x, uuid in self._uuids.items() if is_receiving and assignment.is_moving(uuid)]

    async def admit(self, assignment: Assignment) -> None:
        """Let the moving guests arrive. One whose volumes cannot be mapped stays behind."""
        refused, expected = dict[str, GuestObstacle](), self._expected(assignment)

        async def admit(guest: str) -> None:
            if self._permits.has(guest, GuestMark.MAY_ARRIVE, uuid := self._uuids.get(guest, "")):
                return
            try:
                await self._volumes.prepare_arrival(uuid)
            except GuestError as error:
                refused[guest] = GuestObstacle(guest, f"{guest} cannot have its disks: {error}")
                return
            if not self._saved.has_admitted(guest):
                save_duty(self._keeper, is_admitting=True, admitted=(*self._saved.admitted, guest))
            self._permits.give(guest, GuestMark.MAY_ARRIVE, uuid)

        await side_by_side(admit, expected, len(expected))
        save_duty(self._keeper, refused=tuple(refused[x] for x in expected if x in refused))

    def arrivals(self, states: Mapping[str, State]) -> set[str]:
        """Return the guests that are migrating here, or have arrived and were never resumed."""
        own = {one.name for one in self._keeper.progress.guests if one.state in WITH_QEMU}
        waiting = (x for x, state in states.items() if state.is_active and not state.has_run)
        return {x for x in waiting if x in self._uuids and self._saved.has_admitted(x)} - own

    def note_arrived(
        self, assignment: Assignment, states: Mapping[str, State], skipped: Collection[str]
    ) -> set[str]:
        """Give each moving guest that has run here a record, and return their names."""
        active = {x for x, state in states.items() if state.is_active} - self.arrivals(states)
        found = {
            guest: GuestProgress(guest, uuid=uuid)
            for guest, uuid in self._uuids.items()
            if guest in active and guest not in skipped and assignment.is_moving(uuid)
        }
        self._keeper.note_guests((*(found | notes_of(self._keeper)).values(),))
        return {*found}

    async def end_arrivals(self, assignment: Assignment) -> None:
        """Kill the copies that `assignment` no longer expects, unless they have been resumed.

        Raise `VirshError` if libvirt prevents that.
        """
        if not self._saved.is_admitting:
            return
        admitted, expected = self._saved.admitted or (*self._uuids,), self._expected(assignment)
        if ending := {*admitted} - {*expected}:
            self._permits.end_arrivals(ending)
            for guest in sorted(self.arrivals(await self._virsh.states()) & ending):
                log.warning("guest %s: its copy here was never resumed, and is killed", guest)
                self._processes.kill([guest])
                try:
                    await self._virsh.destroy(guest)  # libvirt may be about to start its QEMU.
                except VirshError:
                    if guest in self.arrivals(await self._virsh.states()):
                        raise
        kept = tuple(one for one in admitted if one not in ending)
        save_duty(self._keeper, is_admitting=bool(kept), admitted=kept)
