"""The part that starts, watches and stops a failover's guests.

* A pause and a kill go to the processes, and only the processes show that a stop has ended.
* A guest starts only after its bundle is restored, so never from old or blank files.
* A guest counts as shut down on purpose only if neither this part nor the host was stopping it.
* While libvirtd does not answer, nothing is concluded about a guest that has run.
* One guest's trouble moves nothing. The part fails only if no guest runs, although some should.
* While another host has the arrays too, the guests are only watched, and moved by `duties.py`.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from mdcluster.core.model.failover import Action, Duty, GuestState
from mdcluster.failover.guests import last_stop, memory
from mdcluster.failover.guests.bundles import Bundle
from mdcluster.failover.guests.domain import GuestError
from mdcluster.failover.guests.duties import Duties, GuestKeeper
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.packing import is_applied, restore_state
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.guests.processes import GuestProcesses
from mdcluster.failover.guests.reactions import Reaction, reaction_to, recent_crashes
from mdcluster.failover.guests.store import BundleStore
from mdcluster.failover.guests.virsh import GuestCondition, Virsh, VirshError, condition_of
from mdcluster.failover.host import systemd
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import Assignment, GuestOrder, GuestProgress, HostSetup
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.scheduling.workers import IoTimeoutError

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 0.05
RETRY_MS: Final = 15_000
"""The delay before libvirt is asked again to start a guest."""
POWER_BUTTON_MS: Final = 5000
"""The time between two requests that a guest shut down. A guest ignores them while it boots."""
ORDER_WAIT_MS: Final = 3000
"""How long `Guests.start` waits for the daemon's `GuestOrder`. After that, the run's slower polls
wait for the order."""
LAST_QUERY_S: Final = 5.0
"""How long a stop waits for libvirt to report the guests' states. The wait is short, because a
host's shutdown stops libvirtd before the daemon."""
KILL_WAIT_MS: Final = 3000
FILES_DEADLINE_MS: Final = 20_000
_WITH_QEMU: Final = (GuestState.RUNNING, GuestState.IO_ERROR)


def libvirt_files(host: Host, setup: HostSetup) -> LibvirtFiles:
    return LibvirtFiles(host.root / setup.libvirt_root.lstrip("/"))


