"""The part that starts, watches and stops a failover's guests.

* A pause and a kill go to the processes, and only the processes show that a stop has ended.
* A guest starts only where it is resident (`pool/`), so never from old or blank files.
* A guest counts as shut down on purpose only if neither this part nor the host was stopping it, and
  no other program has killed its QEMU.
* While libvirtd does not answer, nothing is concluded about a guest that has run.
* One guest's trouble moves nothing. The part fails only if no guest runs, although some should.
* Only the guests that are placed on this host start. Moving ones are watched, while `moves/`
  admits or sends them.
"""

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from mdcluster.core.model.failover import Action, GuestState, ServiceState
from mdcluster.failover.guests import bounds
from mdcluster.failover.guests.bounds import side_by_side
from mdcluster.failover.guests.checks import checks, memory
from mdcluster.failover.guests.libvirt import last_stop
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError, parse_domain
from mdcluster.failover.guests.libvirt.processes import GuestProcesses
from mdcluster.failover.guests.libvirt.virsh import (
    POWER_BUTTON_MS,
    START_S,
    GuestCondition,
    Virsh,
    VirshError,
    as_file,
    condition_of,
)
from mdcluster.failover.guests.moves.duties import Duties
from mdcluster.failover.guests.moves.source import MoveSource
from mdcluster.failover.guests.notes import WITH_QEMU, GuestKeeper, assignment_of, note, notes_of
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.guests.pool.bundles import Bundle
from mdcluster.failover.guests.pool.packing import writable_disks
from mdcluster.failover.guests.pool.pool import Pool, newly_named
from mdcluster.failover.guests.reactions import Reaction, reaction_to, recent_crashes
from mdcluster.failover.guests.stalls import GuestStalls
from mdcluster.failover.guests.volumes import GuestVolumes
from mdcluster.failover.host import systemd
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import Assignment, GuestProgress
from mdcluster.failover.parts.part import PartError, ServicePart

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 0.05
RETRY_MS: Final = 15_000
"""The delay before libvirt is asked again to start a guest."""
WATCH_S: Final = 5.0
"""The longest time between two looks at the other guests, while some are sent."""
ORDER_WAIT_MS: Final = 3000
"""How long `Guests.start` waits for the daemon's `PoolOrder`. After that, the run's slower polls
wait for the order."""
LAST_QUERY_S: Final = 5.0
"""How long a stop waits for libvirt to report the guests' states. The wait is short, because a
host's shutdown stops libvirtd before the daemon."""
KILL_WAIT_MS: Final = 3000


def _log_hint(guest: str) -> str:
    return f"see /var/log/libvirt/qemu/{guest}.log"


