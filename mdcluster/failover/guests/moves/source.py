"""The source's part in a move: it migrates the moving guests, or shuts them down.

The agent saves its progress before it sends a guest, so that the next agent can finish the work.
Each guest is tried once in a move, since only the move's end has the target kill a stale copy.
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from mdcluster.core.model.failover import Duty
from mdcluster.failover.guests import bounds
from mdcluster.failover.guests.bounds import side_by_side
from mdcluster.failover.guests.libvirt.processes import GuestProcesses
from mdcluster.failover.guests.libvirt.virsh import (
    POWER_BUTTON_MS,
    GuestCondition,
    Virsh,
    VirshError,
)
from mdcluster.failover.guests.moves import obstacles
from mdcluster.failover.guests.moves.sending import GuestMigration, MigrationResult, Place
from mdcluster.failover.guests.notes import (
    WITH_QEMU,
    GuestKeeper,
    assignment_of,
    note,
    notes_of,
    save_duty,
)
from mdcluster.failover.guests.volumes import GuestVolumes
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import MIGRATIONS_MAX, Host
from mdcluster.failover.model.guests import GuestObstacle
from mdcluster.failover.model.records import Assignment, DutyProgress
from mdcluster.scheduling.workers import IoTimeoutError

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 0.05
RETRY_S: Final = 1.0
KILL_WAIT_MS: Final = 3000
_LINK_DEADLINE_MS: Final = 2000
_NAMED_MAX: Final = 2


class MoveSource:
    def __init__(
        self,
        host: Host,
        commands: Commands,
        keeper: GuestKeeper,
        libvirt: tuple[Virsh, GuestProcesses],
        volumes: GuestVolumes,
    ) -> None:
        self._host, self._commands, self._keeper, self._volumes = host, commands, keeper, volumes
        self._virsh, self._processes = self._libvirt = libvirt
        self._percents: dict[str, int] = {}  # of the guests that are under way
        self._peers_without_tls: set[str] = set()

    @property
    def _saved(self) -> DutyProgress:
        return self._keeper.progress.duty

    def _is_moving(self, guest: str, assignment: Assignment) -> bool:
        return assignment.is_moving(self._keeper.progress.uuids.get(guest, ""))

    def _is_wanted(self, guest: str) -> bool:
        """The turn may rise for a reason that does not concern this move."""
        assignment = assignment_of(self._host, self._keeper)
        return assignment.duty is Duty.SEND and self._is_moving(guest, assignment)

    # --- what is left to do --------------------------------------------------------------------

    def due(self, assignment: Assignment) -> list[str]:
        """Return the guests that this host has yet to send, or to shut down."""
        if assignment.duty is not Duty.SEND or self._saved.turn == assignment.turn:
            return []
        tried = {one.guest for one in self._saved.held_back}
        moving = (
            x for x, uuid in self._keeper.progress.uuids.items() if assignment.is_moving(uuid)
        )
        return [one for one in moving if one not in tried and self._processes.is_running(one)]

    def may_begin(self, assignment: Assignment) -> bool:
        is_current = assignment == assignment_of(self._host, self._keeper)
        return is_current and assignment.refusals is not None and self._volumes.is_settled

    def ended(self, assignment: Assignment) -> list[str]:
        """Return the moving guests that are still resident on this source, but have no process."""
        return [
            one.name
            for one in self._keeper.progress.guests
            if assignment.peer and assignment.is_moving(one.uuid) and one.is_resident
            if one.state not in WITH_QEMU and not self._processes.pids([one.name])
        ]

    def failures(self, assignment: Assignment) -> Iterator[str]:
        """Yield why guests stay on this host, once none is `due`."""
        yield from (one.text for one in self._saved.held_back)
        for guest in self.ended(assignment) if assignment.duty is Duty.SEND else ():
            yield f"the array lacks the newest files of {guest}; see mdcadm --doctor"

    def _hold_back(self, *found: GuestObstacle) -> None:
        for text in dict.fromkeys(one.text for one in found):
            log.warning("%s", text)
        save_duty(self._keeper, held_back=(*self._saved.held_back, *found))

    async def settle(self, assignment: Assignment) -> None:
        """End the migrations that were interrupted, and forget the results of an earlier move.

        Raise `VirshError` if libvirt cannot tell yet where a guest is.
        """

        async def recover(guest: str) -> None:
            result = await self._migration(guest).recover()
            if result.place is Place.HERE and assignment.duty is Duty.SEND:
                result = result._replace(error=f"the migration of {guest} was interrupted")
            self._end_migration(guest, result)

        await side_by_side(recover, self._saved.in_transit, MIGRATIONS_MAX)
        save_duty(
            self._keeper,
            step="",
            held_back=self._saved.held_back if assignment.duty is Duty.SEND else (),
            unresumed=tuple(x for x in self._saved.unresumed if self._is_moving(x, assignment)),
        )

    async def run(self, assignment: Assignment, guests: Sequence[str]) -> None:
        """Return once each guest has left or ended, is held back, or is no longer wanted."""
        if assignment.is_cold:
            save_duty(self._keeper, step=f"shutting down {', '.join(guests)}")
            await side_by_side(self._shut_down, guests, len(guests))
            return
        outlook = await obstacles.of_departure(
            self._host,
            self._commands,
            self._keeper.progress,
            (guests, assignment.peer),
            self._volumes.anchor,
        )
        found = [x for x in (*outlook.guests, *(assignment.refusals or ())) if x.guest in guests]
        if outlook.obstacle:
            found = [GuestObstacle(guest, outlook.obstacle) for guest in guests]
        self._hold_back(*found)
        self._peers_without_tls.clear()
        send = partial(self._send, assignment=assignment, guests=guests)
        await side_by_side(send, guests, await self._bound())

    # --- a live migration ----------------------------------------------------------------------

    async def _bound(self) -> int:
        count = partial(bounds.migrations, self._processes.files)
        with suppress(OSError, IoTimeoutError):
            return await self._host.check_threads.run("the network cards", _LINK_DEADLINE_MS, count)
        return bounds.MIGRATIONS_MIN

    async def _send(self, guest: str, assignment: Assignment, guests: Sequence[str]) -> None:
        logins = self._host.logins
        async with self._host.migrations:
            await logins.acquire()
            login = asyncio.create_task(self._migration(guest).until_copying(logins.locked))
            login.add_done_callback(lambda _: logins.release())
            try:
                if guest in self.due(assignment) and self._is_wanted(guest):
                    await self._migrate(guest, assignment, guests)
            finally:
                if not login.cancel():
                    login.result()  # This raises the exception that may have ended it.

    async def _migrate(self, guest: str, assignment: Assignment, guests: Sequence[str]) -> None:
        self._save_transit((*self._saved.in_transit, guest), peer=assignment.peer)
        log.info("guest %s: migrating to %s", guest, assignment.peer)
        migration, show = self._migration(guest), partial(self._show_progress, guests, guest)
        show(0)
        try:
            result = await migration.run(partial(self._is_wanted, guest), show)
        except VirshError as error:
            result = await self._await_result(migration)
            if result.place is Place.HERE:
                result = result._replace(error=f"{guest} did not migrate: {error}")
        finally:
            del self._percents[guest]
        self._end_migration(guest, result)

    async def _await_result(self, migration: GuestMigration) -> MigrationResult:
        """The guest may be paused on both hosts, so it must not wait for the other migrations."""
        while True:
            with suppress(VirshError):
                return await migration.recover()
            await asyncio.sleep(RETRY_S)

    def _show_progress(self, guests: Sequence[str], guest: str, percent: int) -> None:
        self._percents[guest] = percent
        names, least = " and ".join(self._percents), min(self._percents.values())
        numbers = " and ".join(str(guests.index(one) + 1) for one in self._percents)
        if (count := len(self._percents)) > _NAMED_MAX:
            names, numbers = (
                f"{count} guests",
                f"up to {max(map(guests.index, self._percents)) + 1}",
            )
        step = f"migrating {names} to {self._saved.peer} ({numbers} of {len(guests)})"
        save_duty(self._keeper, step=f"{step}, {least} %" if least else step)

    def _migration(self, guest: str) -> GuestMigration:
        def may_resume() -> bool:
            return self._is_moving(guest, assignment_of(self._host, self._keeper))

        route = guest, self._saved.peer
        return GuestMigration(
            self._host.now_ms,
            self._commands,
            self._libvirt,
            route,
            may_resume,
            self._peers_without_tls,
        )

    def _save_transit(self, guests: Sequence[str], **changes: object) -> None:
        first, *more = guests or [""]
        save_duty(self._keeper, guest=first, more_guests=(*more,), **changes)

    def _end_migration(self, guest: str, result: MigrationResult) -> None:
        """Forget the guest if it has left. A failure is saved first, so that a restarted agent does
        not try again."""
        error, unresumed = result.error, self._saved.unresumed
        if result.place is Place.THERE:
            notes = self._keeper.progress.guests
            self._keeper.note_guests(tuple(one for one in notes if one.name != guest))
            if error:
                error, unresumed = f"{error}; it starts afresh", (*unresumed, guest)
        if error:
            self._hold_back(GuestObstacle(guest, error))
        others = [one for one in self._saved.in_transit if one != guest]
        self._save_transit(others, unresumed=unresumed)

    # --- a cold move ---------------------------------------------------------------------------

    async def _shut_down(self, guest: str) -> None:
        """The guest's record keeps its end from counting as a user's wish, even if the move is
        called off before that."""
        known, now_ms = notes_of(self._keeper).get(guest), self._host.now_ms
        off_by_ms = (known and known.off_by_ms) or now_ms() + self._keeper.progress.setup.timeout_ms
        note(self._keeper, guest, off_by_ms=off_by_ms)
        with suppress(VirshError):
            if (await self._virsh.conditions()).get(guest) is not GuestCondition.ACTIVE:
                off_by_ms = now_ms()  # It could not react.
        asked_ms = -POWER_BUTTON_MS
        while self._processes.pids([guest]) and self._is_wanted(guest):
            if now_ms() >= off_by_ms:
                await self._kill(guest)
                return
            if now_ms() >= asked_ms + POWER_BUTTON_MS:
                asked_ms = now_ms()
                with suppress(VirshError):  # The next request may get through, or else the kill.
                    await self._virsh.shut_down(guest)
            await asyncio.sleep(POLL_S)

    async def _kill(self, guest: str) -> None:
        log.warning("guest %s: it has not shut down, and is killed", guest)
        deadline_ms = self._host.now_ms() + KILL_WAIT_MS
        while pids := self._processes.pids([guest]):
            if self._host.now_ms() >= deadline_ms:
                text = f"process {min(pids)} of {guest} does not end; see mdcadm --why"
                self._hold_back(GuestObstacle(guest, text))
                return
            self._processes.kill([guest])
            await asyncio.sleep(POLL_S)