class Guests(ServicePart):
    def __init__(
        self, host: Host, commands: Commands, keeper: GuestKeeper, guests: Sequence[str]
    ) -> None:
        """`guests` are all of the failover's, or those that a change of its settings adds or drops.
        `keeper` saves their state."""
        self._host, self._commands, self._keeper, self._guests = host, commands, keeper, guests
        setup = keeper.progress.setup
        self._files = libvirt_files(host, setup)
        self._store = BundleStore(Path(setup.state_dir), keeper.progress.job.group)
        self._virsh = Virsh(commands.run, setup.virsh_program)
        self._processes = GuestProcesses(host, self._files)
        self._permits = Permits(host.mailbox.directory)
        self._duties = Duties(host, commands, keeper, (self._virsh, self._processes))
        self._is_alone = True
        self._prepared = set[str]()
        self._asked_ms: dict[str, int] = {}
        self._is_killed = False

    # --- the guests and their saved state ----------------------------------------------------

    @property
    def _known(self) -> dict[str, GuestProgress]:
        return {one.name: one for one in self._keeper.progress.guests}

    def _note(self, guest: str, **changes: Any) -> None:
        before = self._known.get(guest, GuestProgress(guest))
        after = before._replace(**changes)
        if (after.state, after.detail) != (before.state, before.detail):
            log.info("guest %s: %s%s", guest, after.state, after.detail and f": {after.detail}")
        self._keeper.note_guests((*(self._known | {guest: after}).values(),))

    def _order(self) -> GuestOrder | None:
        """Return the daemon's order that says from which stored definitions the guests start this
        time, and which of them stay off.

        The result is None until the daemon has tried to fetch the guests' last files from the
        former owner.
        """
        job, orders = self._keeper.progress.job, self._host.mailbox.plan().guest_orders
        return next((x for x in orders if (x.group, x.epoch) == (job.group, job.epoch)), None)

    async def _in_thread(self, work: Callable[[], Any]) -> Any:
        key = f"the guests' files of {self._keeper.progress.job.spec.name}"
        try:
            return await self._host.check_threads.run(key, FILES_DEADLINE_MS, work)
        except (OSError, IoTimeoutError) as error:
            raise GuestError(f"cannot restore its files: {error}") from None

    # --- running -----------------------------------------------------------------------------

    async def start(self) -> None:
        """Wait briefly until the daemon says from which stored definitions the guests start,
        without starting a guest.

        `is_up` starts the guests, and also restarts them after a crash.
        """
        if self._duties.assignment.duty is not Duty.ALONE:
            return
        deadline_ms = self._host.now_ms() + ORDER_WAIT_MS
        while self._order() is None and self._host.now_ms() < deadline_ms:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    async def is_up(self) -> bool:
        assignment = self._duties.assignment
        self._is_alone = assignment.duty is Duty.ALONE
        try:
            await self._duties.end_earlier(assignment)
            if not self._is_alone:
                return await self._share(assignment)
            await self._duties.carry_out(assignment)
            conditions = await self._virsh.conditions()
        except VirshError as error:
            return self._without_libvirt(error)
        self.outage, order = "", self._order()
        if order is None and not self._known.keys() >= {*self._guests}:
            self.step = "fetching the guests' definitions"
            return False
        self._align_notes(order.off if order else ())
        for guest in self._guests:
            if not await self._tend(guest, conditions, order):
                return False
        self.step = ""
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
        self._prepared.clear()
        active = {x for x, state in states.items() if state.is_active}
        here = (self._known.keys() | active) - self._duties.arrivals(states)
        conditions = {guest: condition_of(*state) for guest, state in states.items()}
        for guest in (one for one in self._guests if one in here):
            self._note(guest)
            if not await self._tend(guest, conditions, None):
                return False
        await self._duties.carry_out(assignment)
        return True

    def _align_notes(self, off: Sequence[str]) -> None:
        """Add a saved record for each guest that is new to the failover, and remove the records of
        the guests that have been dropped from it.

        A new guest in `off` stays shut down. The dropped guests are kept until the change of the
        failover's settings has ended, since it may be undone.
        """
        known, listed = self._known, self._keeper.progress.job.spec.guests
        for guest in self._guests:
            if guest not in known or known[guest].is_stopping:
                is_off = known[guest].state is GuestState.OFF if guest in known else guest in off
                known[guest] = GuestProgress(
                    guest, GuestState.OFF if is_off else GuestState.UNSTARTED
                )
        is_changing = self._keeper.progress.change is not None
        self._keeper.note_guests(
            tuple(x for x in known.values() if is_changing or x.name in listed)
        )

    def _without_libvirt(self, error: VirshError) -> bool:
        notes = (one for one in self._known.values() if one.name in self._guests)
        has_run = any(one.state is not GuestState.UNSTARTED for one in notes)
        if not (has_run or self._processes.pids(self._guests)):
            raise PartError(f"no guest can start, because {error}")
        self.step, self.outage = "waiting for libvirt", f"the guests are not watched: {error}"
        return False

    async def _condition(
        self, guest: str, conditions: Mapping[str, GuestCondition]
    ) -> GuestCondition | None:
        """Return the guest's condition, or None if libvirt does not know the guest.

        A restarted libvirtd cannot tell a shutdown from a crash. So if a running guest seems to
        have died, the guest's log decides.
        """
        condition = conditions.get(guest)
        if condition is GuestCondition.DIED and self._known[guest].state in _WITH_QEMU:
            log_file = self._files.log_file(guest)
            with suppress(GuestError):
                if await self._in_thread(partial(last_stop.was_intended, log_file)):
                    return GuestCondition.SHUT_DOWN
        return condition

    async def _tend(
        self, guest: str, conditions: Mapping[str, GuestCondition], order: GuestOrder | None
    ) -> bool:
        """Record the condition that libvirt reports for one guest, and start or restart the guest
        if that is due. `order` names the definitions to start from; without it, nothing starts.

        Return False if the guest has ended while the host is shutting down.
        """
        condition = await self._condition(guest, conditions)
        known, now_ms = self._known[guest], self._host.now_ms()
        reaction = reaction_to(condition, known, now_ms)
        # libvirt may not have finished the stop of an earlier epoch. Its end is no new shutdown.
        if reaction is Reaction.NOTE_RUNNING and not self._processes.is_running(guest):
            return True
        has_ended = reaction in (Reaction.NOTE_OFF, Reaction.RESTART, Reaction.GIVE_UP)
        if has_ended and await self._is_host_shutting_down():
            return False
        if has_ended or reaction is Reaction.NOTE_RUNNING:
            self._note(guest, has_run=True)
            self._permit(guest)
        hint = f"see /var/log/libvirt/qemu/{guest}.log"
        match reaction:
            case Reaction.NOTE_RUNNING:
                crashes = known.crashes if known.state in _WITH_QEMU else 0
                self._note(
                    guest, state=GuestState.RUNNING, detail="", crashes=crashes, is_starting=False
                )
            case Reaction.NOTE_IO_ERROR:
                self._note(guest, state=GuestState.IO_ERROR, detail=hint)
            case Reaction.NOTE_OFF:
                self._note(guest, state=GuestState.OFF, detail="")
            case Reaction.GIVE_UP:
                self._note(guest, state=GuestState.CRASHED, detail=f"it keeps crashing; {hint}")
            case Reaction.RESTART:
                log.warning("guest %s: it has crashed, and is restarted; %s", guest, hint)
                crashes = recent_crashes(known, now_ms) + 1
                self._note(
                    guest, state=GuestState.UNSTARTED, detail="", crashes=crashes, tried_ms=0
                )
                await self._start(guest, conditions.get(guest), order)
            case Reaction.START if not known.tried_ms or now_ms - known.tried_ms >= RETRY_MS:
                await self._start(guest, conditions.get(guest), order)
            case Reaction.LEAVE if order and guest not in self._prepared:
                with suppress(GuestError):  # The hook then refuses `virsh start`.
                    await self._prepare(guest, order)
            case Reaction.LEAVE if guest in self._prepared:
                self._permit(guest)
        return True

    async def _start(
        self, guest: str, seen: GuestCondition | None, order: GuestOrder | None
    ) -> None:
        if order is None:
            return  # The arrays are shared, or the daemon has restarted and will soon repeat it.
        self.step = f"starting the guest {guest}"
        try:
            bundle = await self._prepare(guest, order)
            if seen is GuestCondition.PANICKED:
                await self._virsh.destroy(guest)
            wanted = {guest: bundle.domain.memory_kib}
            if lack := await self._in_thread(partial(memory.shortfall, self._files, wanted)):
                raise GuestError(lack)
            if self._host.lease_left_ms() <= 0:
                return
            self._note(guest, tried_ms=self._host.now_ms(), is_starting=True)
            await self._virsh.start(guest)
        except GuestError as error:
            if not self._processes.is_running(guest):  # Somebody else may just have started it.
                self._note(guest, detail=str(error), is_starting=False)
                return
        self._note(guest, state=GuestState.RUNNING, detail="", is_starting=False)

    async def _prepare(self, guest: str, order: GuestOrder) -> Bundle:
        """Restore the guest's definition, UEFI variables and TPM state from its bundle in the set
        that `order` names, unless they are current here.

        Then let libvirt's hook admit the guest's start, and return the bundle.
        """
        store, files = self._store, self._files
        bundle: Bundle | None = await self._in_thread(
            lambda: store.bundle(order.definitions, guest)
        )
        if bundle is None:
            raise GuestError("this host lacks its definition; start a host that has it")
        is_marked = is_applied(store.applied(guest), bundle)
        is_current = is_marked or self._known[guest].has_run
        await self._in_thread(partial(restore_state, files, bundle, only_missing=is_current))
        present = await self._in_thread(partial(files.definition, guest))
        if not present or not (is_current or present == bundle.contents.xml):
            await self._virsh.define(bundle.contents.xml)
        if not is_marked:
            await self._in_thread(partial(store.set_applied, guest, bundle.stamp))
        self._prepared.add(guest)
        self._permit(guest)
        return bundle

    def _permit(self, guest: str) -> None:
        if self._is_alone:
            self._permits.give(guest, GuestMark.MAY_START)

    def _require_some_guest(self) -> None:
        guests = [self._known[guest] for guest in self._guests]
        troubled = [one for one in guests if one.state not in _WITH_QEMU and one.detail]
        if troubled and not any(one.state in _WITH_QEMU for one in guests):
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
        """Shut down the guests that a change of the failover's settings removes. A guest that
        ignores the request is killed early enough for the change to end within the failover's
        timeout."""
        self._permits.revoke(self._guests)
        timeout_ms = self._keeper.progress.setup.timeout_ms
        with suppress(TimeoutError):
            async with asyncio.timeout(max(timeout_ms - 2 * KILL_WAIT_MS, timeout_ms / 2) / 1000):
                await self._shut_down()
        await self._end_by_force()

    async def _ask_to_end(self, guest: str, condition: GuestCondition | None) -> None:
        now_ms = self._host.now_ms()
        if condition in (GuestCondition.IO_ERROR, GuestCondition.PANICKED):
            self._processes.kill([guest])  # It could not react.
        elif now_ms >= self._asked_ms.get(guest, -POWER_BUTTON_MS) + POWER_BUTTON_MS:
            self._asked_ms[guest] = now_ms
            with suppress(VirshError):  # The next request may get through, or else the kill.
                await self._virsh.shut_down(guest)

    async def stop(self) -> None:
        self._permits.revoke(self._guests)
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

    @property
    def _is_forced(self) -> bool:
        return self._is_killed or self._keeper.progress.job.action is Action.ABORT

    async def _shut_down(self) -> None:
        conditions: dict[str, GuestCondition] = {}
        with suppress(VirshError, PartError):  # The kill at the end of the stop makes up for it.
            await self._duties.end_earlier(Assignment())
        with suppress(VirshError):
            conditions = await self._virsh.conditions(LAST_QUERY_S)
        conditions.pop(self._keeper.progress.duty.guest, None)  # A migration is no shutdown.
        await self._note_last_changes(conditions)
        for guest in self._known.keys() & self._guests:
            self._note(guest, is_stopping=True)
        while left := [guest for guest in self._guests if self._processes.is_running(guest)]:
            for guest in reversed(left):
                await self._ask_to_end(guest, conditions.get(guest))
            await asyncio.sleep(POLL_S)

    async def _note_last_changes(self, conditions: Mapping[str, GuestCondition]) -> None:
        """Record which guests were shut down or started since the last poll, so that the next owner
        starts the right ones."""
        for guest, known in self._known.items():
            if known.is_stopping or guest not in self._guests:
                continue
            condition = await self._condition(guest, conditions)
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
        self._permits.revoke(self._guests)

    def resume(self) -> None:
        self._processes.set_frozen(self._guests, False)

    def kill(self) -> None:
        self._is_killed = True
        self._processes.kill(self._guests)
        self._permits.revoke(self._guests)
