"""The daemon's life cycle: start-up, reload and shutdown.

Start-up acquires the state directory, journal, watchdog, md driver, process lock, core, members,
mesh, control socket and mdstat copy. Shutdown releases them in reverse order. A free process lock
tells other nodes that no write of this incarnation can still land, so the lock is kept while I/O
is in flight. Likewise, the watchdog stays armed unless this host can no longer write to an array.
"""

import asyncio
import contextlib
import dataclasses
import logging
import secrets
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from mdcluster.config.address import Address
from mdcluster.config.clusterips import ClusterFile, NodeLine, find_self, load_cluster_file
from mdcluster.config.errors import ConfigError, IdentityError
from mdcluster.config.flat_settings import changed_keys
from mdcluster.config.identity import StateLock, finalize_identity, load_or_create
from mdcluster.config.keystore import KeyPair, load_key_pair
from mdcluster.config.settings import Settings
from mdcluster.control.access import group_id
from mdcluster.control.arrays import WaitInfo
from mdcluster.control.checkup import Finding, Topic, errors, warnings
from mdcluster.control.server import ControlServer
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import Scope
from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.events import (
    ClusteripsChanged,
    LimitsChanged,
    NodeSpec,
    RestartRequested,
    ShutdownRequested,
    Tick,
    TimingChanged,
)
from mdcluster.core.local.departures import shutdown_extra_ms
from mdcluster.core.model.array import ArrayState, SyncLimits
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.features import FIRST_LEVEL, LEVEL
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.model.waits import WaitCause
from mdcluster.core.node import Node
from mdcluster.core.timing import digest, withhold_after
from mdcluster.core.view import NodeView
from mdcluster.daemon._cpu_demand import watch_cpu_demand
from mdcluster.daemon.checks.bundle import SupportBundle
from mdcluster.daemon.checks.checkup import Configuration, NodeChecker
from mdcluster.daemon.checks.config import configuration_findings
from mdcluster.daemon.fencing import start_fencing
from mdcluster.daemon.keys import key_change_warnings
from mdcluster.daemon.leave_record_writer import write_leave_records
from mdcluster.daemon.mdstat.publisher import MdstatCopy
from mdcluster.daemon.node_verbs import NodeVerbs
from mdcluster.daemon.peers import Peers
from mdcluster.daemon.reloading import reloadable_part
from mdcluster.daemon.resources import lower_priority
from mdcluster.daemon.revocation import Revocations, rekeyed, revoked_in
from mdcluster.daemon.sdnotify import SystemdNotifier
from mdcluster.daemon.sites import report_member_sites
from mdcluster.daemon.timings import current_hello, starting_timing, with_live_timing
from mdcluster.fence.build import check_names
from mdcluster.fence.process import ProcessLock, is_only_daemon
from mdcluster.fence.watchdog import NoWatchdog, Watchdog, configured_watchdog
from mdcluster.handlers.dispatcher import Dispatcher
from mdcluster.handlers.fence_drill import FenceDrill
from mdcluster.handlers.fork_monitor import ForkMonitor
from mdcluster.handlers.health_monitor import HealthMonitor
from mdcluster.handlers.health_samples import HealthSampler
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.proposals import Proposals
from mdcluster.handlers.queries import MeshInfo, Queries
from mdcluster.handlers.shutdown import Shutdown
from mdcluster.md.driver import DriverError, MdDriver
from mdcluster.md.error_gate_driver import ERROR_GATES_LEVEL, ErrorGateDriver
from mdcluster.md.kernel import _helper
from mdcluster.md.open import OpenedDriver, may_lose_bits, open_driver
from mdcluster.members import MemberDisks
from mdcluster.members.discovery.path_cache import PATH_CACHE_FILE
from mdcluster.members.ownership import Ownership
from mdcluster.members.sector_backups import SectorBackups
from mdcluster.mesh.hello import Hello
from mdcluster.requests.requests import RequestBuilder
from mdcluster.runtime import naming, observe
from mdcluster.runtime.change_events import ChangeReporter
from mdcluster.runtime.effects.executor import Executor
from mdcluster.runtime.effects.header_poll import OwnershipWatch
from mdcluster.runtime.effects.local_arrays import LocalArrays
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.runtime.effects.snapshots import LocalSnapshots, inherit_arrays
from mdcluster.runtime.history import History
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.space import SpaceWatch
from mdcluster.runtime.store import StartRecord, Store
from mdcluster.runtime.timed_journal import TimedJournal
from mdcluster.runtime.view_cache import ViewCache
from mdcluster.status.views import states_of
from mdcluster.version import VERSION
from mdcluster.witness.service import WitnessService
from mdcluster.workers import reporting_thread_crashes
from mdcluster.write_gate import WriteGate, boottime_ms

