"""The daemon's link between the core and the agent. The agent is started only when needed."""

import asyncio
import json
import logging
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.control.errors import ProtocolError
from mdcluster.core.effects import AllowServices, ControlServices, RebootHost
from mdcluster.core.events import ServicesObserved
from mdcluster.core.model import failover as model
from mdcluster.core.model.failover import Action, Readiness, ServiceState
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.guests import may_seal
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of, holder_of
from mdcluster.core.rules.forecast.facts import Difference
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.pool.blobs import Blobs
from mdcluster.failover.guests.reactions import facts_of, statuses_of
from mdcluster.failover.model import questions
from mdcluster.failover.model.differences import difference
from mdcluster.failover.model.guests import MoveCheck, MoveOutlook, PowerRequest
from mdcluster.failover.model.layout import source_of
from mdcluster.failover.model.names import full_unit_name
from mdcluster.failover.model.questions import GuestsMove, Question, SealRequest
from mdcluster.failover.model.records import (
    Assignment,
    HostSetup,
    Job,
    Plan,
    Progress,
    Spec,
    Transient,
    VolumeSpec,
    json_line,
)
from mdcluster.fence.service_locks import lock_path
from mdcluster.handlers.failover.arrivals import Arrivals
from mdcluster.handlers.failover.conversion import Conversion
from mdcluster.handlers.failover.guest_checks import Inspector
from mdcluster.handlers.failover.guest_memory import GuestMemory
from mdcluster.handlers.failover.joins import pending_joins
from mdcluster.handlers.failover.joint_shutdown import JointShutdown
from mdcluster.handlers.failover.launcher import POLL_S, Launcher
from mdcluster.handlers.failover.pools import Pools
from mdcluster.handlers.failover.queries import HostQueries
from mdcluster.handlers.failover.replacement import Replacer
from mdcluster.mesh.mesh import Mesh
from mdcluster.runtime.calls import (
    FAILOVER_ADDRESS_CHECK,
    FAILOVER_CHECK,
    FAILOVER_LAYER_CHECK,
    FAILOVER_NFS_CHECK,
    FAILOVER_PROGRAM_CHECK,
    FAILOVER_STACK,
    FAILOVER_STATUS,
    FAILOVER_USERS,
    GUEST_POWER,
    GUESTS_DEPARTURE,
    ShutdownState,
)
from mdcluster.runtime.loop import Runtime
from mdcluster.scheduling.tasks import start_job, start_monitor

log = logging.getLogger("mdcluster.daemon")

START_TIMEOUT_S: Final = 60.0
"""How long the agent's start may take before a new failover is checked. The host may be busy with
the very services that are to be protected."""
CHECK_TIMEOUT_S: Final = 28.0
LOCK_TIMEOUT_S: Final = 9.0
MIGRATION_CHECK_TIMEOUT_S: Final = 55.0
POWER_TIMEOUT_S: Final = 145.0
USERS_TIMEOUT_S: Final = 9.0
USERS_NAMED_MAX: Final = 8
LINGER_S: Final = 30.0
"""How long an agent without failovers keeps running after a check, since a new failover often
follows."""
RETRY_S: Final = 0.2
QUIET_ATTEMPTS: Final = 5


