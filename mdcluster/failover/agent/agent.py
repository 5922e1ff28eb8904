"""The failover agent, which carries out the daemon's plan and enforces the service lease.

The daemon stays connected to the agent's socket. A newline on that connection means that the sender
has changed its file: the daemon's plan or lease, or the agent's report.

Any other connection carries one question. `model/questions.py` declares them.

The agent ends when no daemon is connected and nothing runs. After an upgrade, the daemon replaces
it (`handlers/failover/replacement.py`).
"""

import asyncio
import json
import logging
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final

from mdcluster.core.model.failover import Action
from mdcluster.errors import MdclusterError
from mdcluster.failover.agent import link_watch
from mdcluster.failover.agent.check import address_claims, host_problems
from mdcluster.failover.agent.run import Run
from mdcluster.failover.agent.transients import Transients
from mdcluster.failover.guests import power
from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.moves import obstacles
from mdcluster.failover.guests.permits import Permits
from mdcluster.failover.host import systemd
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.guests import MoveOutlook, PowerRequest, is_guest_name
from mdcluster.failover.model.questions import (
    ADDRESS_CLAIMS,
    DEPARTURE,
    FATAL_PROBLEMS,
    LOCK_GROUPS,
    OTHER_USERS,
    POWER,
    PROBLEMS,
    SEAL,
    TRANSIENT,
    GuestsMove,
    SealAnswer,
    SealRequest,
)
from mdcluster.failover.model.records import (
    HostSetup,
    ListedGuest,
    Progress,
    Report,
    Spec,
    Transient,
    json_line,
)
from mdcluster.failover.parts.layers import lock_for_join
from mdcluster.fence.service_locks import ServiceLocks

log = logging.getLogger("mdcluster.daemon")

TICK_S: Final = 0.25
"""The agent's longest sleep while a failover runs. Timers stand still in a suspended host, so a
long sleep could miss the end of the service lease."""
WAKE_DELAY_PER_FAILOVER_S: Final = 0.1
SYSTEMD_WAIT_S: Final = 5.0
FIRST_CONTACT_MS: Final = 5000