log = logging.getLogger("mdcluster.daemon")

PROTOCOL_VERSIONS = (FIRST_LEVEL, LEVEL)
"""The lowest and highest wire protocol version. See `tests/unit/wire/test_formats.py`."""
CONTROL_SOCKET = "control.sock"
STOP_DEADLINE_S = 5.0
"""How long the core may take to stop cleanly before the daemon exits anyway."""
CLOSE_DEADLINE_S = 5.0
SECTORS_PER_KIB = 2
ANNOUNCED_RESTART_MS = 60_000


@dataclass(frozen=True, slots=True)
class DaemonConfig:
    """This daemon's configuration, from its command line and its configuration files."""

    settings: Settings
    clusterips: Path
    cluster_file: ClusterFile
    own_node: NodeLine
    read_settings: Callable[[], Settings] = Settings
    reset_timing: bool = False
    settings_file: Path | None = None


class Service:
    """One daemon. Call `run` once. Signal handlers call the `request_*` methods."""

    def __init__(self, config: DaemonConfig, notifier: SystemdNotifier) -> None:
        self._config = config
        self._settings = self._loaded_settings = config.settings
        self._notifier = notifier
        self._observer = observe.EventLogger()
        self._stop = asyncio.Event()
        self._runtime: Runtime | None = None
        self._peers: Peers | None = None
        self._reservations: MemberReservations | None = None
        self._restart_requested = False
        self._cpu_is_scarce = False
        self._reload_deferred = False  # True if a SIGHUP arrived during start-up
        self._reloads: set[asyncio.Task[None]] = set()
        self._io_drained = True  # False if device I/O may still be in flight during shutdown

    async def run(self) -> BaseException | None:
        """Run until a stop request or a fatal fault, and return the fault or None.

        If start-up fails, release everything that was acquired and raise MdclusterError.
        """
        async with AsyncExitStack() as owned:
            runtime, view = await self._start(owned)
            self._notifier.notify("READY=1", f"STATUS=node {self._config.own_node.name}")
            telling = asyncio.create_task(self._feed_systemd_watchdog(runtime))
            warning = asyncio.create_task(self._log_config_warnings())
            await self._until_stopped(runtime, view)
            _log_arrays_left_running(runtime, view)
            telling.cancel()
            warning.cancel()
            self._notifier.notify("STOPPING=1")
            return runtime.fault

    def request_stop(self) -> None:
        log.info("shutdown requested")
        self._stop.set()

    def request_restart(self) -> None:
        self._restart_requested = True
        self.request_stop()

    def request_reload(self) -> None:
        """Handle SIGHUP with a reload, which is deferred if start-up has not finished."""
        self._reload_deferred = self._peers is None
        if self._reload_deferred:
            return
        task = asyncio.create_task(self._reload_on_signal())
        self._reloads.add(task)
        task.add_done_callback(self._reloads.discard)

    async def _reload_on_signal(self) -> None:
        with contextlib.suppress(ConfigError):
            await self.prepare_reload()
            self.reload()

    async def prepare_reload(self) -> None:
        """Wait until the keys that clusterips revokes can go safely, or raise ConfigError."""
        try:
            await self._revocations.wait_until_safe(lambda: revoked_in(self._read_files()[1]))
        except ConfigError as error:
            _log_refusal(error)
            raise

    def _read_files(self) -> tuple[Settings, ClusterFile, NodeLine, KeyPair | None]:
        config = self._config
        settings = config.read_settings()
        new = load_cluster_file(config.clusterips)
        check_names(settings, (node.name for node in new.nodes))  # The next start checks this too.
        line = self._find_self(new)
        self._refuse_to_cut_off(new, line)
        key = load_key_pair(self._settings.paths.state_dir, line, config.clusterips)
        return settings, new, line, key

    def reload(self) -> str:
        """Reload clusterips and the settings. Return warnings, such as changes that need a restart.

        If either file is invalid, raise ConfigError and apply neither.
        """
        config = self._config
        try:
            settings, new, line, key = self._read_files()
            assert self._peers is not None
            self._peers.set_key(new, line, config.clusterips, key)
        except ConfigError as error:
            _log_refusal(error)
            raise
        self._settings, self._loaded_settings = reloadable_part(self._settings, settings), settings
        others = changed_keys(self._settings, settings)
        self._fencing.configure(self._settings)
        self._config = dataclasses.replace(config, cluster_file=new, own_node=line)
        assert self._runtime is not None
        self._peers.reload(new, line)
        self._revocations.revoke(revoked_in(new) | rekeyed(config.cluster_file, new))
        self._runtime.feed(ClusteripsChanged(_node_specs(new), new.digest()))
        self._witnesses.configure(settings.quorum)
        self._update_sync_limits()
        if settings.timing.watchdog_ms == self._settings.timing.watchdog_ms:
            self._runtime.feed(TimingChanged(settings.timing))
        log.info("reloaded %s: %d nodes", config.clusterips, len(new.nodes))
        notes = [*self._peers.departure_warnings(), *self._revocations.warnings()]
        if others:
            notes.append(f"restart this daemon to apply the changes to {', '.join(others)}")
        for note in notes:
            log.warning("%s", note)
        return "; ".join(notes)

    def _find_self(self, new: ClusterFile) -> NodeLine:
        """Return this node's line in `new`. Raise ConfigError if its change needs a restart."""
        file, before = self._config.clusterips, self._config.own_node
        line = find_self(new, before.name, ())
        if (line.name, line.addresses) != (before.name, before.addresses):
            raise ConfigError(
                f"{file}: the name or addresses of this node ({line.name}) have changed; restart "
                "its daemon to apply that"
            )
        if line.spectator != before.spectator:  # The local arrays were started for the old role.
            now = "a spectator" if line.spectator else "a voter"
            raise ConfigError(
                f"{file}: this node ({line.name}) is now {now}; restart its daemon to apply that"
            )
        return line

    def _refuse_to_cut_off(self, new: ClusterFile, line: NodeLine) -> None:
        """Raise ConfigError if `new` cuts off a running node, which would then need fencing."""
        assert self._peers is not None
        for name in self._peers.cut_off_by(new, line):
            raise ConfigError(
                f"{self._config.clusterips}: running node {name} would be cut off by its new name "
                "or address; stop its daemon first and start it after the reload"
            )

    # --- Start-up --------------------------------------------------------------------------

    async def _start(self, owned: AsyncExitStack) -> tuple[Runtime, Callable[[], NodeView]]:
        settings = self._settings
        uuid, store, lease_before_ms = self._open_state_dir(owned)
        watchdog = configured_watchdog(settings.fence.watchdog, settings.timing)
        owned.callback(self._close_watchdog, watchdog)
        gate, ownership = WriteGate(), Ownership()
        here_alone = partial(is_only_daemon, settings.paths.lock_dir, uuid)
        opened_driver = open_driver(settings, gate.check, here_alone, ownership.before_write)
        driver, me = opened_driver.driver, Incarnation(uuid, opened_driver.boot_id)
        self._bind_to_process(owned, driver, me)
        owned.callback(gate.close)
        entries = [record.entry for record in store.contents.entries.values()]
        self._refuse_cloned_state(me.node, entries)
        known = [e.state for e in entries if isinstance(e.state, ArrayState)]
        inherited = await inherit_arrays(driver, known)
        self._refuse_unknown_arrays(driver)
        config = self._node_config(me, store, opened_driver, inherited, lambda: disks.is_writing())  # noqa: PLW0108
        node = Node(config, _stored_state(store, lease_before_ms), boottime_ms())
        if isinstance(driver, ErrorGateDriver):
            driver.postpone_gates(
                until=lambda: node.stable_state.cluster.level >= ERROR_GATES_LEVEL
            )
        settings = with_live_timing(settings, node)
        disks: MemberDisks = MemberDisks(
            me.node,
            gate,
            settings.driver.members,
            settings.timing,
            lambda: node.stable_state.entries,
            in_use=lambda: driver.in_use,
            path_cache=settings.paths.state_dir / PATH_CACHE_FILE,
            is_only_daemon=here_alone,
            in_use_by=driver.in_use_by,
            ownership=ownership,
            on_members=node.stable_state.version_on_members,
        )
        owned.push_async_callback(self._write_leave_records, store, disks)
        owned.push_async_callback(self._close_devices, driver, disks)
        journal = TimedJournal(store, str(store.path))
        self._runtime = runtime = self._build_runtime(me, node, gate, journal, watchdog)
        owned.enter_context(reporting_thread_crashes(runtime.broken))
        history = History(settings.paths.state_dir, lambda: node.stable_state.term)
        owned.callback(history.close)
        spectator, saved = self._config.own_node.spectator, SectorBackups(settings.paths.state_dir)
        self._fencing, self._reservations = await start_fencing(
            owned, settings, node, driver, disks.registry, runtime.feed, self._addresses
        )
        executor = Executor(
            driver,
            disks,
            LocalArrays(me, driver, disks, spectator=spectator, known=known, overwritten=saved),
            self._fencing,
            runtime.feed,
            runtime.broken,
            inherited=inherited,
            reservations=self._reservations,
            ownership=self._build_ownership_watch(ownership, driver, disks, node),
        )
        owned.push_async_callback(runtime.close)
        self._driver = driver
        self._revocations = Revocations(
            settings.paths.state_dir, ViewCache(node, runtime), runtime.feed
        )
        node.env.names.update(
            self._revocations.unfenced_names(node.stable_state.running_incarnations)
        )
        self._peers = peers = self._build_peers(runtime, node, store)
        runtime.attach(peers.mesh, executor)
        self._attach_witnesses(owned, runtime, node)
        mdstat = await self._start_serving(
            owned, runtime, node, peers, disks, driver, history, journal
        )
        executor.on_applied = mdstat.on_applied
        # Record the start only now, or a start that keeps failing would flood the history.
        start = store.contents.start.start_count
        observe.notify("daemon_started", {"start": start, "version": VERSION})
        runtime.start()
        self._watch_cpu_demand(owned, driver)
        self._revocations.revoke(revoked_in(self._config.cluster_file))
        for text in self._revocations.warnings():
            log.warning("%s", text)
        if self._reload_deferred:
            self.request_reload()
        self._forget_old_lease_later(runtime, store.contents.start, lease_before_ms)
        log.info(
            "node %s is %s in cluster %s, start %d, incarnation %s",
            self._config.own_node.name,
            me.node,
            settings.cluster_name,
            start,
            me.boot_id,
        )
        return runtime, node.view

    def _bind_to_process(self, owned: AsyncExitStack, driver: MdDriver, me: Incarnation) -> None:
        if driver.outlives_daemon:
            owned.enter_context(_helper.helper_process())
        else:  # Embedded arrays end with this process, so a free lock proves that they are gone.
            owned.callback(
                self._release_process_lock, ProcessLock.acquire(self._settings.paths.lock_dir, me)
            )

    def _build_ownership_watch(
        self, ownership: Ownership, driver: MdDriver, disks: MemberDisks, node: Node
    ) -> OwnershipWatch:
        self._evidence = HealthSampler(driver, disks.registry, node.stable_state.array)
        return OwnershipWatch(
            ownership,
            driver,
            disks.registry,
            node.env.timing.probe_deadline_ms,
            self._evidence,
            lambda: (state.uuid for state in disks.arrays()) if node.election.is_writer else (),
        )

    def _attach_witnesses(self, owned: AsyncExitStack, runtime: Runtime, node: Node) -> None:
        self._witnesses = WitnessService(
            lambda: node.stable_state.cluster, runtime.feed, runtime.broken
        )
        owned.callback(self._witnesses.close)
        runtime.access_witness = self._witnesses.start
        self._witnesses.configure(self._settings.quorum)

    def _open_state_dir(self, owned: AsyncExitStack) -> tuple[NodeId, Store, int]:
        """Lock the state directory. Return the node ID, the journal and the last run's lease."""
        lock = StateLock.acquire(self._settings.paths.state_dir)
        owned.callback(self._release_unless_persisting, lock.release)
        identity = load_or_create(lock)
        store = Store.open(self._settings.paths.state_dir, fresh=identity.new)
        owned.callback(self._release_unless_persisting, store.close)
        if store.torn_warning:
            log.warning("%s", store.torn_warning)
        lease_before_ms = store.previous_lease_ms
        self._record_start(store)
        if identity.new:
            finalize_identity(lock)
        return NodeId(str(identity.node)), store, lease_before_ms

    def _refuse_cloned_state(self, me: NodeId, entries: Iterable[Entry]) -> None:
        """Refuse a state directory cloned from another host, since it would vote as that host."""
        names = {line.name for line in self._config.cluster_file.nodes}
        for entry in entries:
            voter = entry.state.voter(me) if isinstance(entry.state, ClusterState) else None
            if (
                voter is not None
                and voter.name != self._config.own_node.name
                and voter.name in names
            ):
                raise IdentityError(
                    f"{self._settings.paths.state_dir} is a copy of the state directory of node "
                    f"{voter.name}, but this node is {self._config.own_node.name}; move it away so "
                    "that this node gets its own identity"
                )

    def _refuse_unknown_arrays(self, driver: MdDriver) -> None:
        """Refuse to start beside unknown cluster arrays. Other nodes rely on the watchdog to stop
        those arrays, but this daemon does not know them and would keep feeding the watchdog."""
        if driver.strangers and self._settings.fence.watchdog is not None:
            found = ", ".join(driver.strangers)
            raise DriverError(
                f"the kernel runs cluster array {found}, which this node has no record of; "
                "restore the state directory or stop the array (mdadm --stop), or the watchdog "
                "will reset this host"
            )

    def _record_start(self, store: Store) -> None:
        """Count this start in the journal, and store the longer of the old and new lease time."""
        starts = store.contents.start.start_count + 1
        lease_ms = max(store.previous_lease_ms, starting_timing(self._settings, store).lease_ms)
        store.append([StartRecord(starts, lease_ms, store.contents.start.leave_records)])

    def _forget_old_lease_later(self, runtime: Runtime, start: StartRecord, before_ms: int) -> None:
        """Store the new, shorter lease time once any lease acknowledged earlier has expired."""
        timing = self._settings.timing
        if before_ms > timing.lease_ms:
            record = dataclasses.replace(start, lease_ms=timing.lease_ms)
            wait_s = withhold_after(timing, before_ms) / 1000
            asyncio.get_running_loop().call_later(wait_s, runtime.persist, record)

    def _node_config(
        self,
        me: Incarnation,
        store: Store,
        opened: OpenedDriver,
        inherited: tuple[ArrayId, ...],
        has_metadata_write: Callable[[], bool],
    ) -> NodeConfig:
        settings, config, policy = self._settings, self._config, self._settings.policy
        re_adds = policy.auto_re_add or policy.re_add_after_site_loss
        return NodeConfig(
            me,
            config.own_node.name,
            starting_timing(settings, store),
            secrets.randbits(64),
            cluster_name=settings.cluster_name,
            version=VERSION,
            configured_timing=settings.timing,
            reset_timing=config.reset_timing,
            local_fault=policy.local_fault,
            serial_suspend=opened.driver.serial_holds,
            arrays_outlive_daemon=opened.driver.outlives_daemon,
            inherited=inherited,
            may_lose_bits=may_lose_bits,
            has_metadata_write=has_metadata_write,
            node_specs=_node_specs(config.cluster_file),
            clusterips_digest=config.cluster_file.digest(),
            spectator=config.own_node.spectator,
            limits=_sync_limits(settings),
            degraded_wait_ms=policy.degraded_wait_ms,
            path_retry_ms=policy.path_retry_ms if opened.has_error_gates else None,
            re_add_delay_ms=policy.re_add_delay_ms if re_adds else None,
            re_add_only_after_site_loss=not policy.auto_re_add,
        )

    def _build_runtime(
        self,
        me: Incarnation,
        node: Node,
        gate: WriteGate,
        journal: TimedJournal,
        watchdog: Watchdog | NoWatchdog,
    ) -> Runtime:
        timing = self._settings.timing
        runtime = Runtime(
            me,
            node,
            gate,
            journal,
            retry_min_ms=timing.retry_min_ms,
            retry_max_ms=timing.retry_max_ms,
            write_deadline_ms=timing.write_deadline_ms,
            stalled_ms=timing.suspect_ms,
            watchdog=watchdog,
        )
        runtime.cluster_uuid = node.stable_state.cluster.uuid
        return runtime

    def _build_peers(self, runtime: Runtime, node: Node, store: Store) -> Peers:
        config, me = self._config, runtime.me
        hello = Hello(
            cluster=self._settings.cluster_name,
            node=me.node,
            name=config.own_node.name,
            boot_id=me.boot_id,
            boot_count=store.contents.start.start_count,
            versions=PROTOCOL_VERSIONS,
            voters_digest=config.cluster_file.digest(),
            timing_digest=digest(self._settings.timing),
            cluster_uuid=runtime.cluster_uuid,
        )
        self._observer.set_node_name(me.node, config.own_node.name)

        def met(peer: NodeId, name: str) -> None:
            self._observer.set_node_name(peer, name)
            self._revocations.on_connected(name)

        current = partial(current_hello, node)
        key = load_key_pair(self._settings.paths.state_dir, config.own_node, config.clusterips)
        peers = Peers(
            current(hello), config.cluster_file, config.own_node, runtime, node.view, met, key
        )
        runtime.on_cluster_stored = partial(peers.update_hello, current)
        return peers

    async def _start_serving(
        self,
        owned: AsyncExitStack,
        runtime: Runtime,
        node: Node,
        peers: Peers,
        disks: MemberDisks,
        driver: MdDriver,
        history: History,
        journal: TimedJournal,
    ) -> MdstatCopy:
        """Start the mesh and the control socket, and with them all input from outside the node."""
        paths, view = self._settings.paths, ViewCache(node, runtime)
        forks, space = ForkMonitor(disks.forks), SpaceWatch(paths.state_dir)
        snapshots, scope = LocalSnapshots(driver, disks, view), Scope(self._settings.policy.stop)
        access = NodeAccess(runtime, node.view, view, driver, disks.registry, scope)
        monitor = HealthMonitor(
            access,
            peers.mesh.links,
            lambda name: (*journal.waiting(name), *space.waiting(name)),
            self._evidence,
            forks,
        )
        runtime.wait_exchange.local_waits = monitor.local_waits
        mesh = MeshInfo(peers.mesh.links, self._spectators, self._add_mesh_status)
        queries = Queries(access, monitor, mesh, snapshots, forks)
        mdstat: MdstatCopy = MdstatCopy(
            paths.run_dir,
            lambda: queries.mdstat_rows(mdstat.unreported_states),
            self._settings.mdstat.bind,
            has_error_gates=self._settings.driver.kind == "kernel",
        )
        builder = RequestBuilder(
            disks, view, scope=scope, detector=disks.forks, sites=lambda: self._settings.sites
        )
        proposals = Proposals(access, builder, mdstat.show, snapshots, forks)
        shutdown = Shutdown(runtime.wait_exchange, view, driver, self.request_stop)
        node_verbs = NodeVerbs(
            runtime.remote,
            view,
            NodeChecker(self._configuration, view, disks.registry, self._live_findings),
            SupportBundle(self._configuration, queries.metrics_snapshot, history.entries_after),
            FenceDrill(runtime.remote, node.view, self._fencing.stall_ms, runtime.fall_silent),
            driver,
            self._set_speed,
        )
        handler = Dispatcher(
            access, queries, monitor, proposals, node_verbs, history.entries_after, self, shutdown
        )
        entries = node.stable_state.entries.values()
        names = partial(naming.commit_names, node, disks.registry)
        runtime.on_commit = ChangeReporter(
            entries, names, partial(naming.names_by_boot_id, node, runtime)
        ).on_commit
        read_gid = group_id(self._settings.control.read_group)
        server = ControlServer(paths.run_dir / CONTROL_SOCKET, handler.handle, read_gid=read_gid)
        name = self._config.own_node.name
        self._streams = tuple(
            observe.EventStream(sink, name, partial(naming.name_of, node))
            for sink in (server, history)
        )
        if listen := self._settings.metrics.listen:
            from mdcluster.daemon.metrics import start_metrics  # noqa: PLC0415 - costs memory

            start_metrics(owned, listen, node, runtime, queries, journal, driver)
        await peers.mesh.start()
        owned.push_async_callback(peers.stop)
        await server.start()
        owned.push_async_callback(server.close)
        keeping = asyncio.create_task(mdstat.run())
        owned.push_async_callback(mdstat.close)
        owned.callback(keeping.cancel)
        owned.callback(asyncio.create_task(forks.run()).cancel)
        owned.callback(asyncio.create_task(space.run()).cancel)
        owned.callback(asyncio.create_task(self._evidence.rescan()).cancel)
        owned.callback(asyncio.create_task(monitor.run()).cancel)
        sites = report_member_sites(lambda: self._settings.sites, disks, runtime.feed)
        owned.callback(asyncio.create_task(sites).cancel)
        return mdstat

    def _configuration(self) -> Configuration:
        config = self._config
        return Configuration(
            self._settings,
            self._loaded_settings,
            config.cluster_file,
            config.settings_file,
            config.clusterips,
            config.read_settings,
        )

    def _live_findings(self) -> list[Finding]:
        assert self._peers is not None
        of_keys = (*key_change_warnings(self._peers.mesh.roster), *self._peers.departure_warnings())
        return [
            *warnings(Topic.KEYS, *of_keys, *self._revocations.warnings()),
            *errors(Topic.FENCING, *self._reservation_problems()),
        ]

    def _reservation_problems(self) -> list[str]:
        problems = self._reservations.problems.values() if self._reservations else ()
        return [f"reservations cannot fence: {why}" for why in sorted(problems)]

    def _set_speed(self, speed_kib: int | None) -> None:
        resync = self._loaded_settings.resync
        if speed_kib is not None:
            resync = dataclasses.replace(resync, speed_max_kib=speed_kib)
        self._settings = dataclasses.replace(self._settings, resync=resync)
        self._update_sync_limits()

    def _watch_cpu_demand(self, owned: AsyncExitStack, driver: MdDriver) -> None:
        def on_change(is_scarce: bool) -> None:
            self._cpu_is_scarce = is_scarce
            self._update_sync_limits()

        if driver.outlives_daemon:
            owned.callback(asyncio.create_task(watch_cpu_demand(on_change)).cancel)

    def _update_sync_limits(self) -> None:
        assert self._runtime is not None
        limits = dataclasses.replace(
            _sync_limits(self._settings), cpu_is_scarce=self._cpu_is_scarce
        )
        self._runtime.feed(LimitsChanged(limits))

    def _add_mesh_status(self, status: ClusterStatus) -> ClusterStatus:
        assert self._peers is not None
        status = self._peers.add_mesh_status(status)
        sites = {line.name: line.site for line in self._config.cluster_file.nodes}
        risks = (*self._revocations.warnings(), *self._reservation_problems())
        return status._replace(
            nodes=tuple(node._replace(site=sites.get(node.name, "")) for node in status.nodes),
            warnings=(*status.warnings, *risks),
            problems=tuple(WaitInfo(status.node, text, 0, WaitCause.FENCING) for text in risks),
        )

    def _addresses(self, name: str) -> list[Address]:
        return [a for x in self._config.cluster_file.nodes if x.name == name for a in x.addresses]

    def _spectators(self) -> frozenset[str]:
        return frozenset(line.name for line in self._config.cluster_file.nodes if line.spectator)

    # --- Shutdown --------------------------------------------------------------------------

    async def _until_stopped(self, runtime: Runtime, view: Callable[[], NodeView]) -> None:
        """Wait until the core ends, or until the deadline that follows a stop request."""
        asked = asyncio.create_task(self._stop.wait())
        ended = asyncio.create_task(runtime.ended.wait())
        await asyncio.wait([asked, ended], return_when=asyncio.FIRST_COMPLETED)
        asked.cancel()
        for task in self._reloads:
            task.cancel()
        deadline_s = STOP_DEADLINE_S
        if not runtime.ended.is_set():
            assert self._peers is not None
            await self._revocations.before_stop(self._config.clusterips, self._peers, self._driver)
            deadline_s += shutdown_extra_ms(len(view().states)) / 1000
            if self._restart_requested:
                runtime.feed(RestartRequested(ANNOUNCED_RESTART_MS))
            runtime.feed(ShutdownRequested())
            await asyncio.wait([ended], timeout=deadline_s)
        ended.cancel()
        if not runtime.ended.is_set():
            log.warning("clean shutdown did not finish within %g s; exiting anyway", deadline_s)
        elif runtime.fault is None:
            log.info("stopped cleanly")

    async def _close_devices(self, driver: MdDriver, disks: MemberDisks) -> None:
        """Disconnect the driver's clients, and wait until no device I/O is in flight."""
        self._io_drained = False
        try:
            async with asyncio.timeout(CLOSE_DEADLINE_S):
                await driver.close()
                await disks.workers.idle()
            self._io_drained = True
        except TimeoutError:
            log.error(
                "I/O to a device has not completed within %g s; keeping the process lock until "
                "exit",
                CLOSE_DEADLINE_S,
            )

    async def _write_leave_records(self, store: Store, disks: MemberDisks) -> None:
        runtime = self._runtime
        if (
            runtime is not None
            and runtime.leave_records
            and self._io_drained
            and not runtime.persisting
        ):
            await write_leave_records(runtime.leave_records, store, disks)

    def _close_watchdog(self, watchdog: Watchdog | NoWatchdog) -> None:
        """Disarm the watchdog only if this host can no longer write. Embedded arrays end with their
        last I/O, but kernel arrays keep running unless the core reports that none is left."""
        ended = self._settings.driver.kind == "embedded" or watchdog.may_disarm
        watchdog.close(stop=self._io_drained and ended)

    def _release_unless_persisting(self, release: Callable[[], None]) -> None:
        """Call `release` unless a journal write is still in flight. That write could corrupt the
        journal of a new daemon, so the state directory must stay locked."""
        if self._runtime is None or not self._runtime.persisting:
            release()

    def _release_process_lock(self, process_lock: ProcessLock) -> None:
        if self._io_drained:
            process_lock.release()

    async def _log_config_warnings(self) -> None:
        """Log the warnings of `mdclusterd --check`, since not every administrator runs it."""
        config = self._config
        found = configuration_findings(
            self._settings, config.cluster_file, config.settings_file, config.clusterips
        )
        for finding in await asyncio.to_thread(lower_priority()(lambda: [*found])):
            log.warning("%s", finding.text)

    async def _feed_systemd_watchdog(self, runtime: Runtime) -> None:
        """Feed systemd's watchdog as long as the core still processes events.

        A `Tick` forces a step, because an isolated non-voter has no events of its own.
        """
        if not self._notifier.watchdog_s:
            return
        while True:
            steps = runtime.steps
            runtime.feed(Tick())
            if runtime.steps != steps:
                self._notifier.notify("WATCHDOG=1")
            await asyncio.sleep(self._notifier.watchdog_s / 3)