class AgentLink:
    def __init__(
        self, node: Node, runtime: Runtime, mesh: Mesh, settings: Callable[[], Settings]
    ) -> None:
        self._node, self._runtime, self._settings = node, runtime, settings
        self._launcher = Launcher(settings().paths.run_dir)
        self._mailbox, self._replacer = self._launcher.mailbox, Replacer(self._launcher)
        self._written, self._report = self._mailbox.plan(), self._mailbox.report()
        # The arrays of an embedded daemon have ended with it.
        least = Action.ABORT if self._written.setup.is_embedded else Action.RUN
        self._jobs = {job.group: job.escalated(least) for job in self._written.jobs}
        self._reboot_reason = self._written.reboot_reason
        self._agent: asyncio.StreamWriter | None = None
        self._observed: ServicesObserved | None = None
        self._is_needed, self._is_connected = asyncio.Event(), asyncio.Event()
        self._next_publish: asyncio.TimerHandle | None = None
        self._recent_checks = 0
        self._is_withdrawn = self._is_leaving = False
        self._agent_error = self._lease_error = ""
        self.queries = HostQueries(self._setup, self._candidacies, self._transient)
        calls, spec_of = runtime.remote_calls, self._spec_of
        mailbox, on_change = self._mailbox, self._on_pools_changed
        self._conversion = Conversion(node, runtime, mesh, settings, self._sealed)
        self._pools = Pools(node, calls, runtime.guest_area, self._conversion, mailbox, on_change)
        self.guest_checks = Inspector(node, calls, mesh, self._pools, settings, spec_of)
        self._arrivals = Arrivals(node, calls, settings, spec_of, self.guest_checks, self.publish)
        self._joint_shutdown = JointShutdown(node, calls, self._shutdown_state)
        self._memory = GuestMemory(calls, self._pools, settings, self._tell_core)

    def start(self) -> None:
        runtime, on_stored = self._runtime, self._runtime.on_cluster_stored

        def on_cluster_stored() -> None:
            on_stored()
            self.publish()

        runtime.on_cluster_stored = on_cluster_stored
        calls = runtime.remote_calls
        calls.serve(FAILOVER_CHECK, self._on_check)
        calls.serve(FAILOVER_ADDRESS_CHECK, self._on_address_check)
        calls.serve(FAILOVER_STACK, self.queries.on_stack)
        calls.serve(FAILOVER_NFS_CHECK, self.queries.on_nfs_check)
        calls.serve(FAILOVER_PROGRAM_CHECK, self.queries.on_program_check)
        calls.serve(FAILOVER_LAYER_CHECK, self._on_layer_check)
        calls.serve(FAILOVER_USERS, self._on_users)
        calls.serve(FAILOVER_STATUS, self._on_status)
        calls.serve(GUESTS_DEPARTURE, self._on_departure)
        calls.serve(GUEST_POWER, self._on_power)
        runtime.route(ControlServices, self._on_order)
        runtime.route(AllowServices, self._on_lease)
        runtime.route(RebootHost, self._on_reboot)
        self._conversion.start()
        self.publish()
        self._tell_core()
        self._task = start_monitor("failover agent link", self._stay_connected)

    async def close(self) -> None:
        self._memory.close()
        self._pools.close()
        self._conversion.close()
        self._task.cancel()
        await asyncio.wait([self._task])
        if all(run.state is ServiceState.DOWN for run in self._report.runs):
            await self._launcher.reap()

    def withdraw(self) -> None:
        """Take no further failover or guest, but keep the present ones."""
        self._is_withdrawn = True
        self._joint_shutdown.note_host_shutdown()
        self._tell_core()

    def begin_leaving(self) -> None:
        self._is_leaving = True
        self._tell_core()

    def _shutdown_state(self) -> ShutdownState:
        has_begun = self._is_withdrawn or self._is_leaving or self._report.is_leaving
        return ShutdownState(has_begun, has_services=self._is_stopping())

    async def leave(self, on_wait: Callable[[float], None]) -> None:
        """Have this node's services stopped, and wait up to `[failover] timeout_ms` for that. Then
        wait for the hosts that need this node's vote to do the same.

        Before each wait, `on_wait` is called with its limit in seconds.
        """
        self.begin_leaving()
        limit_s = self._settings().failover.timeout_ms / 1000
        if self._is_stopping():
            await self._until_stopped(limit_s, on_wait)
        if not self._runtime.ended.is_set():
            await self._joint_shutdown.wait(limit_s, on_wait)

    async def _until_stopped(self, limit_s: float, on_wait: Callable[[float], None]) -> None:
        log.info("waiting up to %g s for the services of this node's failovers to stop", limit_s)
        on_wait(limit_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while self._is_stopping() and not self._runtime.ended.is_set():  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)

    def _is_stopping(self) -> bool:
        stuck = {run.job.group for run in self._report.runs if run.state is ServiceState.STUCK}
        failovers = self._node.stable_state.cluster.failovers
        return any(self._node.has_services(x.key) for x in failovers if x.key not in stuck)

    # --- from the core to the agent --------------------------------------------------------

    def _on_order(self, effect: ControlServices) -> None:
        order, job = effect.order, self._jobs.get(effect.order.group)
        spec = _spec(order.services, order.array_names) if order.services else Spec()
        if job is None or job.epoch != order.epoch:
            lock = self._service_lock()
            job = Job(order.group, order.epoch, order.action, spec, lock, order.revision)
        elif order.revision > job.revision:
            job = job._replace(spec=spec, revision=order.revision)
        if order.action is Action.RUN and order.turn >= job.assignment.turn:
            assignment = Assignment(order.turn, order.duty, order.peer, order.share)
            job = job._replace(assignment=assignment)
        self._jobs[order.group] = job.escalated(order.action)
        self._pools.on_order(order)
        self._arrivals.on_order(order)
        self.publish()

    def _on_pools_changed(self) -> None:
        self.publish()
        self._tell_core()

    def _service_lock(self) -> str:
        config, lock_dir = self._node.config, self._settings().paths.lock_dir.absolute()
        return "" if config.arrays_outlive_daemon else str(lock_path(lock_dir, config.me))

    def _on_lease(self, effect: AllowServices) -> None:
        try:
            if not self._mailbox.directory.exists():
                self._mailbox.create()
            self._mailbox.write_lease(effect.until_ms)
            self._note_lease_error("")
        except OSError as error:
            log.error("cannot renew the lease of the failovers: %s", error)
            if effect.until_ms < self._mailbox.lease_ms():
                self._mailbox.revoke_lease()
            cause = f"the services pause, because {self._mailbox.run_dir} cannot be written"
            self._note_lease_error(f"{cause}: {error.strerror}")
        self._ring()

    def _note_lease_error(self, text: str) -> None:
        if text != self._lease_error:
            self._lease_error = text
            asyncio.get_running_loop().call_soon(self._tell_core)

    def _on_reboot(self, effect: RebootHost) -> None:
        log.critical("this host must reboot: %s", effect.why)
        self._reboot_reason = effect.why
        self.publish()

    def publish(self) -> None:
        """Update the plan, which is the file that tells the agent what to run.

        It is built from the core's latest orders, the cluster's failovers and this node's settings.
        """
        failovers = {failover.key for failover in self._node.stable_state.cluster.failovers}
        down = {x.job[:2] for x in self._report.runs if x.state is ServiceState.DOWN}
        self._jobs = {
            failover: job._replace(
                assignment=self._arrivals.with_refusals(failover, job.assignment)
            )
            for failover, job in self._jobs.items()
            if failover in failovers or (failover, job.epoch) not in down
        }
        self._pools.update()
        self._memory.update()
        plan = Plan(
            self._setup(), self._candidacies(), (*self._jobs.values(),), self._reboot_reason
        )
        plan = plan._replace(pools=self._pools.orders(), guests=self._pools.listed_guests())
        plan = plan._replace(joins=pending_joins(self._node, self._jobs, self._spec_of))
        plan = plan._replace(may_seal=may_seal(self._node.stable_state.cluster))
        if plan.pools:
            plan = plan._replace(array_names=self.guest_checks.array_names)
        has_work = bool(plan.candidacies or plan.jobs or plan.reboot_reason or self._report.runs)
        # The agent must also run once more to remove the last failover's unit files and LVM locks.
        has_remains = bool(self._written.candidacies or self._written.joins)
        if has_work or self._recent_checks or has_remains:
            self._is_needed.set()
        elif self._agent:
            self._is_needed.clear()
            self._agent.close()
        if self._is_needed.is_set() and plan != self._written:
            try:
                self._mailbox.create()
                self._mailbox.write(plan)
                self._written = plan
            except OSError as error:
                log.error("cannot instruct the failover agent: %s", error)
            self._ring()
            # The next call repeats a failed write, or dismisses an agent that has no work left.
            if self._next_publish:
                self._next_publish.cancel()
            self._next_publish = asyncio.get_running_loop().call_later(RETRY_S, self.publish)

    async def before_start(self, array: ArrayId) -> str | None:
        """Lock LVM if this node gets the array beside a pool's other holders, or say why not."""
        failover = holder_of(self._node.stable_state.cluster, array)
        joins = pending_joins(self._node, self._jobs, self._spec_of)
        if failover is None or all(join.group != failover.key for join in joins):
            return None
        self.publish()
        try:
            return await self._ask_within(questions.LOCK_GROUPS, failover.key, LOCK_TIMEOUT_S)
        except MdclusterError as error:
            return f"cannot lock the volume groups: {error}"

    def _ring(self) -> None:
        agent = self._agent
        if agent and not agent.is_closing() and not agent.transport.get_write_buffer_size():
            agent.write(b"\n")

    def _setup(self) -> HostSetup:
        settings, config = self._settings(), self._node.config
        return HostSetup(
            node=config.name,
            has_systemd=self._launcher.has_systemd,
            nbd_dir="" if config.arrays_outlive_daemon else str(settings.paths.nbd_dir),
            start_program=settings.failover.start_program or "",
            stop_program=settings.failover.stop_program or "",
            timeout_ms=settings.failover.timeout_ms,
            state_dir=str(settings.paths.state_dir.absolute()),
            virsh_program=settings.failover.virsh_program or "",
            libvirt_root=str(settings.failover.libvirt_root),
        )

    def _candidacies(self) -> tuple[Spec, ...]:
        me = self._node.config
        return tuple(
            _spec(failover.config.services, map(self._name_of, failover.arrays))
            for failover in self._node.stable_state.cluster.failovers
            if not me.spectator and (not failover.config.nodes or me.name in failover.config.nodes)
        )

    def _spec_of(self, services: model.Services) -> Spec:
        return _spec(services, map(self._name_of, services.arrays))

    def _name_of(self, array: str) -> str:
        state = self._node.stable_state.array(ArrayId(array))
        return state.name if state else array

    # --- from the agent to the core --------------------------------------------------------

    async def _stay_connected(self) -> None:
        failures = 0
        while await self._is_needed.wait():
            try:
                await self._follow_agent()
                failures = 0
            except (OSError, ValueError, MdclusterError) as error:
                failures += 1
                if failures == QUIET_ATTEMPTS:
                    hint = self._launcher.log_hint
                    log.error("the failover agent does not answer (%s); see %s", error, hint)
                    self._agent_error = f"no failover agent watches the services; see {hint}"
            self._tell_core()
            await asyncio.sleep(RETRY_S)
            if not self._is_needed.is_set():
                await self._launcher.reap()

    async def _follow_agent(self) -> None:
        reader, writer = await self._launcher.connect()
        replacing = self._replacer.replace_if_outdated(writer.get_extra_info("socket"))
        replacement = start_job("failover agent replacement", replacing)
        try:
            writer.write(b"\n")
            while await reader.read(4096):
                self._agent, self._report = writer, self._mailbox.report()
                self._pools.on_report(self._report)
                self._agent_error = ""
                if not self._is_connected.is_set():
                    self._is_connected.set()
                    self._ring()
                self._tell_core()
                self.publish()
        finally:
            replacement.cancel()
            self._agent = None
            self._is_connected.clear()
            writer.close()

    def _tell_core(self) -> None:
        readiness = Readiness.READY if self._agent and not self._is_withdrawn else Readiness.ABSENT
        if self._is_leaving or (self._agent and self._report.is_leaving):
            readiness = Readiness.LEAVING
        statuses = tuple(map(self._status_of, self._report.runs))
        details = dict(self._report.unfit)
        unfit = tuple(
            model.Unfitness(failover.key, detail)
            for failover in self._node.stable_state.cluster.failovers
            if (detail := details.get(self._name_of(failover.key)))
        )
        observed = ServicesObserved(readiness, statuses, unfit, self._memory.mib)
        if observed != self._observed:
            self._observed = observed
            self._runtime.feed(observed)

    def _status_of(self, run: Progress) -> model.ServiceStatus:
        """Convert `run`, the state that the agent has saved for one failover, to a status for the
        core.

        That state may be stale if the agent does not answer, or if the daemon cannot write the
        service lease (the time until which the services may run). A failover that was up or
        starting is then reported as starting, with that cause.
        """
        doubt = self._agent_error or self._lease_error
        if doubt and run.state in (ServiceState.STARTING, ServiceState.UP):
            # This outage moves nothing, since the agent could not carry out a stop either.
            run = run._replace(state=ServiceState.STARTING, detail=doubt, step="", fault="")
        failover, epoch = ArrayId(run.job.group), run.job.epoch
        status = model.ServiceStatus(failover, epoch, run.state, run.detail, run.step, run.fault)
        status = replace(status, guests=statuses_of(run), pool=self._pools.names(run))
        status = replace(status, turn=run.duty.turn, duty_error=clipped(run.duty.error))
        if run.pool is not None and status.pool == run.pool and (job := self._jobs.get(failover)):
            status = replace(status, facts=facts_of(run, job.assignment))
        if run.state is ServiceState.UP and run.duty.step:
            status = replace(status, step=clipped(run.duty.step))
        return replace(status, revision=run.job.revision, change_error=run.change_error)

    # --- checks ----------------------------------------------------------------------------

    async def findings(self) -> list[Finding]:
        specs = self._candidacies()
        results = zip(specs, await asyncio.gather(*map(self._check, specs)), strict=True)
        texts = (
            f"the failover of {spec.name}: {text}" for spec, found in results for text in found
        )
        return [*errors(Topic.HOST, *texts), *await self.guest_checks.findings()]

    @property
    def agent_problem(self) -> str | None:
        """Why this node can take over no failover: its agent is silent, or the host is shutting
        down.

        This is None if neither is so, or if the node is a candidate for no failover.
        """
        if self._observed is None or not self._written.candidacies:
            return None
        return {
            Readiness.ABSENT: f"the failover agent does not answer; see {self._launcher.log_hint}",
            Readiness.LEAVING: "the host is shutting down",
        }.get(Readiness.LEAVING if self._is_withdrawn else self._observed.readiness)

    @property
    def unfit(self) -> tuple[model.Unfitness, ...]:
        return self._observed.unfit if self._observed else ()

    @property
    def memory_mib(self) -> int:
        return self._memory.mib

    async def start_problems(self) -> tuple[model.Unfitness, ...]:
        """Return the problems that would make a start on this host fail, for each failover that may
        come here. The agent's check and the guests' check each give at most one for a failover."""
        found = await asyncio.gather(self.service_problems(), self.guest_checks.start_problems())
        return tuple(one for some in found for one in some)

    async def service_problems(self, only: ArrayId | None = None) -> tuple[model.Unfitness, ...]:
        """Return the agent's part of `start_problems`, for all failovers or for `only` one."""
        failovers = self._node.stable_state.cluster.failovers
        keys = {self._name_of(x.key): x.key for x in failovers if only in (None, x.key)}

        async def check(spec: Spec) -> Iterable[model.Unfitness]:
            try:
                asking = self._ask(questions.FATAL_PROBLEMS, spec)
                texts = await asyncio.wait_for(asking, CHECK_TIMEOUT_S)
            except TimeoutError:
                texts = [f"its check does not end; see {self._launcher.log_hint}"]
            except MdclusterError as error:
                texts = [str(error)]
            return [model.Unfitness(keys[spec.name], clipped(text)) for text in texts[:1]]

        found = await asyncio.gather(*(check(x) for x in self._candidacies() if x.name in keys))
        return tuple(one for some in found for one in some)

    async def _on_check(self, _: NodeId, services: model.Services) -> list[str]:
        return await self._check(self._asked_spec(services), START_TIMEOUT_S)

    async def _on_layer_check(self, _: NodeId, services: model.Services) -> list[str]:
        return await self.queries.layer_warnings(self._asked_spec(services))

    async def _on_address_check(self, _: NodeId, services: model.Services) -> list[str]:
        try:
            spec = self._asked_spec(services)
            return await self._start_and_ask(questions.ADDRESS_CLAIMS, spec, START_TIMEOUT_S)
        except TimeoutError:  # The check of the services reports a silent agent.
            return []

    def _asked_spec(self, asked: model.Services) -> Spec:
        return _spec(asked, (self._name_of(x.array) for x in asked.volumes))

    async def _check(self, spec: Spec, start_s: float = CHECK_TIMEOUT_S) -> list[str]:
        try:
            return await self._start_and_ask(questions.PROBLEMS, spec, start_s)
        except TimeoutError:
            return [f"the failover agent does not answer; see {self._launcher.log_hint}"]
        except MdclusterError as error:
            return [str(error)]

    async def _start_and_ask[A, R](
        self, question: Question[A, R], argument: A, start_s: float
    ) -> R:
        """Start the agent if necessary, and return its answer to the question.

        Raise TimeoutError if the agent does not start within `start_s`, or does not answer in time.
        """
        self._recent_checks += 1
        self.publish()
        try:
            await asyncio.wait_for(self._is_connected.wait(), start_s)
            return await asyncio.wait_for(self._ask(question, argument), CHECK_TIMEOUT_S)
        finally:
            asyncio.get_running_loop().call_later(LINGER_S, self._forget_check)

    async def _on_status(self, _: NodeId, key: str) -> model.ServiceStatus | None:
        statuses = self._observed.statuses if self._observed else ()
        return next((one for one in statuses if one.group == key), None)

    async def _sealed(self, key: ArrayId, uuid: str, bundle: bytes) -> bytes | None:
        """Have the agent encrypt a bundle. Return None until it has opened the layers."""
        if not may_seal(self._node.stable_state.cluster):
            cure = "upgrade every node, and remove any [policy] feature_level_max"
            raise MdclusterError(f"their secrets cannot be encrypted at this feature level; {cure}")
        blobs = Blobs(self._mailbox.directory)
        request = SealRequest(key, uuid, blobs.put(bundle))
        answer = await self._ask_within(questions.SEAL, request, CHECK_TIMEOUT_S)
        if answer.error:
            raise MdclusterError(answer.error)
        return blobs.get(answer.digest) if answer.digest else None

    async def _on_departure(self, caller: NodeId, check: MoveCheck) -> MoveOutlook:
        self._require_voters(caller, check.target)
        if (failover := failover_of(self._node.stable_state.cluster, check.failover)) is None:
            return MoveOutlook()
        move = GuestsMove(check.failover, check.target, check.guests(failover))
        return await self._ask_within(questions.DEPARTURE, move, MIGRATION_CHECK_TIMEOUT_S)

    def _require_voters(self, caller: NodeId, peer: str) -> None:
        """The agent connects to the peer as root, so it must be one of the cluster's own nodes."""
        cluster = self._node.stable_state.cluster
        if not (cluster.voter(caller) and cluster.voter_named(peer)):
            raise MdclusterError("guests migrate only between voters")

    async def _on_power(self, caller: NodeId, request: PowerRequest) -> str | None:
        if not self._node.stable_state.cluster.voter(caller):
            raise MdclusterError("only a voter can start and stop guests; run the command on one")
        return await self._ask_within(questions.POWER, request, POWER_TIMEOUT_S)

    async def _ask_within[A, R](self, question: Question[A, R], argument: A, limit_s: float) -> R:
        try:
            return await asyncio.wait_for(self._ask(question, argument), limit_s)
        except TimeoutError:
            raise MdclusterError("the failover agent does not answer") from None

    async def _on_users(self, _: NodeId, failover: str) -> list[str]:
        if failover not in self._jobs:
            return []
        try:
            asking = self._ask(questions.OTHER_USERS, failover)
            users = await asyncio.wait_for(asking, USERS_TIMEOUT_S)
        except TimeoutError:
            return [f"the search for other users does not end; see {self._launcher.log_hint}"]
        if len(users) > USERS_NAMED_MAX:
            return [*users[:USERS_NAMED_MAX], f"{len(users) - USERS_NAMED_MAX} more"]
        return users

    async def _transient(self, name: str) -> Transient:
        """Ask the agent what the next owner of the failover `name` need not set up: its LVM
        snapshots, and the mounts that its services make themselves.

        The result is empty if the failover does not run here. Raise `MdclusterError` if the agent
        cannot tell.
        """
        if not any(
            x.job.spec.name == name and x.state is not ServiceState.DOWN for x in self._report.runs
        ):
            return Transient()
        with suppress(TimeoutError):
            asking = self._ask(questions.TRANSIENT, name)
            if (transient := await asyncio.wait_for(asking, USERS_TIMEOUT_S)) is not None:
                return transient
        raise MdclusterError(
            f"the failover agent cannot examine {name}; see {self._launcher.log_hint}"
        )

    async def differences(self) -> tuple[Difference, ...]:
        """Return how the mounts, LUKS devices and volume groups of the failovers that run here
        differ from their configuration. A failover whose services are being changed is skipped."""
        stable_state, found = self._node.stable_state, []
        failovers, me = stable_state.cluster.failovers, self._node.env.me
        names = {ArrayId(key): self._name_of(key) for key in stable_state.entries}
        taken = {array for failover in failovers for array in failover.held_arrays}
        for failover in failovers:
            owned, services = failover.ownership, failover.config.services
            is_here = owned and (owned.owner, owned.stage) == (me, model.Stage.RUNNING)
            if is_here and not failover.former_services:
                spec = _spec(services, map(self._name_of, failover.arrays))
                compare = partial(difference, services, names=names, taken=taken)
                found.append(await self.queries.difference(spec, compare))
        return tuple(filter(None, found))

    async def _ask[A, R](self, question: Question[A, R], argument: A) -> R:
        """Return the agent's answer, or raise `MdclusterError` if it cannot be read."""
        try:
            return question.answer.read(await self._exchange(question.request.write(argument)))
        except ProtocolError:
            hint = self._launcher.log_hint
            raise MdclusterError(
                f"the failover agent's answer cannot be read; see {hint}"
            ) from None

    async def _exchange(self, request: object) -> object:
        while True:
            await self._is_connected.wait()
            with suppress(OSError, ValueError):  # The agent is being replaced.
                reader, writer = await asyncio.open_unix_connection(self._mailbox.socket)
                with closing(writer):
                    writer.write(json_line(request))
                    return json.loads(await reader.read())
            await asyncio.sleep(RETRY_S)

    def _forget_check(self) -> None:
        self._recent_checks -= 1
        self.publish()


def _spec(services: model.Services, names: Iterable[str]) -> Spec:
    named = dict(zip(services.arrays, names, strict=True))
    listed = dict.fromkeys((*services.volumes, *services.mounts))
    volumes = tuple(VolumeSpec(source_of(x, named), x.mount_point, x.mount_options) for x in listed)
    units = tuple(map(full_unit_name, services.units))
    return Spec(
        volumes,
        services.address,
        services.interface,
        units,
        services.layers,
        services.more_addresses,
        services.guests,
        services.libvirt,
    )