class Agent:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._commands = host.commands_of("agent")
        self._unit_files = systemd.UnitFiles(host)
        self._wake = asyncio.Event()
        self._links = link_watch.LinkWatch(host, self._wake.set)
        self._transients = Transients(host)
        self._plan, self._saved = host.mailbox.plan(), host.mailbox.report()
        self._locks = ServiceLocks({one.job.lock for one in self._saved.runs} - {""})
        self._runs = {one.job.group: Run(host, self, one) for one in self._saved.runs}
        self._daemons: set[asyncio.StreamWriter] = set()
        self._awaits_daemon_until_ms = host.now_ms() + FIRST_CONTACT_MS
        self._workers: set[asyncio.Task[None]] = set()
        self._chores: set[asyncio.Task[None]] = set()  # These must end before the agent does.
        self._installed: tuple[list[Spec], HostSetup] | None = None
        self._listed_guests: set[ListedGuest] | None = None
        self._is_leaving = self._is_rebooting = self._is_wake_due = False

    async def serve(self) -> None:
        for run in self._runs.values():
            self._spawn(self._workers, run.work())
        self._tick()
        if self._plan.setup.has_systemd:
            systemd.watch_units(self._host.root, self._on_units_changed)
        server = await asyncio.start_unix_server(self._on_connection, self._host.mailbox.socket)
        self._host.mailbox.socket.chmod(0o600)
        try:
            while not self._is_finished():
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._sleep_s()):
                        await self._wake.wait()
                self._wake.clear()
                self._tick()
        finally:
            server.close()
            for daemon in self._daemons:
                daemon.close()
            for task in self._workers | self._chores:
                task.cancel()

    def _spawn(self, tasks: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]) -> None:
        tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(lambda _: self._wake.set())

    def _on_units_changed(self) -> None:
        """Have every failover check its units, after a delay that grows with the number of
        failovers.

        Without the delay, each of the failovers that start together would cause a check of all
        others.
        """
        if not self._is_wake_due:
            self._is_wake_due = True
            delay_s = WAKE_DELAY_PER_FAILOVER_S * (len(self._live_runs) - 1)
            asyncio.get_running_loop().call_later(delay_s, self._wake_runs)

    def _wake_runs(self) -> None:
        self._is_wake_due = False
        for run in self._runs.values():
            if not run.stop_error:  # Each attempt to stop would otherwise cause the next.
                run.wake.set()

    @property
    def _live_runs(self) -> list[Run]:
        return [run for run in self._runs.values() if not run.is_down]

    @property
    def _is_alone(self) -> bool:
        return not self._daemons and self._host.now_ms() >= self._awaits_daemon_until_ms

    def _sleep_s(self) -> float | None:
        # Nothing announces the end of a lock's keeper, after which the agent must let go too.
        is_idle = not (self._live_runs or self._host.lvm_locks.holds_any)
        if self._daemons and is_idle and self._saved == self._report():
            has_addresses = any(spec.address for spec in self._plan.candidacies)
            return link_watch.POLL_MS / 1000 if has_addresses else None
        left_ms = self._host.lease_left_ms()
        return min(left_ms / 1000, TICK_S) if left_ms > 0 else TICK_S

    def _is_finished(self) -> bool:
        live = self._live_runs
        if self._chores or not self._is_alone:
            return False
        # A failed stop is repeated for ever, but a deleted sandbox must leave no process behind.
        has_failed = all(x.stop_error and x.progress.setup.is_embedded for x in live)
        return has_failed and not (live and self._host.mailbox.directory.exists())

    def _tick(self) -> None:
        self._plan = plan = self._host.mailbox.plan()
        if plan.reboot_reason and not (self._is_rebooting or plan.setup.is_embedded):
            self._is_rebooting = self._is_leaving = True
            self._spawn(self._chores, self._reboot())
        self._list_guests()
        self._hold_locks()  # A run that is down must lose its lock before the report forgets it.
        self._steer_runs()
        self._hold_locks()
        self._host.lvm_locks.follow((*plan.jobs, *plan.joins))
        self._links.poll(self._specs(), plan.setup)
        for run in self._runs.values():
            run.report_fault(self._links.fault(run.progress.job.spec))
        self.save()
        if plan.setup.has_systemd and self._installed != (self._specs(), plan.setup):
            self._installed = self._specs(), plan.setup
            self._spawn(self._chores, self._prepare_units())
        for tasks in (self._workers, self._chores):
            for task in [task for task in tasks if task.done()]:
                tasks.remove(task)
                task.result()  # After a bug, the next agent goes on from the files.

    def _hold_locks(self) -> None:
        self._locks.hold_only({run.progress.job.lock for run in self._live_runs} - {""})

    def _list_guests(self) -> None:
        """Write the list of the failovers' guests for libvirt's hook, if that list has changed.

        The hook lets a listed guest start only with the agent's permit.
        """
        guests = {*self._plan.guests}
        for progress in (run.progress for run in self._live_runs):
            guests |= {ListedGuest(name, uuid) for name, uuid in progress.uuids.items()}
        guests = {one for one in guests if is_guest_name(one.name)}
        if guests != self._listed_guests:
            with suppress(OSError):  # The next tick tries again.
                Permits(self._host.mailbox.directory).list_only(guests)
                self._listed_guests = guests

    def _steer_runs(self) -> None:
        jobs = {job.group: job for job in self._plan.jobs}
        ordered = {(job.group, job.epoch) for job in self._plan.jobs}
        for failover, run in [*self._runs.items()]:
            if run.is_down and (failover, run.progress.job.epoch) not in ordered:
                del self._runs[failover]
        for failover in jobs.keys() - self._runs.keys():
            self._runs[failover] = Run(self._host, self, Progress(jobs[failover], self._plan.setup))
            self._spawn(self._workers, self._runs[failover].work())
        lease_ms, pools = self._host.mailbox.lease_ms(), {x.group: x for x in self._plan.pools}
        for failover, run in self._runs.items():
            lost_arrays = self._is_alone and run.progress.setup.is_embedded
            if (
                self._is_rebooting
                or lost_arrays
                or (failover, run.progress.job.epoch) not in ordered
            ):
                action = Action.ABORT
            else:
                run.want(jobs[failover], pools.get(failover))
                action = (
                    jobs[failover].escalated(Action.STOP if self._is_leaving else Action.RUN).action
                )
            run.steer(action, self._plan.setup, lease_ms)

    def _report(self) -> Report:
        runs = tuple(run.progress for run in self._runs.values())
        return Report(runs, self._is_leaving, self._links.unfit)

    def save(self) -> bool:
        if (report := self._report()) != self._saved:
            try:
                self._host.mailbox.write(report)
            except OSError as error:
                log.error("cannot save the state of the failovers: %s", error)
                return False
            self._saved = report
            for daemon in self._daemons:
                daemon.write(b"\n")
        return True

    def _specs(self) -> list[Spec]:
        running = (run.progress.job.spec for run in self._live_runs)
        # A running failover comes last, so that its unit files stay as they are until it has
        # changed.
        return [*reversed(dict.fromkeys(reversed((*self._plan.candidacies, *running))))]

    async def install_unit_files(self, spec: Spec) -> None:
        setup = self._plan.setup
        if setup.has_systemd and not await self._unit_files.has_installed(spec, setup):
            await self._unit_files.install(self._specs(), self._plan.setup)

    async def _prepare_units(self) -> None:
        try:
            if self._plan.setup.has_systemd:
                await self._unit_files.install(self._specs(), self._plan.setup)
        except (MdclusterError, OSError) as error:  # A start tries again, and reports the error.
            log.warning("%s", error)

    async def notice_shutdown(self) -> None:
        with suppress(OSError):
            if self._plan.setup.has_systemd and await systemd.is_shutting_down(self._commands):
                self._is_leaving = True
                self._steer_runs()

    async def _reboot(self) -> None:
        """Begin an ordinary reboot of the host, unless systemd is already shutting it down.

        During the reboot, the shutdown guard (`mdclusterd --guard-shutdown`) fails the I/O that the
        arrays hold back. The host is reset if the reboot takes too long.
        """
        has_systemd = self._plan.setup.has_systemd
        with suppress(OSError):  # This includes the timeout.
            async with asyncio.timeout(SYSTEMD_WAIT_S):
                if has_systemd and await systemd.is_stopping(self._commands):
                    return  # A power-off must not become a reboot. The guard has its own deadline.
        log.critical("rebooting this host: %s", self._plan.reboot_reason)
        self._host.reset_later()
        command = "systemctl start --no-block --job-mode=replace-irreversibly reboot.target"
        with suppress(OSError):
            await self._commands.run(*(command.split() if has_systemd else ["reboot"]))

    async def _on_connection(self, reader: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError, systemd.SystemdError, asyncio.CancelledError):
            if request := (await reader.readline()).strip():
                to.write(json_line(await self._answer(json.loads(request))))
            else:
                await self._follow_daemon(reader, to)
        to.close()

    async def _answer(self, request: object) -> object:
        if OTHER_USERS.is_asked_by(request):
            return await OTHER_USERS.reply(request, self._other_users)
        if SEAL.is_asked_by(request):
            return await SEAL.reply(request, self._seal)
        if DEPARTURE.is_asked_by(request):
            return await DEPARTURE.reply(request, self._departure)
        if LOCK_GROUPS.is_asked_by(request):
            return await LOCK_GROUPS.reply(request, self._lock_groups)
        if POWER.is_asked_by(request):
            return await POWER.reply(request, self._power)
        if TRANSIENT.is_asked_by(request):
            return await TRANSIENT.reply(request, self._transient)
        if ADDRESS_CLAIMS.is_asked_by(request):
            return await ADDRESS_CLAIMS.reply(request, self._address_claims)
        if FATAL_PROBLEMS.is_asked_by(request):
            return await FATAL_PROBLEMS.reply(request, partial(self._problems, only_fatal=True))
        return await PROBLEMS.reply(request, partial(self._problems, only_fatal=False))

    async def _other_users(self, failover: str) -> list[str]:
        runs = [x for x in self._live_runs if x.progress.job.group == failover]
        return await runs[0].other_users() if runs else []

    async def _seal(self, request: SealRequest) -> SealAnswer:
        if (run := self._runs.get(request.failover)) is None or run.is_down:
            return SealAnswer()
        try:
            return SealAnswer(await run.pool.seal(request.uuid, request.digest))
        except GuestError as error:
            return SealAnswer(error=str(error))

    async def _departure(self, move: GuestsMove) -> MoveOutlook:
        if (run := self._runs.get(move.failover)) is None or run.is_down:
            return MoveOutlook()
        return await obstacles.of_departure(
            self._host, self._commands, run.progress, (move.guests, move.peer), run.volumes.anchor
        )

    async def _lock_groups(self, failover: str) -> str | None:
        problem = await lock_for_join(self._host, failover)
        self._wake.set()
        return problem

    async def _power(self, request: PowerRequest) -> str | None:
        run = self._runs.get(request.failover)
        if run is None or run.progress.job.action is not Action.RUN:
            return "its failover does not run on this host; see mdcadm --cluster"
        try:
            await power.switch(self._host, run, run.pool, request)
        except GuestError as error:
            return str(error)
        run.wake.set()
        return None

    async def _transient(self, name: str) -> Transient | None:
        runs = [x for x in self._live_runs if x.progress.job.spec.name == name]
        return await self._transients.of(runs[0].progress) if runs else Transient()

    async def _address_claims(self, spec: Spec) -> list[str]:
        return await address_claims(self._host, self._host.mailbox.plan().setup, spec)

    async def _problems(self, spec: Spec, *, only_fatal: bool) -> list[str]:
        running = [run.progress.job.spec for run in self._live_runs]
        setup = self._host.mailbox.plan().setup
        return await host_problems(self._host, setup, spec, running, only_fatal=only_fatal)

    async def _follow_daemon(self, reader: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
        self._daemons.add(to)
        self._awaits_daemon_until_ms = 0
        to.write(b"\n")
        try:
            self._wake.set()
            while await reader.read(4096):
                self._wake.set()
        finally:
            self._daemons.remove(to)
            self._wake.set()
