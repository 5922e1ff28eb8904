"""One epoch of a failover on this host, from its start until it is down. `phases.py` has its table.

* `steer` never waits, so no hung command delays a pause or a kill.
* The progress is saved before a part starts, so the next agent knows what to stop.
* The stop program is skipped only if the saved progress shows that the start program never ran.
* `DOWN` comes only after every part has stopped and every command has ended. It is final.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, Protocol

from mdcluster.core.backoff import doubled
from mdcluster.core.model.failover import Action, ServiceState
from mdcluster.errors import MdclusterError
from mdcluster.failover.agent.change import Changer
from mdcluster.failover.agent.parts import Selection, parts_of, require_valid, stop_premature_units
from mdcluster.failover.agent.phases import (
    FROZEN,
    SERVING,
    TRANSITIONS,
    RunEvent,
    RunPhase,
    steering_event,
)
from mdcluster.failover.guests.pool.pool import Pool
from mdcluster.failover.guests.volumes import GuestVolumes
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.systemd import SystemdError, triggers_of
from mdcluster.failover.model.records import (
    GuestProgress,
    HostSetup,
    Job,
    PoolOrder,
    Progress,
    Spec,
)
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.failover.parts.programs import NotBegunError, Programs
from mdcluster.failover.parts.units import Units
from mdcluster.failover.parts.users import OtherUsers
from mdcluster.host.mounts import mounts_of

log = logging.getLogger("mdcluster.daemon")

POLL_S: Final = 5.0
CHANGING_POLL_S: Final = 0.5
RETRY_MIN_S: Final = 0.05
RETRY_MAX_S: Final = 2.0
FAILING_STOP_MS: Final = 10_000
"""How long a stop may keep failing before the failover is reported as stuck."""
SLOW_STEP_MS: Final = 4000
"""A part's slow step is reported only after this time, since each report costs a commit."""


class _StopFailures(NamedTuple):
    """The attempts in a row that have failed to stop the same part of a failover, such as a
    mount."""

    part: ServicePart | None
    first_ms: int
    last_ms: int


class Supervisor(Protocol):
    def save(self) -> bool: ...

    async def install_unit_files(self, spec: Spec) -> None: ...

    async def notice_shutdown(self) -> None:
        """If the host is shutting down, have every failover that runs here stopped."""


