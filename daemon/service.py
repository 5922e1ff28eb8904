"""The daemon's life cycle: the order of its start-up stages, reload and shutdown."""

import asyncio
import contextlib
import dataclasses
import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial

from mdcluster.config.clusterips import ClusterFile, NodeLine
from mdcluster.config.errors import ConfigError
from mdcluster.config.flat_settings import changed_keys
from mdcluster.config.keystore import KeyPair, load_key_pair
from mdcluster.config.settings import Settings
from mdcluster.core import events
from mdcluster.core.local.departures import SHUTDOWN_OVERTIME_MS, shutdown_extra_ms
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.timing import vote_delay_ms
from mdcluster.core.view import NodeView
from mdcluster.daemon import secret_files, startup
from mdcluster.daemon.access import refuse_opening
from mdcluster.daemon.checks.advice import daemon_advice
from mdcluster.daemon.checks.config import configuration_findings
from mdcluster.daemon.frontend import CONTROL_SOCKET, Frontend
from mdcluster.daemon.live_config import DaemonConfig, LiveConfig
from mdcluster.daemon.monitors.cpu_demand import watch_cpu_demand
from mdcluster.daemon.reloading import settings_after_reload
from mdcluster.daemon.resources import lower_priority
from mdcluster.daemon.revocation import rekeyed_nodes, revoked_names_in
from mdcluster.daemon.storage_test.sessions import StorageTests
from mdcluster.daemon.trials.finder import FactFinder
from mdcluster.handlers.failover.link import AgentLink
from mdcluster.host.sdnotify import SystemdNotifier
from mdcluster.runtime import observe
from mdcluster.runtime.loop import Runtime
from mdcluster.scheduling.tasks import every, start_job, start_monitor
from mdcluster.status.views import array_states
from mdcluster.version import VERSION

log = logging.getLogger("mdcluster.daemon")

STOP_DEADLINE_S = 5.0
"""How long the core may take to stop cleanly before the daemon exits anyway."""
RESTART_GRACE_MS = 60_000
_SELF_TEST_WAIT_S = 45  # half of the time that systemd allows for a start
_UNIT_STOP_S = 45  # TimeoutStopSec= of mdclusterd.service