def _log_arrays_left_running(runtime: Runtime, view: Callable[[], NodeView]) -> None:
    if not runtime.left_running:
        return
    known = {state.uuid: state.name for state in states_of(view())}
    names = ", ".join(known.get(array, array) for array in runtime.left_running)
    log.warning(
        "in use and left running: %s; other nodes will wait for this one, and may have it "
        "fenced, unless mdclusterd is started again",
        names,
    )


def _log_refusal(error: ConfigError) -> None:
    for text in str(error).splitlines():
        log.error("not reloaded: %s", text)


def _node_specs(file: ClusterFile) -> tuple[NodeSpec, ...]:
    return tuple(NodeSpec(x.name, x.spectator, x.priority, x.site, x.preferred) for x in file.nodes)


def _sync_limits(settings: Settings) -> SyncLimits:
    resync = settings.resync
    low = resync.window_min_kib * SECTORS_PER_KIB
    high = resync.window_max_kib * SECTORS_PER_KIB
    start = min(max(SyncLimits().window_start_sectors, low), high)
    return SyncLimits(low, high, start, resync.speed_max_kib, resync.repair_after_crash)


def _stored_state(store: Store, lease_before_ms: int) -> StoredState:
    state = store.contents
    entries = [record.entry for record in state.entries.values()]
    starts, leave_records = state.start.start_count, state.start.leave_records
    return StoredState(
        state.hard_state, entries, state.on_members, starts, lease_before_ms, leave_records
    )
