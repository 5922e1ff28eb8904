"""The part that starts, watches and stops a failover's guests.

* A pause and a kill go to the processes, and only the processes show that a stop has ended.
* A guest starts only where it is at home (`pool.py`), so never from old or blank files.
* A guest counts as shut down on purpose only if neither this part nor the host was stopping it, and
  no other program has killed its QEMU.
* While libvirtd does not answer, nothing is concluded about a guest that has run.
* One guest's trouble moves nothing. The part fails only if no guest runs, although some should.
* While another host has the arrays too, the guests are only watched, and moved by `duties.py`.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from mdcluster.core.model.failover import Action, Duty, GuestState, ServiceState
from mdcluster.failover.guests import checks, last_stop, memory
from mdcluster.failover.guests.bundles import Bundle
from mdcluster.failover.guests.domain import Domain, GuestError, parse_domain
from mdcluster.failover.guests.duties import Duties
from mdcluster.failover.guests.notes import GuestKeeper, note, notes_of
from mdcluster.failover.guests.packing import writable_disks
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.guests.pool import Pool, newly_named
from mdcluster.failover.guests.processes import GuestProcesses
from mdcluster.failover.guests.reactions import Reaction, reaction_to, recent_crashes
from mdcluster.failover.guests.stalls import GuestStalls
from mdcluster.failover.guests.virsh import (
    START_S,
    GuestCondition,
    Virsh,
    VirshError,
    as_file,
    condition_of,
)
from mdcluster.failover.host import systemd
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import Assignment, GuestProgress
from mdcluster.failover.parts.layers import activate_volumes
from mdcluster.failover.parts.part import PartError, ServicePart

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 0.05
RETRY_MS: Final = 15_000
"""The delay before libvirt is asked again to start a guest."""
POWER_BUTTON_MS: Final = 5000
"""The time between two requests that a guest shut down. A guest ignores them while it boots."""
ORDER_WAIT_MS: Final = 3000
"""How long `Guests.start` waits for the daemon's `PoolOrder`. After that, the run's slower polls
wait for the order."""
LAST_QUERY_S: Final = 5.0
"""How long a stop waits for libvirt to report the guests' states. The wait is short, because a
host's shutdown stops libvirtd before the daemon."""
KILL_WAIT_MS: Final = 3000
_WITH_QEMU: Final = (GuestState.RUNNING, GuestState.IO_ERROR)


def _log_hint(guest: str) -> str:
    return f"see /var/log/libvirt/qemu/{guest}.log"