class Service:
    """One daemon. Call `run` once. Signal handlers call the `request_*` methods."""

    _core: startup.Core  # `_start` assigns these three parts.
    _effects: startup.EffectHandlers
    _network: startup.ClusterNetwork

    def __init__(self, config: DaemonConfig, notifier: SystemdNotifier) -> None:
        self._live_config = LiveConfig(config)
        self._notifier = notifier
        self._logger = observe.EventLogger(self._array_name)
        self._stop = asyncio.Event()
        self._restart_requested = False
        self._can_reload = False
        self._reload_deferred = False  # True if a SIGHUP arrived too early in start-up
        self._reload_tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> BaseException | None:
        """Run until a stop request or a fatal fault, and return the fault or None.
        If start-up fails, release everything that was acquired and raise MdclusterError."""
        async with AsyncExitStack() as owned:
            await self._start(owned)
            runtime, view = self._core.runtime, self._core.node.view
            announcing = start_job("report of readiness", self._announce_readiness())
            feeding = start_monitor(
                "systemd watchdog", partial(self._feed_systemd_watchdog, runtime)
            )
            warning = start_job("configuration check", self._log_config_warnings())
            await self._until_stopped(runtime, view)
            _log_arrays_left_running(runtime, view)
            announcing.cancel()
            feeding.cancel()
            warning.cancel()
            self._notifier.notify("STOPPING=1")
            return runtime.fault

    async def _announce_readiness(self) -> None:
        """After a boot, later units would start arrays while a new kernel is still being tested."""
        if not self._core.inherited_arrays:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_SELF_TEST_WAIT_S):
                    await self._core.kernel_fitness.settled.wait()
        self._notifier.notify("READY=1", f"STATUS=node {self._live_config.config.own_node.name}")

    async def _start(self, owned: AsyncExitStack) -> None:
        live = self._live_config
        self._core = core = await startup.open_core(owned, live)
        self._effects = effects = await startup.start_effect_handlers(owned, live, core)
        network = startup.build_network(owned, live, core, effects.executor, self._logger)
        self._failover = AgentLink(
            core.node, core.runtime, network.peers.mesh, lambda: live.settings
        )
        self._failover.start()
        effects.executor.before_start = self._failover.before_start
        owned.push_async_callback(self._failover.close)
        self._network, self._can_reload = network, True
        checks, advice = [self._failover.findings], [self._failover.queries.advice]
        finder = FactFinder(live, core, effects, self._failover, network.peers.mesh)
        owned.callback(finder.close)
        self._frontend = Frontend(live, core, effects, network, checks, advice, finder)
        mdstat = await self._frontend.start(owned, self, self._failover)
        effects.executor.on_applied = mdstat.on_applied
        # Record the start only now, so that repeated failed starts cannot flood the event log.
        start, me = core.store.contents.start_record.start_count, core.runtime.me
        observe.notify("daemon_started", {"start": start, "version": VERSION})
        calls, socket = core.runtime.remote_calls, live.settings.paths.run_dir / CONTROL_SOCKET
        self._storage_tests = StorageTests(calls, core.node.view, lambda: live.settings, socket)
        self._storage_tests.start(core.disks.registry)
        core.runtime.start()
        if core.driver.outlives_daemon:
            watch = partial(watch_cpu_demand, self._on_cpu_demand)
            owned.callback(start_monitor("CPU demand monitor", watch).cancel)
        network.revocations.revoke(revoked_names_in(live.config.cluster_file))
        for text in network.revocations.warnings():
            log.warning("%s", text)
        if self._reload_deferred:
            self.request_reload()
        self._schedule_storing_lease_ms()
        facts = live.config.own_node.name, me.node, live.settings.cluster_name, start, me.boot_id
        log.info("node %s is %s in cluster %s, start %d, incarnation %s", *facts)

    def _array_name(self, uuid: str) -> str | None:
        if not hasattr(self, "_core"):  # Start-up logs events before it has read the journal.
            return None
        state = self._core.node.stable_state.array(ArrayId(uuid))
        return state.name if state else None

    def _schedule_storing_lease_ms(self) -> None:
        """If `lease_ms` was lowered, journal the new value once the older, longer leases expire."""
        core, timing = self._core, self._live_config.settings.timing
        if core.previous_lease_ms > timing.lease_ms:
            record = dataclasses.replace(core.store.contents.start_record, lease_ms=timing.lease_ms)
            wait_s = vote_delay_ms(timing, core.previous_lease_ms) / 1000
            asyncio.get_running_loop().call_later(wait_s, core.runtime.persist, record)

    async def _log_config_warnings(self) -> None:
        """Log the warnings of `mdclusterd --check`, since not every administrator runs it."""
        settings, config = self._live_config.settings, self._live_config.config
        found = configuration_findings(
            settings, config.cluster_file, config.settings_file, config.clusterips
        )
        advice = daemon_advice(settings)
        for finding in await asyncio.to_thread(lower_priority()(lambda: [*found, *advice])):
            log.warning("%s", finding.text)

    async def _feed_systemd_watchdog(self, runtime: Runtime) -> None:
        """Feed systemd's watchdog while the core still processes events. A `Tick` forces a step,
        because an isolated non-voter has no events of its own."""
        if not self._notifier.watchdog_timeout_s:
            return
        async for _ in every(self._notifier.watchdog_timeout_s / 3, at_once=True, aligned=False):
            steps = runtime.steps
            runtime.feed(events.Tick())
            if runtime.steps != steps:
                self._notifier.notify("WATCHDOG=1")

    def request_reload(self) -> None:
        self._reload_deferred = not self._can_reload
        if self._reload_deferred:
            return
        task = start_job("reload", self._reload_on_signal())
        self._reload_tasks.add(task)
        task.add_done_callback(self._reload_tasks.discard)

    async def _reload_on_signal(self) -> None:
        with contextlib.suppress(ConfigError):
            await self.prepare_reload()
            self.reload()

    async def prepare_reload(self) -> None:
        """Wait until the nodes that clusterips revokes can be cut off, or raise ConfigError."""
        revocations = self._network.revocations
        try:
            await revocations.wait_until_safe_to_revoke(
                lambda: revoked_names_in(self._read_files()[1])
            )
        except ConfigError as error:
            _log_reload_error(error)
            raise

    def _read_files(self) -> tuple[Settings, ClusterFile, NodeLine, KeyPair | None]:
        settings, new, line = self._live_config.read_files()
        clusterips = self._live_config.config.clusterips
        # Refuse to cut off a running node, because that node would then have to be fenced.
        for name in self._network.peers.names_cut_off_by(new, line):
            raise ConfigError(
                f"{clusterips}: running node {name} would be cut off by its new name or address; "
                "stop its daemon first and start it after the reload"
            )
        live = self._live_config
        refuse_opening((live.settings, live.config.cluster_file), (settings, new))
        secrets = [*secret_files.node_secrets(settings, self._live_config.config.settings_file)]
        secret_files.close_or_refuse(secrets, partial(log.warning, "%s"))
        key = load_key_pair(self._live_config.settings.paths.state_dir, line, clusterips)
        return settings, new, line, key

    def reload(self) -> str:
        """Reload clusterips and the settings. Return warnings, such as changes that need a restart.
        If either file is invalid, raise ConfigError and apply neither."""
        live, config = self._live_config, self._live_config.config
        try:
            settings, new, line, key = self._read_files()
            self._network.peers.set_key(new, line, config.clusterips, key)
        except ConfigError as error:
            _log_reload_error(error)
            raise
        runtime, network = self._core.runtime, self._network
        live.settings, live.loaded_settings = (
            settings_after_reload(live.settings, settings),
            settings,
        )
        others = changed_keys(live.settings, settings)
        self._effects.fencing.configure(live.settings)
        self._failover.publish()
        live.config = dataclasses.replace(config, cluster_file=new, own_node=line)
        network.peers.reload(new, line)
        network.revocations.revoke(revoked_names_in(new) | rekeyed_nodes(config.cluster_file, new))
        runtime.feed(events.ClusteripsChanged(live.node_specs(), new.voters_digest()))
        network.witnesses.configure(settings.quorum)
        runtime.feed(events.LimitsChanged(live.sync_limits()))
        if settings.timing.watchdog_ms == live.settings.timing.watchdog_ms:
            runtime.feed(events.TimingChanged(settings.timing))
        log.info("reloaded %s: %d nodes", config.clusterips, len(new.nodes))
        notes = [*network.peers.departure_warnings(), *network.revocations.warnings()]
        if others:
            notes.append(f"restart this daemon to apply the changes to {', '.join(others)}")
        for note in notes:
            log.warning("%s", note)
        return "; ".join(notes)

    def set_speed(self, speed_kib: int | None) -> None:
        self._live_config.override_sync_speed(speed_kib)
        self._core.runtime.feed(events.LimitsChanged(self._live_config.sync_limits()))

    def _on_cpu_demand(self, is_scarce: bool) -> None:
        self._live_config.cpu_is_scarce = is_scarce
        self._core.runtime.feed(events.LimitsChanged(self._live_config.sync_limits()))

    def request_stop(self) -> None:
        log.info("shutdown requested")
        self._stop.set()

    def request_restart(self) -> None:
        self._restart_requested = True
        self.request_stop()

    def _extend_stop_timeout(self, wait_s: float) -> None:
        self._notifier.notify(f"EXTEND_TIMEOUT_USEC={round((wait_s + _UNIT_STOP_S) * 1e6)}")

    async def _until_stopped(self, runtime: Runtime, view: Callable[[], NodeView]) -> None:
        """Wait until the core ends. After a stop request, allow it only a limited time."""
        requested = asyncio.create_task(self._stop.wait())
        ended = asyncio.create_task(runtime.ended.wait())
        await asyncio.wait([requested, ended], return_when=asyncio.FIRST_COMPLETED)
        requested.cancel()
        for task in self._reload_tasks:
            task.cancel()
        await self._storage_tests.stop()
        keeps_services = self._restart_requested and self._core.driver.outlives_daemon
        if not (keeps_services or runtime.ended.is_set()):
            await self._failover.leave(self._extend_stop_timeout)
        deadline_s = STOP_DEADLINE_S
        if not runtime.ended.is_set():
            clusterips, network = self._live_config.config.clusterips, self._network
            await network.revocations.revoke_before_stop(
                clusterips, network.peers, self._core.driver
            )
            deadline_s += shutdown_extra_ms(len(view().states)) / 1000
            if self._core.driver.outlives_daemon:
                deadline_s += SHUTDOWN_OVERTIME_MS / 1000
            if self._restart_requested:
                runtime.feed(events.RestartRequested(RESTART_GRACE_MS))
            runtime.feed(events.ShutdownRequested())
            await asyncio.wait([ended], timeout=deadline_s)
        ended.cancel()
        if not runtime.ended.is_set():
            log.warning("clean shutdown did not finish within %g s; exiting anyway", deadline_s)
        elif runtime.fault is None:
            log.info("stopped cleanly")


def _log_arrays_left_running(runtime: Runtime, view: Callable[[], NodeView]) -> None:
    if not runtime.arrays_left_running:
        return
    known = {state.uuid: state.name for state in array_states(view())}
    names = ", ".join(known.get(array, array) for array in runtime.arrays_left_running)
    log.warning(
        "in use and left running: %s; other nodes will wait for this one, and may have it "
        "fenced, unless mdclusterd is started again",
        names,
    )


def _log_reload_error(error: ConfigError) -> None:
    for text in str(error).splitlines():
        log.error("not reloaded: %s", text)