class Guests(ServicePart):
    def __init__(
        self, host: Host, commands: Commands, keeper: GuestKeeper, pool: Pool, volumes: GuestVolumes
    ) -> None:
        """`keeper` saves the guests' state."""
        self._host, self._commands, self._keeper, self._pool = host, commands, keeper, pool
        self._files, self._volumes = pool.files, volumes
        self._virsh = Virsh(commands.run, keeper.progress.setup.virsh_program)
        self._processes = GuestProcesses(host, self._files)
        self._permits = Permits(host.mailbox.directory)
        libvirt = self._virsh, self._processes
        self._duties = Duties(host, keeper, libvirt, volumes)
        self._source = MoveSource(host, commands, keeper, libvirt, volumes)
        self._stalls = GuestStalls(keeper, host.now_ms)
        self._starts_max = bounds.starts(self._files)
        self._reserving = asyncio.Lock()
        self._booting: dict[str, Domain] = {}
        self._has_stored = self._is_killed = False

    # --- the guests and their saved state ----------------------------------------------------

    @property
    def _guests(self) -> Sequence[str]:
        return self._keeper.progress.guest_names

    @property
    def _known(self) -> dict[str, GuestProgress]:
        return notes_of(self._keeper)

    @property
    def _arrays(self) -> Sequence[str]:
        return self._keeper.progress.job.spec.arrays

    @property
    def _assignment(self) -> Assignment:
        return assignment_of(self._host, self._keeper)

    def _note(self, guest: str, **changes: Any) -> None:
        note(self._keeper, guest, **changes)

    # --- running -----------------------------------------------------------------------------

    async def start(self) -> None:
        """Wait briefly until the daemon has read the guest area, without starting a guest.

        `is_up` starts the guests, and also restarts them after a crash.
        """
        deadline_ms = self._host.now_ms() + ORDER_WAIT_MS
        while self._pool.order is None and self._host.now_ms() < deadline_ms:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        await self._pool.follow()
        for guest in newly_named(self._keeper) & self._known.keys():
            if self._known[guest].state in (GuestState.OFF, GuestState.CRASHED):
                self._note(guest, state=GuestState.UNSTARTED, detail="", crashes=0, tried_ms=0)

    async def is_up(self) -> bool:
        while True:
            assignment = self._assignment
            try:
                await self._end_earlier(assignment)
                if assignment.turn != self._keeper.progress.duty.turn:
                    await self.start()
                if not await self._watch(assignment):
                    return False
                if not (guests := self._source.due(assignment)):
                    await self._confirm(assignment)
                    break
            except VirshError as error:
                return self._without_libvirt(error, assignment)
            if not self._source.may_begin(assignment):
                break
            await self._send(assignment, guests)
        self._require_some_guest(assignment)
        return True

    async def _end_earlier(self, assignment: Assignment) -> None:
        self._duties.withdraw_permits(assignment)
        await self._source.settle(assignment)
        await self._duties.end_arrivals(assignment)

    async def _watch(self, assignment: Assignment, skipped: Collection[str] = ()) -> bool:
        """Record the conditions of the guests on this host, and start those that are due.

        Return False if none can start yet, or if one has ended while the host is shutting down.
        """
        order = await self._pool.follow()
        order = order if order and order.turn == assignment.turn else None
        await self._volumes.follow(assignment)
        if order:
            await self._pool.remove_leftovers(self._virsh, order)
        for guest in await self._pool.second_copies(self._assignment):
            log.error("guest %s: it is killed, because it belongs on another host", guest)
            self._processes.kill([guest])
        if not (order or any(x.is_resident or x.state in WITH_QEMU for x in self._known.values())):
            return self._without_area()
        # A guest that joins during the query may be missing from its answer.
        noted, states = {*self._known}, await self._virsh.states()
        self.outage = ""
        self._stalls.on_states(states)
        noted |= self._duties.note_arrived(assignment, states, skipped)
        noted -= self._duties.arrivals(states)  # A later turn may already have noted one as placed.
        conditions = {guest: condition_of(*state) for guest, state in states.items()}
        reactions = dict[GuestProgress, Reaction]()
        for guest in self._keeper.progress.pool or self._guests:
            if guest in noted and guest not in skipped and (known := self._known.get(guest)):
                if (reaction := await self._tend(known, conditions, assignment)) is None:
                    return False
                if assignment.is_placed(known.uuid) and (order or known.is_resident):
                    reactions[known] = reaction
        await self._act_on_all(reactions, conditions)
        if order and assignment.may_change:
            self._duties.admit_new_guests()
        if not self._has_stored:  # Once the failover runs, a takeover must find its guests.
            await self._pool.follow()
            await self._until_stored()
        self.step, self._has_stored = "", True
        return True

    async def _send(self, assignment: Assignment, guests: Sequence[str]) -> None:
        """Hand the guests over, and keep watching the others."""
        sending = asyncio.create_task(self._source.run(assignment, guests))
        seen, seen_ms = self._news(), self._host.now_ms()
        try:
            while not (await asyncio.wait([sending], timeout=4 * POLL_S))[0]:
                if self._news() == seen and self._host.now_ms() - seen_ms < WATCH_S * 1000:
                    continue
                seen, seen_ms, current = self._news(), self._host.now_ms(), self._assignment
                self._duties.withdraw_permits(current)
                try:
                    await self._watch(current, guests)
                except VirshError as error:
                    self._stalls.on_silence(str(error), self._processes.is_running)
                except PartError as error:  # The next poll after the sending reports it.
                    log.warning("%s", error)
        finally:
            sending.cancel()
            await asyncio.wait([sending])
        sending.result()

    def _news(self) -> object:
        """Return a value that changes when the guests that stay here may need attention."""
        order, assignment = self._pool.order, self._assignment
        staying = (x for x in self._known.values() if assignment.is_placed(x.uuid))
        running = {one.name for one in staying if self._processes.is_running(one.name)}
        return assignment, order and order.turn, running

    async def _confirm(self, assignment: Assignment) -> None:
        """Give up the moving guests that have ended, and tell the writer that the duty is done."""
        is_due = assignment.turn != self._keeper.progress.duty.turn
        ended = self._source.ended(assignment)
        order = await self._pool.follow() if is_due or ended else None
        if is_due and not assignment.may_change:
            await self._until_stored()
        await self._pool.release(ended)
        if not is_due:
            await self._duties.admit(assignment)
        # A host that is alone takes no guest from another, so it need not have read the area.
        elif order or not assignment.share:
            if self._volumes.is_settled:
                await self._duties.confirm(assignment, self._source.failures(assignment))
        elif (error := self._area_error()) and await self._volumes.lock():
            await self._duties.confirm(assignment, [error])

    def _area_error(self) -> str:
        order = self._pool.order
        return (order.error or "; ".join(self._keeper.progress.pool_problems)) if order else ""

    async def _until_stored(self) -> None:
        await self._pool.wait_until_stored(lambda: not self._is_forced)

    def _without_area(self) -> bool:
        order = self._pool.order
        if error := (order and order.error) or "; ".join(self._keeper.progress.pool_problems):
            raise PartError(f"no guest can start: {error}")
        self.step = "reading the guests' definitions"
        return False

    def _without_libvirt(self, error: VirshError, assignment: Assignment) -> bool:
        """Return whether the part is up although libvirt does not answer. It is while guests that
        it has started still run, unless a migration waits for it."""
        has_run = any(one.state in WITH_QEMU or one.tried_ms for one in self._known.values())
        is_settled = self._has_stored or self._keeper.progress.state is ServiceState.UP
        if not (has_run or is_settled or self._processes.pids(self._guests)):
            raise PartError(f"no guest can start, because {error}")
        self._stalls.on_silence(str(error), self._processes.is_running)
        running = (x.name for x in self._known.values() if x.state is GuestState.RUNNING)
        if is_settled and any(map(self._processes.is_running, running)):
            self.step = self.outage = ""
            return assignment.turn == self._keeper.progress.duty.turn
        self.step, self.outage = "waiting for libvirt", f"the guests are not watched: {error}"
        return False

    async def _condition(
        self, known: GuestProgress, conditions: Mapping[str, GuestCondition]
    ) -> GuestCondition | None:
        """Return the guest's condition, or None if libvirt does not know the guest.

        A restarted libvirtd cannot tell a shutdown from a crash, and any libvirtd forgets a
        transient guest that ends. It also takes some kills for a shutdown. So if a running guest
        has ended, its log decides.
        """
        condition = None if known.is_shadowed else conditions.get(known.name)
        has_ended = condition in (GuestCondition.SHUT_DOWN, GuestCondition.DIED, None)
        if has_ended and known.state in WITH_QEMU:
            stop = await self._last_stop(known.name)
            if stop.is_intended:
                return GuestCondition.SHUT_DOWN
            if stop.kill:
                return GuestCondition.DIED
        return condition

    async def _last_stop(self, guest: str) -> last_stop.LastStop:
        with suppress(GuestError):
            return await self._pool.in_thread(partial(last_stop.read, self._files, guest))
        return last_stop.LastStop()

    async def _crash_cause(self, guest: str, condition: GuestCondition | None) -> str:
        if condition is GuestCondition.PANICKED:
            return "its kernel has panicked"
        if kill := (await self._last_stop(guest)).kill:
            return f"its QEMU was killed by {kill}"
        return f"its QEMU has ended unexpectedly; {_log_hint(guest)}"

    async def _tend(
        self, known: GuestProgress, conditions: Mapping[str, GuestCondition], assignment: Assignment
    ) -> Reaction | None:
        """Record the condition that libvirt reports for one guest, and return what is due.

        Return None if the guest has ended while the host is shutting down.
        """
        guest, is_moving = known.name, assignment.is_moving(known.uuid)
        condition, now_ms = await self._condition(known, conditions), self._host.now_ms()
        reaction = reaction_to(condition, known, now_ms)
        is_active = reaction in (Reaction.NOTE_RUNNING, Reaction.NOTE_IO_ERROR)
        # libvirt may not have finished the stop of an earlier epoch. Its end is no new shutdown.
        if reaction is Reaction.NOTE_RUNNING and not self._processes.is_running(guest):
            return reaction
        has_ended = reaction in (Reaction.NOTE_OFF, Reaction.RESTART, Reaction.GIVE_UP)
        if has_ended and await self._is_host_shutting_down():
            return None
        # Outside a move, `Pool` tells a running guest from another one of its name.
        if is_active and not (known.is_resident or is_moving):
            return reaction
        if is_active or (has_ended and known.is_resident):
            self._note(guest, is_resident=True, is_away=False)
            self._permit(known)
        if known.off_by_ms and has_ended:  # A move has asked for that, and not a user.
            self._note(guest, state=GuestState.UNSTARTED, detail="", tried_ms=0, off_by_ms=0)
            return Reaction.RESTART
        if known.off_by_ms < now_ms and not is_moving:
            self._note(guest, off_by_ms=0)
        match reaction:
            case Reaction.NOTE_RUNNING:
                crashes = 0 if known.state is GuestState.CRASHED else recent_crashes(known, now_ms)
                self._note(
                    guest, state=GuestState.RUNNING, detail="", crashes=crashes, is_starting=False
                )
            case Reaction.NOTE_IO_ERROR:
                self._note(guest, state=GuestState.IO_ERROR, detail=_log_hint(guest))
            case Reaction.NOTE_OFF:
                self._note(guest, state=GuestState.OFF, detail="", crashes=0)
            case Reaction.GIVE_UP:
                cause = await self._crash_cause(guest, condition)
                detail = f"it keeps crashing; {cause}"
                self._note(guest, state=GuestState.CRASHED, detail=detail, crash_cause=cause)
            case Reaction.RESTART:
                cause = await self._crash_cause(guest, condition)
                log.warning("guest %s: it has crashed, and is restarted: %s", guest, cause)
                crash = {"crashes": recent_crashes(known, now_ms) + 1, "crash_cause": cause}
                self._note(guest, state=GuestState.UNSTARTED, detail="", tried_ms=0, **crash)
        return reaction

    async def _act_on_all(
        self, reactions: Mapping[GuestProgress, Reaction], seen: Mapping[str, GuestCondition]
    ) -> None:
        """The guests that `--guest` lists start first, one after the other."""

        async def act(known: GuestProgress) -> None:
            await self._act(known, reactions[known], seen.get(known.name))

        listed = self._keeper.progress.job.spec.guests
        await side_by_side(act, [one for one in reactions if one.name in listed], 1)
        others = [one for one in reactions if one.name not in listed]
        await side_by_side(act, others, self._starts_max)

    async def _act(
        self, known: GuestProgress, reaction: Reaction, seen: GuestCondition | None
    ) -> None:
        is_due = not known.tried_ms or self._host.now_ms() - known.tried_ms >= RETRY_MS
        if reaction is Reaction.RESTART or (reaction is Reaction.START and is_due):
            await self._start(known, seen)
        elif reaction is Reaction.LEAVE:
            with suppress(GuestError):  # The hook then refuses `virsh start`.
                await self._prepare(known)

    async def _start(self, known: GuestProgress, seen: GuestCondition | None) -> None:
        guest = known.name
        self.step = f"starting the guest {guest}"
        checking = asyncio.create_task(self._checked_bundle(known, seen))
        try:
            # The checks run side by side, but the guests get their memory in the pool's order.
            async with self._reserving:
                bundle = await checking
                wanted = [*self._booting.values(), bundle.domain]
                lack = await self._pool.in_thread(partial(memory.shortfall, self._files, wanted))
                if lack:
                    raise GuestError(lack)
                self._booting[guest] = bundle.domain
            is_wanted = self._known.get(guest, known).state is GuestState.UNSTARTED
            if not (is_wanted and self._host.lease_left_ms() > 0 and self._permit(known)):
                return
            self._note(guest, tried_ms=self._host.now_ms(), is_starting=True)
            await self._boot(guest, bundle)
        except GuestError as error:
            is_ours = guest in self._guests and self._processes.is_running(guest)
            if not is_ours:  # Somebody else may just have started it.
                self._note(guest, detail=str(error), is_starting=False)
                return
        finally:
            checking.cancel()
            self._booting.pop(guest, None)
        self._note(guest, state=GuestState.RUNNING, detail="", is_starting=False)

    async def _checked_bundle(self, known: GuestProgress, seen: GuestCondition | None) -> Bundle:
        bundle = await self._prepare(known)
        if refusal := await self._refusal(bundle, bundle.domain):
            raise GuestError(refusal)
        if seen is GuestCondition.PANICKED:
            await self._virsh.destroy(known.name)
        await self._volumes.prepare(bundle.domain)  # A guest that fails here takes no memory.
        return bundle

    async def _boot(self, guest: str, bundle: Bundle) -> None:
        if not bundle.running_xml:
            await self._virsh.start(guest)
            return
        if self._files.has_saved_state(guest):  # The guest's next `virsh start` would resume it.
            await self._virsh.call_on("managedsave-remove", guest)
        async with as_file(bundle.running_xml) as path:
            await self._virsh.call("create", "--file", path, deadline_s=START_S)

    async def _prepare(self, known: GuestProgress) -> Bundle:
        """Restore the guest, let libvirt's hook admit a start by hand, and return the bundle.

        Such a start uses the definition. If the guest last ran on another host, that must have no
        disk which the guest has since left, and none on that host.
        """
        bundle = await self._pool.restore(known.name, self._virsh)
        if self._permits.has(known.name, GuestMark.MAY_START, known.uuid):
            return bundle
        defined = parse_domain(bundle.xml) if bundle.xml else None
        if self._is_author(bundle) or (
            defined
            and writable_disks(defined) <= writable_disks(bundle.domain)
            and not await self._refusal(bundle, defined)
        ):
            # Only where LVM keeps the maps current can a start be left to name a missing disk.
            is_mapped = self._assignment.may_change
            with suppress(GuestError):
                await self._volumes.prepare(defined or bundle.domain)
                is_mapped = True
            if is_mapped:
                self._permit(known)
        return bundle

    def _is_author(self, bundle: Bundle) -> bool:
        return bundle.author == self._keeper.progress.setup.node

    async def _refusal(self, bundle: Bundle, domain: Domain) -> str | None:
        spec, is_author = self._keeper.progress.job.spec, self._is_author(bundle)
        names = self._host.mailbox.plan().array_names
        return await self._pool.in_thread(
            partial(checks.start_refusal, self._files, domain, spec, names, is_author=is_author)
        )

    def _permit(self, known: GuestProgress) -> bool:
        """Let the guest pass libvirt's hook if it is still placed here. Return whether it is."""
        is_ours = known.name in self._known and self._assignment.is_placed(known.uuid)
        if is_ours:
            self._permits.give(known.name, GuestMark.MAY_START, known.uuid)
        return is_ours

    def _revoke(self) -> None:
        self._volumes.rest()
        self._permits.withdraw(self._arrays, GuestMark.TAKES_GUESTS)
        self._permits.withdraw_starts(self._keeper.progress.uuids)
        self._permits.revoke(self._guests)

    def _require_some_guest(self, assignment: Assignment) -> None:
        """A guest that a change of the settings names must start, or the change is undone."""
        if any(map(assignment.is_moving, self._keeper.progress.uuids.values())):
            return
        notes, named = self._known, newly_named(self._keeper)
        guests = [notes[x] for x in self._keeper.progress.pool or notes if x in notes]
        troubled = [one for one in guests if one.state not in WITH_QEMU and one.detail]
        if any(one.state in WITH_QEMU for one in guests):
            troubled = [one for one in troubled if one.name in named]
        if troubled:
            if troubled[0].name in named:
                self._note(troubled[0].name, state=GuestState.OFF, detail="")
            raise PartError(f"the guest {troubled[0].name} does not run: {troubled[0].detail}")

    async def _is_host_shutting_down(self) -> bool:
        """Return whether the host is powering off or rebooting.

        The service libvirt-guests then shuts the guests down, which must not count as a user's wish
        to keep them off.
        """
        setup = self._keeper.progress.setup
        if setup.has_systemd:
            return await systemd.is_shutting_down(self._commands)
        with suppress(OSError):
            return (await self._commands.run("runlevel")).output.split()[-1:] in (["0"], ["6"])
        return False

    # --- stopping ----------------------------------------------------------------------------

    async def drop(self) -> None:
        """No change of the failover's settings shuts a guest down."""
        if not (self._keeper.progress.change and self._keeper.progress.change.former.runs_guests):
            self._revoke()
            self._pool.close()

    async def _end_gently(self, guest: str, condition: GuestCondition | None) -> None:
        if condition in (GuestCondition.IO_ERROR, GuestCondition.PANICKED):
            self._processes.kill([guest])  # It could not react.
        asked_ms = -POWER_BUTTON_MS
        while self._processes.is_running(guest):
            if (now_ms := self._host.now_ms()) >= asked_ms + POWER_BUTTON_MS:
                asked_ms = now_ms
                with suppress(VirshError):  # The next request may get through, or else the kill.
                    await self._virsh.shut_down(guest)
            await asyncio.sleep(POLL_S)

    async def stop(self) -> None:
        self._revoke()
        if not self._is_forced:
            # libvirtd may hang, so the kill must not have to wait for these calls.
            asking = asyncio.create_task(self._shut_down())
            try:
                while not (asking.done() or self._is_forced):
                    await asyncio.wait([asking], timeout=POLL_S)
                if asking.done():
                    asking.result()
            finally:
                asking.cancel()
        await self._end_by_force()
        # A guest's firmware and TPM write as it shuts down.
        if not self._is_forced:
            await self._pool.refresh()
            await self._until_stored()
        self._pool.close()
        self._permits.withdraw(self._arrays, GuestMark.SHARED)
        self._revoke()

    @property
    def _is_forced(self) -> bool:
        return self._is_killed or self._keeper.progress.job.action is Action.ABORT

    async def _shut_down(self) -> None:
        conditions: dict[str, GuestCondition] = {}
        with suppress(VirshError, PartError):  # The kill at the end of the stop makes up for it.
            await self._source.settle(Assignment())
            await self._duties.end_arrivals(Assignment())
        await self._pool.refresh()
        with suppress(VirshError):
            conditions = await self._virsh.conditions(LAST_QUERY_S)
        for guest in self._keeper.progress.duty.in_transit:
            conditions.pop(guest, None)  # A migration is no shutdown.
        await self._note_last_changes(conditions)
        for guest in self._known.keys() & self._guests:
            self._note(guest, is_stopping=True)
        # All are asked at once, since a request can last until its guest is off.
        await asyncio.gather(*(self._end_gently(x, conditions.get(x)) for x in self._guests[::-1]))

    async def _note_last_changes(self, conditions: Mapping[str, GuestCondition]) -> None:
        """Record which guests were shut down or started since the last poll, so that the next owner
        starts the right ones."""
        for guest, known in self._known.items():
            if known.is_stopping or known.off_by_ms or guest not in self._guests:
                continue
            condition = await self._condition(known, conditions)
            if condition is GuestCondition.ACTIVE and self._processes.is_running(guest):
                self._note(guest, state=GuestState.RUNNING, detail="")
            elif condition is GuestCondition.SHUT_DOWN and known.state in WITH_QEMU:
                if await self._is_host_shutting_down():
                    return
                self._note(guest, state=GuestState.OFF, detail="")

    async def _end_by_force(self) -> None:
        self._processes.kill(self._guests)
        starting = {one.name for one in self._known.values() if one.is_starting}
        for guest in starting.intersection(self._guests):
            # libvirtd goes on with a start whose virsh was killed. This call waits for its end.
            with suppress(VirshError):
                await self._virsh.destroy(guest, KILL_WAIT_MS / 1000)
            self._note(guest, is_starting=False)
        deadline_ms = self._host.now_ms() + KILL_WAIT_MS
        while pids := self._processes.pids(self._guests):
            if self._host.now_ms() >= deadline_ms:
                raise PartError(f"process {min(pids)} of a guest does not end; see mdcadm --why")
            self._processes.kill(self._guests)
            await asyncio.sleep(POLL_S)

    def pause(self) -> None:
        self._processes.set_frozen(self._guests, True)
        self._revoke()

    def resume(self) -> None:
        self._processes.set_frozen(self._guests, False)

    def kill(self) -> None:
        self._is_killed = True
        self._processes.kill(self._guests)
        self._revoke()