class Guests(ServicePart):
    def __init__(self, host: Host, commands: Commands, keeper: GuestKeeper, pool: Pool) -> None:
        """`keeper` saves the guests' state."""
        self._host, self._commands, self._keeper, self._pool = host, commands, keeper, pool
        self._files = pool.files
        self._virsh = Virsh(commands.run, keeper.progress.setup.virsh_program)
        self._processes = GuestProcesses(host, self._files)
        self._permits = Permits(host.mailbox.directory)
        self._duties = Duties(host, commands, keeper, (self._virsh, self._processes))
        self._stalls = GuestStalls(keeper, host.now_ms)
        self._is_alone = True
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
        assignment = self._duties.assignment
        self._is_alone = assignment.duty is Duty.ALONE
        try:
            await self._duties.end_earlier(assignment)
            if assignment.turn != self._keeper.progress.duty.turn:
                await self.start()
            if order := await self._pool.follow():
                await self._pool.remove_leftovers(self._virsh, order)
            may_start = order is not None and order.turn == assignment.turn
            # The notes that an agent of release 0.9 has left show no guest as at home.
            notes = self._known.values()
            if not (may_start or any(one.is_home or one.state in _WITH_QEMU for one in notes)):
                return self._without_area()
            if not self._is_alone:
                return await self._share(assignment)
            await self._duties.carry_out(assignment)
            # A guest that joins during the query may be missing from its answer.
            guests = [x for x in self._keeper.progress.pool or self._guests if x in self._known]
            states = await self._virsh.states()
        except VirshError as error:
            return self._without_libvirt(error, assignment)
        self.outage = ""
        self._stalls.on_states(states)
        conditions = {guest: condition_of(*state) for guest, state in states.items()}
        for guest in guests:
            is_home = guest in self._known and self._known[guest].is_home
            if not await self._tend(guest, conditions, may_start=may_start or is_home):
                return False
        if order and may_start:
            self._admit_new_guests(is_fixed=order.is_fixed)
        if not self._has_stored:  # Once the failover runs, a takeover must find its guests.
            await self._pool.follow()
            await self._until_stored()
        self.step, self._has_stored = "", True
        self._require_some_guest()
        return True

    async def _share(self, assignment: Assignment) -> bool:
        """Watch the guests on this host during a live migration, and do this host's task in it
        (`assignment`), such as to send or admit them.

        A guest that crashes is not restarted until this host alone has the arrays again. Return
        False if a guest has ended while the host is shutting down.
        """
        states = await self._virsh.states()
        self.step = self.outage = ""
        self._stalls.on_states(states)
        active = {x for x, state in states.items() if state.is_active}
        here = (self._known.keys() | active) - self._duties.arrivals(states)
        conditions = {guest: condition_of(*state) for guest, state in states.items()}
        for guest in (one for one in self._guests if one in here):
            if guest not in self._known:
                self._keeper.note_guests((*self._known.values(), GuestProgress(guest)))
            if not await self._tend(guest, conditions, may_start=False):
                return False
        if assignment.turn != self._keeper.progress.duty.turn:
            await self._pool.follow()
            await self._until_stored()
        await self._duties.carry_out(assignment)
        return True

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
        has_run = any(one.state in _WITH_QEMU or one.tried_ms for one in self._known.values())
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
        if has_ended and known.state in _WITH_QEMU:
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
        self, guest: str, conditions: Mapping[str, GuestCondition], *, may_start: bool
    ) -> bool:
        """Record the condition that libvirt reports for one guest, and start or restart the guest
        if that is due.

        Return False if the guest has ended while the host is shutting down.
        """
        if (known := self._known.get(guest)) is None:
            return True
        condition, now_ms = await self._condition(known, conditions), self._host.now_ms()
        reaction = reaction_to(condition, known, now_ms)
        # libvirt may not have finished the stop of an earlier epoch. Its end is no new shutdown.
        if reaction is Reaction.NOTE_RUNNING and not self._processes.is_running(guest):
            return True
        has_ended = reaction in (Reaction.NOTE_OFF, Reaction.RESTART, Reaction.GIVE_UP)
        if has_ended and await self._is_host_shutting_down():
            return False
        # On a host that is alone, `Pool` tells a running guest from another one of its name.
        if reaction is Reaction.NOTE_RUNNING and self._is_alone and not known.is_home:
            return True
        if reaction is Reaction.NOTE_RUNNING or (has_ended and known.is_home):
            self._note(guest, is_home=True)
            self._permit(guest)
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
        if may_start:
            await self._act(known, reaction, conditions.get(guest))
        return True

    async def _act(
        self, known: GuestProgress, reaction: Reaction, seen: GuestCondition | None
    ) -> None:
        is_due = not known.tried_ms or self._host.now_ms() - known.tried_ms >= RETRY_MS
        if reaction is Reaction.RESTART or (reaction is Reaction.START and is_due):
            await self._start(known.name, seen)
        elif reaction is Reaction.LEAVE:
            with suppress(GuestError):  # The hook then refuses `virsh start`.
                await self._prepare(known.name)

    async def _start(self, guest: str, seen: GuestCondition | None) -> None:
        self.step = f"starting the guest {guest}"
        try:
            bundle = await self._prepare(guest)
            if refusal := await self._refusal(bundle, bundle.domain):
                raise GuestError(refusal)
            if seen is GuestCondition.PANICKED:
                await self._virsh.destroy(guest)
            wanted = [bundle.domain]
            if lack := await self._pool.in_thread(partial(memory.shortfall, self._files, wanted)):
                raise GuestError(lack)
            await self._activate_volumes(bundle.domain)
            if self._host.lease_left_ms() <= 0:
                return
            self._permit(guest)
            self._note(guest, tried_ms=self._host.now_ms(), is_starting=True)
            await self._boot(guest, bundle)
        except GuestError as error:
            is_ours = guest in self._guests and self._processes.is_running(guest)
            if not is_ours:  # Somebody else may just have started it.
                self._note(guest, detail=str(error), is_starting=False)
                return
        self._note(guest, state=GuestState.RUNNING, detail="", is_starting=False)

    async def _boot(self, guest: str, bundle: Bundle) -> None:
        if not bundle.running_xml:
            await self._virsh.start(guest)
            return
        if self._files.has_saved_state(guest):  # The guest's next `virsh start` would resume it.
            await self._virsh.call_on("managedsave-remove", guest)
        async with as_file(bundle.running_xml) as path:
            await self._virsh.call("create", "--file", path, deadline_s=START_S)

    async def _prepare(self, guest: str) -> Bundle:
        """Restore the guest, let libvirt's hook admit a start by hand, and return the bundle.

        Such a start uses the definition. If the guest last ran on another host, that must have no
        disk which the guest has since left, and none on that host.
        """
        bundle = await self._pool.restore(guest, self._virsh)
        if self._permits.has(guest, GuestMark.MAY_START) or not self._is_alone:
            return bundle
        defined = parse_domain(bundle.xml) if bundle.xml else None
        if self._is_author(bundle) or (
            defined
            and writable_disks(defined) <= writable_disks(bundle.domain)
            and not await self._refusal(bundle, defined)
        ):
            with suppress(GuestError):  # A start then names the disk that is missing.
                await self._activate_volumes(defined or bundle.domain)
            self._permit(guest)
        return bundle

    async def _activate_volumes(self, domain: Domain) -> None:
        """Activate the guest's logical volumes that the start of their group has skipped."""
        spec, setup = self._keeper.progress.job.spec, self._keeper.progress.setup
        if not spec.layers:
            return
        find = partial(checks.logical_volumes, self._files, domain, spec)
        for volume, is_required in (await self._pool.in_thread(find)).items():
            try:
                await activate_volumes(self._host, self._commands, setup, spec, [volume])
            except (PartError, OSError) as error:
                if is_required:
                    raise GuestError(str(error)) from None

    def _is_author(self, bundle: Bundle) -> bool:
        return bundle.author == self._keeper.progress.setup.node

    async def _refusal(self, bundle: Bundle, domain: Domain) -> str | None:
        spec, is_author = self._keeper.progress.job.spec, self._is_author(bundle)
        names = self._host.mailbox.plan().array_names
        return await self._pool.in_thread(
            partial(checks.start_refusal, self._files, domain, spec, names, is_author=is_author)
        )

    def _permit(self, guest: str) -> None:
        if self._is_alone:
            self._permits.give(guest, GuestMark.MAY_START)

    def _admit_new_guests(self, *, is_fixed: bool) -> None:
        """A guest that could not join the pool would be neither frozen nor taken over."""
        self._permits.withdraw(self._arrays, GuestMark.SHARED)
        for array in () if is_fixed else self._arrays:
            self._permits.give(array, GuestMark.TAKES_GUESTS)

    def _revoke(self) -> None:
        self._permits.withdraw(self._arrays, GuestMark.TAKES_GUESTS)
        self._permits.revoke(self._guests)

    def _require_some_guest(self) -> None:
        """A guest that a change of the settings names must start, or the change is undone."""
        guests, named = self._known.values(), newly_named(self._keeper)
        troubled = [one for one in guests if one.state not in _WITH_QEMU and one.detail]
        if any(one.state in _WITH_QEMU for one in guests):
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
            await self._duties.end_earlier(Assignment())
        await self._pool.refresh()
        with suppress(VirshError):
            conditions = await self._virsh.conditions(LAST_QUERY_S)
        conditions.pop(self._keeper.progress.duty.guest, None)  # A migration is no shutdown.
        await self._note_last_changes(conditions)
        for guest in self._known.keys() & self._guests:
            self._note(guest, is_stopping=True)
        # All are asked at once, since a request can last until its guest is off.
        await asyncio.gather(*(self._end_gently(x, conditions.get(x)) for x in self._guests[::-1]))

    async def _note_last_changes(self, conditions: Mapping[str, GuestCondition]) -> None:
        """Record which guests were shut down or started since the last poll, so that the next owner
        starts the right ones."""
        for guest, known in self._known.items():
            if known.is_stopping or guest not in self._guests:
                continue
            condition = await self._condition(known, conditions)
            if condition is GuestCondition.ACTIVE and self._processes.is_running(guest):
                self._note(guest, state=GuestState.RUNNING, detail="")
            elif condition is GuestCondition.SHUT_DOWN and known.state in _WITH_QEMU:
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