class Run:
    def __init__(self, host: Host, supervisor: Supervisor, progress: Progress) -> None:
        self.progress = progress
        self.stop_error = ""
        self.wake = asyncio.Event()
        self.pool = Pool(host, self)
        self.volumes = GuestVolumes(host, self, self.pool)
        self._host, self._supervisor = host, supervisor
        self._commands = host.commands_of(progress.job.group)
        self._phase = RunPhase.DOWN if progress.state is ServiceState.DOWN else RunPhase.NEW
        self._wanted = progress.job
        self._pool_order: PoolOrder | None = None
        self._stopping_since_ms: int | None = None
        self._interruptible: asyncio.Task[float] | None = None
        self._failures = _StopFailures(None, 0, 0)
        self._points_before_services: set[str] | None = None
        self._retry_s = RETRY_MIN_S
        self._built_parts: tuple[object, list[ServicePart]] = None, []
        self._step_since_ms: int | None = None

    @property
    def is_down(self) -> bool:
        return self._phase is RunPhase.DOWN

    def want(self, job: Job, pool_order: PoolOrder | None = None) -> None:
        """Remember `job` and wake the loop in `work`, if the job has newer services or gives this
        host another share or duty, or if the guest area has changed.

        The failover changes to the newer services only after the present ones have been started.
        """
        if job.revision > self._wanted.revision or job.assignment != self._wanted.assignment:
            self._wanted = job
            self.wake.set()
        if pool_order != self._pool_order:
            self._pool_order = pool_order
            self.wake.set()

    def steer(self, action: Action, setup: HostSetup, known_lease_ms: int = 0) -> None:
        """Start, pause, stop or kill the failover's services, as `action` requires. This never
        waits.

        The daemon allows services to run only until the service lease ends. After that, `RUN`
        pauses them and `STOP` kills them. `known_lease_ms` is that end, as the agent has just read
        it for all failovers. If it has passed, the lease is read again before it counts as ended.
        """
        if self.is_down:
            return
        job = self.progress.job.escalated(action)
        if job.action is Action.STOP and self._stopping_ms >= self.progress.setup.timeout_ms:
            job = job.escalated(Action.ABORT)
        has_lease = known_lease_ms > self._host.now_ms() or self._host.lease_left_ms() > 0
        before = self._phase
        if self._on(steering_event(job.action, has_lease=has_lease)):
            self._change_course(before)
        elif self._phase in FROZEN:
            self._tell_parts(lambda part: part.pause())  # A unit may have been about to start.
        self._update(job=job, setup=_reloaded(self.progress.setup, setup))
        self._report_slow_stop()
        self._report_slow_step()

    def _on(self, event: RunEvent) -> bool:
        """Apply the event to the run's phase, and return whether the phase has changed."""
        before, self._phase = self._phase, TRANSITIONS[self._phase].get(event, self._phase)
        return self._phase is not before

    def report_fault(self, fault: str | None) -> None:
        if self.progress.job.action is Action.RUN:
            self._update(fault=fault or "")

    def note_guests(self, guests: tuple[GuestProgress, ...], **changes: Any) -> None:
        self._update(guests=guests, **changes)

    async def other_users(self) -> list[str]:
        if not self.progress.is_started:  # fsck, mount and cryptsetup would be among them.
            return []
        # The parts are built anew, because guests may have joined since.
        built = parts_of(self._host, self._commands, self)
        parts = (part for part in built if isinstance(part, OtherUsers))
        return [name for part in parts for name in await part.names()]

    def _change_course(self, before: RunPhase) -> None:
        if self._interruptible:
            self._interruptible.cancel()
        self.wake.set()
        if not self.progress.devices:
            return
        spec = self.progress.job.spec
        if self._phase not in SERVING:
            self._host.permit(spec).unlink(missing_ok=True)
        if self._phase is RunPhase.PAUSING:
            self._tell_parts(lambda part: part.pause())
            log.warning("%s: paused, because this host's lease has ended", spec.name)
        elif self._phase is RunPhase.KILLING:
            self._tell_parts(lambda part: part.kill())
            log.warning("%s: stopping by force", spec.name)
        else:
            self._tell_parts(lambda part: part.resume())
            if before in FROZEN:
                log.info("%s: the lease is renewed", spec.name)
                if self.progress.state is not ServiceState.FAILED:
                    self._update(is_started=False)  # A timeout may have ended a frozen unit.

    def _tell_parts(self, step: Callable[[ServicePart], None]) -> None:
        for part in self._parts():
            try:
                step(part)
            except OSError as error:
                log.error("%s: %s", self.progress.job.spec.name, error)

    @property
    def _stopping_ms(self) -> int:
        return self._host.now_ms() - self._stopping_since_ms if self._stopping_since_ms else 0

    def _report_slow_stop(self) -> None:
        # The next attempt of an orderly stop may be slow and succeed, as an unmount that flushes.
        keeps_failing = self._failures.last_ms - self._failures.first_ms >= FAILING_STOP_MS
        is_hopeless = self.stop_error and (keeps_failing or self._phase is not RunPhase.STOPPING)
        kill_ms = 0 if is_hopeless else self.progress.setup.timeout_ms
        if self._stopping_ms >= kill_ms + FAILING_STOP_MS:
            detail = self.stop_error or "the stop has exceeded [failover] timeout_ms"
            self._update(state=ServiceState.STUCK, detail=detail)

    def _report_slow_step(self) -> None:
        is_running = self.progress.state in (ServiceState.STARTING, ServiceState.UP)
        busy = next((part for part in self._parts() if part.step), None)
        if not (busy and is_running and self._phase in SERVING):
            self._step_since_ms = None
            self._update(step="")
        elif self._step_since_ms is None:
            self._step_since_ms = self._host.now_ms()
        elif self._host.now_ms() - self._step_since_ms >= SLOW_STEP_MS:
            self._update(state=ServiceState.STARTING, step=busy.step, detail=busy.outage)

    def _parts(self) -> list[ServicePart]:
        """Return the failover's parts, such as its mounts, addresses and units.

        They remember earlier observations, such as a unit's crashes. So they are built anew only
        when the services, the host's settings, the devices, the start's error or the triggering
        units (timers, sockets and paths) change.
        """
        progress = self.progress
        inputs = (
            progress.job.spec,
            progress.setup,
            progress.devices,
            progress.start_error,
            progress.triggers,
        )
        if inputs != self._built_parts[0]:
            self._built_parts = inputs, parts_of(self._host, self._commands, self)
        return self._built_parts[1]

    def _update(self, **changes: Any) -> None:
        if "state" in changes:
            changes.setdefault("step", "")
        before, self.progress = self.progress, self.progress._replace(**changes)
        state, detail = self.progress.state, _remark(self.progress)
        if self.progress != before:
            self._supervisor.save()
        if (state, detail) != (before.state, _remark(before)) and before.job.spec.name:
            log.info("%s: %s%s", before.job.spec.name, state, detail and f": {detail}")

    def record(self, **changes: Any) -> None:
        self._update(**changes)
        if not self._supervisor.save():
            raise PartError(self._cannot_save)

    async def work(self) -> None:
        """Repeat the step of the run's current phase until the failover is down.

        Each step returns the delay before the next one. Setting `wake` ends that delay early.
        """
        async with asyncio.TaskGroup() as tasks:
            watches = [tasks.create_task(x.watch(self.wake.set)) for x in (self.pool, self.volumes)]
            await self._take_steps()
            for watch in watches:
                watch.cancel()

    async def _take_steps(self) -> None:
        while not self.is_down:
            self.wake.clear()
            if self._phase in (RunPhase.STOPPING, RunPhase.KILLING):
                delay_s = await self._stop()
            elif self._phase is RunPhase.PAUSING:
                delay_s = await self._stop_programs()
            else:
                step = self._serve if self._phase in SERVING else self._stay_paused
                self._interruptible = task = asyncio.create_task(step())
                await asyncio.wait([task])
                delay_s = 0 if task.cancelled() else task.result()
            with suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self.wake.wait()

    async def _serve(self) -> float:
        self._stopping_since_ms, self.stop_error = None, ""
        try:
            self._permit()
            if not self.progress.is_started:
                await self._start()
            self._on(RunEvent.STARTED)
            if self.progress.change or self._wanted.revision > self.progress.job.revision:
                self._on(RunEvent.REVISED)
                await Changer(self._host, self._commands, self).change(self._wanted)
                self.wake.set()  # A later revision may be waiting.
            self._on(RunEvent.CHANGED)
            for part in self._parts():
                await self._require_lease()
                if not await part.is_up():
                    await self._supervisor.notice_shutdown()
                    return RETRY_MAX_S if self.progress.step else CHANGING_POLL_S
        except SystemdError as error:
            log.warning("%s", error)
            return RETRY_MAX_S
        except (PartError, OSError) as error:
            await self.report_failure(self.progress.start_error or str(error))
        else:
            self.note_own_mounts()
            self._update(state=ServiceState.UP, detail="", start_error="")
        # All failovers poll at the same moments, so that they can share their queries to systemd.
        return POLL_S - asyncio.get_running_loop().time() % POLL_S

    async def report_failure(self, detail: str) -> None:
        await self._supervisor.notice_shutdown()
        if self._phase in SERVING:
            self._update(state=ServiceState.FAILED, detail=detail)

    def _permit(self) -> None:
        spec, setup = self.progress.job.spec, self.progress.setup
        if not self.progress.devices:
            require_valid(self._host, setup, spec)
            devices = tuple(self._host.device(x.array, setup) for x in spec.volumes)
            self._update(devices=devices, is_program_unused=True)
        self._host.permit(spec).touch()

    async def _start(self) -> None:
        self.record(state=ServiceState.STARTING, detail="", start_error="")
        while self._commands.kill_leftovers():  # noqa: ASYNC110 - they are not all our children
            await asyncio.sleep(RETRY_MIN_S)
        try:
            await self.start_parts()
        except (MdclusterError, OSError) as error:
            self._update(is_started=True, start_error=str(error))
        else:
            self._update(is_started=True)

    async def start_parts(self, selection: Selection | None = None) -> list[ServicePart]:
        """Start the failover's parts, such as its mounts, addresses and units, and return them.

        With a `selection`, only the selected parts are started.
        """
        spec, setup = self.progress.job.spec, self.progress.setup
        await self._supervisor.install_unit_files(spec)
        if triggers := await triggers_of(self._host, spec.units if setup.runs_units else ()):
            self.record(triggers=tuple(dict.fromkeys((*self.progress.triggers, *triggers))))
        parts = self._parts()
        if selection is not None:
            parts = parts_of(self._host, self._commands, self, selection)
        await stop_premature_units(parts)
        for part in parts:
            await self._require_lease()
            if isinstance(part, Programs | Units):
                self._points_before_services = self._mount_points()
            await (self._start_program(part) if isinstance(part, Programs) else part.start())
        return parts

    def _mount_points(self) -> set[str]:
        return {str(one.point) for one in mounts_of(self._host.root / "proc/self").values()}

    def note_own_mounts(self) -> None:
        """Save the mount points that have appeared since the units or the start program were
        started.

        The services will mount these on any host, so the failover's configuration need not list
        them.
        """
        if (before := self._points_before_services) is not None:
            self._points_before_services = None
            own = {*self.progress.own_mounts, *(self._mount_points() - before)}
            self._update(own_mounts=tuple(sorted(own)))

    async def _start_program(self, programs: Programs) -> None:
        """Run the start program, after saving that it may have run and so needs the stop program.

        That note is taken back only if the program could not be started at all.
        """
        was_unused = self.progress.is_program_unused
        self._update(is_program_unused=False)
        try:
            if not self._supervisor.save():
                raise NotBegunError(self._cannot_save)
            await programs.start()
        except NotBegunError:
            self._update(is_program_unused=was_unused)
            raise

    @property
    def _cannot_save(self) -> str:
        return f"cannot write to {self._host.mailbox.directory}; free some space"

    async def _require_lease(self) -> None:
        """Cancel the calling step if the service lease has ended, as it has after a host's freeze.

        That lease is the time until which the daemon allows this host's services to run.
        """
        while self._phase not in SERVING or self._host.lease_left_ms() <= 0:
            self.steer(Action.RUN, self.progress.setup)
            await asyncio.sleep(0)

    async def _stay_paused(self) -> float:
        await self._supervisor.notice_shutdown()  # systemd would wait for frozen units in vain.
        return RETRY_MAX_S

    async def _stop_programs(self) -> float:
        """Run the stop program for a pause, since the start program's services cannot be frozen.

        Return the delay in seconds before the run's next step.
        """
        if programs := [part for part in self._parts() if isinstance(part, Programs)]:
            self._update(is_started=False)
            if not await self._try_to_stop(programs):
                return self._retry_s
            self._update(state=ServiceState.STARTING, detail="")
        self._on(RunEvent.PROGRAMS_STOPPED)
        return 0

    async def _stop(self) -> float:
        if self.progress.state is not ServiceState.STUCK:
            self._update(state=ServiceState.STOPPING, detail="", fault="")
        if not await self._try_to_stop(self._parts()):
            return self._retry_s
        self._on(RunEvent.STOPPED)
        self._update(state=ServiceState.DOWN, detail="")
        return 0

    async def _try_to_stop(self, parts: Sequence[ServicePart]) -> bool:
        self._stopping_since_ms = self._stopping_since_ms or self._host.now_ms()
        part = None
        try:
            if self._commands.kill_leftovers():
                await asyncio.sleep(RETRY_MIN_S)
            # A command that outlives the beginning of this attempt could still start something.
            leftovers = self._commands.kill_leftovers()
            for part in reversed(parts):
                if not (isinstance(part, Programs) and self.progress.is_program_unused):
                    await part.stop()
            if leftovers:
                raise PartError(f"process {leftovers[0]} does not end; see mdcadm --why")
        except (MdclusterError, OSError) as error:
            now_ms = self._host.now_ms()
            if not self.stop_error:
                log.warning("%s: %s", self.progress.job.spec.name, error)
                # A slow but successful first part must not use up the time for retries.
                self._stopping_since_ms = now_ms
            is_repeated = self.stop_error and part is self._failures.part
            first_ms = self._failures.first_ms if is_repeated else now_ms
            self._failures = _StopFailures(part, first_ms, now_ms)
            self.stop_error, self._retry_s = str(error), doubled(self._retry_s, RETRY_MAX_S)
            return False
        self._stopping_since_ms, self.stop_error, self._retry_s = None, "", RETRY_MIN_S
        return True


def _remark(progress: Progress) -> str:
    return progress.detail or progress.fault or progress.step


def _reloaded(old: HostSetup, new: HostSetup) -> HostSetup:
    """Return the `new` settings, or the `old` ones if the new could not stop the running services.

    That is so if the node's name, the use of systemd, the NBD directory or the use of a start
    program has changed.
    """
    kinds = {(x.node, x.has_systemd, x.nbd_dir, bool(x.start_program)) for x in (old, new)}
    return new if len(kinds) == 1 else old
