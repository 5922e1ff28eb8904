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
from mdcluster.config.identity import StateLock, keep, load_or_create
from mdcluster.config.keystore import KeyPair, load_key_pair
from mdcluster.config.listing import changed_keys
from mdcluster.config.settings import Policy, Settings
from mdcluster.control.access import group_id
from mdcluster.control.arrays import Waiting
from mdcluster.control.checkup import Finding, Topic, errors, warnings
from mdcluster.control.server import ControlServer
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import Scope
from mdcluster.core.events import (
    LimitsChanged,
    Line,
    LinesChanged,
    RestartAsked,
    ShutdownAsked,
    Tick,
    TimingChanged,
)
from mdcluster.core.features import FIRST_LEVEL, LEVEL
from mdcluster.core.local.departures import shutdown_extra_ms
from mdcluster.core.model import (
    ArrayId,
    ArrayState,
    ClusterState,
    Entry,
    Life,
    NodeId,
    SyncLimits,
)
from mdcluster.core.node import Node
from mdcluster.core.timing import digest, withhold_after
from mdcluster.core.view import NodeView
from mdcluster.core.waits import Cause
from mdcluster.daemon._cpu_demand import watch_cpu_demand
from mdcluster.daemon.bundle import Bundle
from mdcluster.daemon.checkup import Configuration, Examiner
from mdcluster.daemon.departures import record_departures
from mdcluster.daemon.fencing import start_fencing
from mdcluster.daemon.findings import configuration_findings
from mdcluster.daemon.keys import key_change_warnings
from mdcluster.daemon.mdstat import MdstatCopy
from mdcluster.daemon.node_verbs import NodeVerbs
from mdcluster.daemon.peers import Peers
from mdcluster.daemon.reloading import reloadable_part
from mdcluster.daemon.resources import in_background
from mdcluster.daemon.revocation import Revocations, rekeyed, revoked_in
from mdcluster.daemon.sdnotify import SystemdNotifier
from mdcluster.daemon.sites import report_member_sites
from mdcluster.daemon.timings import current_hello, starting_timing, with_live_timing
from mdcluster.fence.build import check_names
from mdcluster.fence.process import ProcessLock, alone
from mdcluster.fence.watchdog import NoWatchdog, Watchdog, watchdog_of
from mdcluster.gate import Gate, boottime_ms
from mdcluster.md.driver import DriverError, MdDriver
from mdcluster.md.gated import GATES_LEVEL, GatedDriver
from mdcluster.md.kernel import _helper
from mdcluster.md.open import may_lose_bits, open_md
from mdcluster.members import Members
from mdcluster.members.overwritten import OverwrittenSectors
from mdcluster.members.ownership import Ownership
from mdcluster.members.places import PLACES
from mdcluster.mesh.hello import Hello
from mdcluster.requests import Requests
from mdcluster.requests.views import states_of
from mdcluster.runtime import naming, observe
from mdcluster.runtime.changes import Changes
from mdcluster.runtime.drill import Drill
from mdcluster.runtime.evidence import Evidence
from mdcluster.runtime.executor import Executor
from mdcluster.runtime.forks import ForkMonitor
from mdcluster.runtime.handler import Handler, Surroundings
from mdcluster.runtime.history import History
from mdcluster.runtime.latency import TimedJournal
from mdcluster.runtime.local import LocalArrays
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.ownership import OwnershipWatch
from mdcluster.runtime.reserving import Reserving
from mdcluster.runtime.shutdown import Shutdown
from mdcluster.runtime.snapshots import LocalSnapshots, inherit_arrays
from mdcluster.runtime.space import SpaceWatch
from mdcluster.runtime.store import StartRecord, Store
from mdcluster.runtime.view_cache import ViewCache
from mdcluster.version import VERSION
from mdcluster.witness.service import Witnesses
from mdcluster.workers import told_of_threads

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
class Place:
    """This daemon's configuration, from its command line and its configuration files."""

    settings: Settings
    clusterips: Path
    cluster_file: ClusterFile
    line: NodeLine
    read_settings: Callable[[], Settings] = Settings
    reset_timing: bool = False
    settings_file: Path | None = None


class Service:
    """One daemon. Call `run` once. Signal handlers call `ask_stop`, `ask_restart` and `hang_up`."""

    def __init__(self, place: Place, notifier: SystemdNotifier) -> None:
        self._place = place
        self._settings = self._loaded = place.settings
        self._notifier = notifier
        self._observer = observe.Log()
        self._stop = asyncio.Event()
        self._runtime: Runtime | None = None
        self._peers: Peers | None = None
        self._reserving: Reserving | None = None
        self._restarts = False
        self._cpu_is_scarce = False
        self._hung_up = False  # True if a SIGHUP arrived during start-up
        self._reloads: set[asyncio.Task[None]] = set()
        self._quiet = True  # False if device I/O may still be in flight during shutdown

    async def run(self) -> BaseException | None:
        """Run until a stop request or a fatal fault, and return the fault or None.

        If start-up fails, release everything that was acquired and raise MdclusterError.
        """
        async with AsyncExitStack() as owned:
            runtime, view = await self._start(owned)
            self._notifier.tell("READY=1", f"STATUS=node {self._place.line.name}")
            telling = asyncio.create_task(self._tell_systemd(runtime))
            warning = asyncio.create_task(self._warn())
            await self._until_stopped(runtime, view)
            _tell_left_running(runtime, view)
            telling.cancel()
            warning.cancel()
            self._notifier.tell("STOPPING=1")
            return runtime.fault

    def ask_stop(self) -> None:
        log.info("shutdown requested")
        self._stop.set()

    def ask_restart(self) -> None:
        self._restarts = True
        self.ask_stop()

    def hang_up(self) -> None:
        """Handle SIGHUP with a reload, which is deferred if start-up has not finished."""
        self._hung_up = self._peers is None
        if self._hung_up:
            return
        task = asyncio.create_task(self._reload_on_signal())
        self._reloads.add(task)
        task.add_done_callback(self._reloads.discard)

    async def _reload_on_signal(self) -> None:
        with contextlib.suppress(ConfigError):
            await self._prepare_reload()
            self.reload()

    async def _prepare_reload(self) -> None:
        """Wait until the keys that clusterips revokes can go safely, or raise ConfigError."""
        try:
            await self._revocations.make_safe(lambda: revoked_in(self._read_files()[1]))
        except ConfigError as error:
            _log_refusal(error)
            raise

    def _read_files(self) -> tuple[Settings, ClusterFile, NodeLine, KeyPair | None]:
        place = self._place
        settings = place.read_settings()
        new = load_cluster_file(place.clusterips)
        check_names(settings, (node.name for node in new.nodes))  # The next start checks this too.
        line = self._find_self(new)
        self._refuse_to_cut_off(new, line)
        key = load_key_pair(self._settings.paths.state_dir, line, place.clusterips)
        return settings, new, line, key

    def reload(self) -> str:
        """Reload clusterips and the settings. Return warnings, such as changes that need a restart.

        If either file is invalid, raise ConfigError and apply neither.
        """
        place = self._place
        try:
            settings, new, line, key = self._read_files()
            assert self._peers is not None
            self._peers.set_key(new, line, place.clusterips, key)
        except ConfigError as error:
            _log_refusal(error)
            raise
        self._settings, self._loaded = reloadable_part(self._settings, settings), settings
        others = changed_keys(self._settings, settings)
        self._fencing.configure(self._settings)
        self._place = dataclasses.replace(place, cluster_file=new, line=line)
        assert self._runtime is not None
        self._peers.change(new, line)
        self._revocations.revoke(revoked_in(new) | rekeyed(place.cluster_file, new))
        self._runtime.feed(LinesChanged(_core_lines(new), new.digest()))
        self._witnesses.configure(settings.quorum)
        self._tell_limits()
        if settings.timing.watchdog_ms == self._settings.timing.watchdog_ms:
            self._runtime.feed(TimingChanged(settings.timing))
        log.info("reloaded %s: %d nodes", place.clusterips, len(new.nodes))
        notes = [*self._peers.departure_warnings(), *self._revocations.warnings()]
        if others:
            notes.append(f"restart this daemon to apply the changes to {', '.join(others)}")
        for note in notes:
            log.warning("%s", note)
        return "; ".join(notes)

    def _find_self(self, new: ClusterFile) -> NodeLine:
        """Return this node's line in `new`. Raise ConfigError if its change needs a restart."""
        file, before = self._place.clusterips, self._place.line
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
                f"{self._place.clusterips}: running node {name} would be cut off by its new name "
                "or address; stop its daemon first and start it after the reload"
            )

    # --- Start-up --------------------------------------------------------------------------

    async def _start(self, owned: AsyncExitStack) -> tuple[Runtime, Callable[[], NodeView]]:
        settings = self._settings
        uuid, store, lease_before_ms = self._take_state(owned)
        watchdog = watchdog_of(settings.fence.watchdog, settings.timing)
        owned.callback(self._close_watchdog, watchdog)
        gate, ownership = Gate(), Ownership()
        here_alone = partial(alone, settings.paths.lock_dir, uuid)
        md = open_md(settings, gate.check, here_alone, ownership.before_write)
        driver, me = md.driver, Life(uuid, md.boot_id)
        self._bind_to_process(owned, driver, me)
        owned.callback(gate.shut)
        entries = [record.entry for record in store.memory.entries.values()]
        self._refuse_copy(me.node, entries)
        known = [e.state for e in entries if isinstance(e.state, ArrayState)]
        inherited = await inherit_arrays(driver, known)
        self._refuse_strangers(driver)
        node = self._core(me, store, lease_before_ms, driver, inherited)
        _prepare_gates(node, driver, settings.policy.path_retry_ms if md.gated else None)
        _prepare_re_adds(node, settings.policy)
        settings = with_live_timing(settings, node)
        members = Members(
            me.node,
            gate,
            settings.driver.members,
            settings.timing,
            lambda: node.ledger.entries,
            in_use=lambda: driver.in_use,
            places=settings.paths.state_dir / PLACES,
            alone=here_alone,
            in_use_by=driver.in_use_by,
            ownership=ownership,
            projected=node.ledger.projected_at,
        )
        node.env.may_lose_bits, node.env.has_metadata_write = may_lose_bits, members.is_writing
        owned.push_async_callback(self._record_departures, store, members)
        owned.push_async_callback(self._close_devices, driver, members)
        journal = TimedJournal(store, str(store.path))
        self._runtime = runtime = self._runtime_of(me, node, gate, journal, watchdog)
        owned.enter_context(told_of_threads(runtime.broken))
        history = History(settings.paths.state_dir, lambda: node.ledger.term)
        owned.callback(history.close)
        spectator, saved = self._place.line.spectator, OverwrittenSectors(settings.paths.state_dir)
        self._fencing, self._reserving = await start_fencing(
            owned, settings, node, driver, members.registry, runtime.feed, self._addresses
        )
        executor = Executor(
            driver,
            members,
            LocalArrays(me, driver, members, spectator=spectator, known=known, overwritten=saved),
            self._fencing,
            runtime.feed,
            runtime.broken,
            inherited=inherited,
            reserving=self._reserving,
            ownership=self._member_poll(ownership, driver, members, node),
        )
        owned.push_async_callback(runtime.close)
        self._driver = driver
        self._revocations = Revocations(
            settings.paths.state_dir, ViewCache(node, runtime), runtime.feed
        )
        node.env.names.update(self._revocations.listed_names(node.ledger.runners))
        self._peers = peers = self._peers_of(runtime, node, store)
        runtime.attach(peers.mesh, executor)
        self._attach_witnesses(owned, runtime, node)
        mdstat = await self._open_doors(
            owned, runtime, node, peers, members, driver, history, journal
        )
        executor.on_applied = mdstat.applied
        # Record the start only now, or a start that keeps failing would flood the history.
        start = store.memory.start.starts
        observe.tell("daemon_started", {"start": start, "version": VERSION})
        runtime.start()
        self._watch_cpu_demand(owned, driver)
        self._revocations.revoke(revoked_in(self._place.cluster_file))
        for text in self._revocations.warnings():
            log.warning("%s", text)
        if self._hung_up:
            self.hang_up()
        self._forget_old_lease_later(runtime, store.memory.start, lease_before_ms)
        log.info(
            "node %s is %s in cluster %s, start %d, incarnation %s",
            self._place.line.name,
            me.node,
            settings.cluster_name,
            start,
            me.boot_id,
        )
        return runtime, node.view

    def _bind_to_process(self, owned: AsyncExitStack, driver: MdDriver, me: Life) -> None:
        if driver.outlives_daemon:
            owned.enter_context(_helper.running())
        else:  # Embedded arrays end with this process, so a free lock proves that they are gone.
            owned.callback(self._release, ProcessLock.hold(self._settings.paths.lock_dir, me))

    def _member_poll(
        self, ownership: Ownership, driver: MdDriver, members: Members, node: Node
    ) -> OwnershipWatch:
        self._evidence = Evidence(driver, members.registry, node.ledger.array)
        return OwnershipWatch(
            ownership,
            driver,
            members.registry,
            node.env.timing.probe_deadline_ms,
            self._evidence,
            lambda: (state.uuid for state in members.arrays()) if node.election.is_writer else (),
        )

    def _attach_witnesses(self, owned: AsyncExitStack, runtime: Runtime, node: Node) -> None:
        self._witnesses = Witnesses(lambda: node.ledger.cluster, runtime.feed, runtime.broken)
        owned.callback(self._witnesses.close)
        runtime.access_witness = self._witnesses.start
        self._witnesses.configure(self._settings.quorum)

    def _take_state(self, owned: AsyncExitStack) -> tuple[NodeId, Store, int]:
        """Lock the state directory. Return the node ID, the journal and the last run's lease."""
        lock = StateLock.acquire(self._settings.paths.state_dir)
        owned.callback(self._unless_persisting, lock.release)
        identity = load_or_create(lock)
        store = Store.open(self._settings.paths.state_dir, fresh=identity.new)
        owned.callback(self._unless_persisting, store.close)
        if store.torn:
            log.warning("%s", store.torn)
        lease_before_ms = store.lease_before_ms
        self._enter_start(store)
        if identity.new:
            keep(lock)
        return NodeId(str(identity.node)), store, lease_before_ms

    def _refuse_copy(self, me: NodeId, entries: Iterable[Entry]) -> None:
        """Refuse a state directory cloned from another host, since it would vote as that host."""
        names = {line.name for line in self._place.cluster_file.nodes}
        for entry in entries:
            voter = entry.state.voter(me) if isinstance(entry.state, ClusterState) else None
            if voter is not None and voter.name != self._place.line.name and voter.name in names:
                raise IdentityError(
                    f"{self._settings.paths.state_dir} is a copy of the state directory of node "
                    f"{voter.name}, but this node is {self._place.line.name}; move it away so "
                    "that this node gets its own identity"
                )

    def _refuse_strangers(self, driver: MdDriver) -> None:
        """Refuse to start beside unknown cluster arrays. Other nodes rely on the watchdog to stop
        those arrays, but this daemon does not know them and would keep feeding the watchdog."""
        if driver.strangers and self._settings.fence.watchdog is not None:
            found = ", ".join(driver.strangers)
            raise DriverError(
                f"the kernel runs cluster array {found}, which this node has no record of; "
                "restore the state directory or stop the array (mdadm --stop), or the watchdog "
                "will reset this host"
            )

    def _enter_start(self, store: Store) -> None:
        """Count this start in the journal, and store the longer of the old and new lease time."""
        starts = store.memory.start.starts + 1
        lease_ms = max(store.lease_before_ms, starting_timing(self._settings, store).lease_ms)
        store.append([StartRecord(starts, lease_ms, store.memory.start.left)])

    def _forget_old_lease_later(self, runtime: Runtime, start: StartRecord, before_ms: int) -> None:
        """Store the new, shorter lease time once any lease acknowledged earlier has expired."""
        timing = self._settings.timing
        if before_ms > timing.lease_ms:
            record = dataclasses.replace(start, lease_ms=timing.lease_ms)
            wait_s = withhold_after(timing, before_ms) / 1000
            asyncio.get_running_loop().call_later(wait_s, runtime.remember, record)

    def _core(
        self,
        me: Life,
        store: Store,
        lease_before_ms: int,
        driver: MdDriver,
        inherited: tuple[ArrayId, ...],
    ) -> Node:
        settings, place, memory = self._settings, self._place, store.memory
        return Node(
            me,
            place.line.name,
            starting_timing(settings, store),
            _core_lines(place.cluster_file),
            place.cluster_file.digest(),
            secrets.randbits(64),
            spectator=place.line.spectator,
            promise=memory.promise,
            entries=[record.entry for record in memory.entries.values()],
            projected=memory.projected,
            cluster_name=settings.cluster_name,
            now_ms=boottime_ms(),
            local_fault=settings.policy.local_fault,
            degraded_wait_ms=settings.policy.degraded_wait_ms,
            limits=_sync_limits(settings),
            lease_before_ms=lease_before_ms,
            serial_holds=driver.serial_holds,
            start=memory.start.starts,
            inherited=inherited,
            outlives=driver.outlives_daemon,
            configured_timing=settings.timing,
            reset_timing=place.reset_timing,
            version=VERSION,
            left=memory.start.left,
        )

    def _runtime_of(
        self,
        me: Life,
        node: Node,
        gate: Gate,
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
        runtime.formed = node.ledger.cluster.uuid
        return runtime

    def _peers_of(self, runtime: Runtime, node: Node, store: Store) -> Peers:
        place, me = self._place, runtime.me
        hello = Hello(
            cluster=self._settings.cluster_name,
            node=me.node,
            name=place.line.name,
            boot_id=me.boot_id,
            boot_count=store.memory.start.starts,
            versions=PROTOCOL_VERSIONS,
            voters_digest=place.cluster_file.digest(),
            timing_digest=digest(self._settings.timing),
            formed=runtime.formed,
        )
        self._observer.name(me.node, place.line.name)

        def met(peer: NodeId, name: str) -> None:
            self._observer.name(peer, name)
            self._revocations.connected(name)

        current = partial(current_hello, node)
        key = load_key_pair(self._settings.paths.state_dir, place.line, place.clusterips)
        peers = Peers(current(hello), place.cluster_file, place.line, runtime, node.view, met, key)
        runtime.on_cluster = partial(peers.amend, current)
        return peers

    async def _open_doors(
        self,
        owned: AsyncExitStack,
        runtime: Runtime,
        node: Node,
        peers: Peers,
        members: Members,
        driver: MdDriver,
        history: History,
        journal: TimedJournal,
    ) -> MdstatCopy:
        """Start the mesh and the control socket, and with them all input from outside the node."""
        paths, view = self._settings.paths, ViewCache(node, runtime)
        handler: Handler  # The handler and the mdstat copy refer to each other.
        mdstat: MdstatCopy = MdstatCopy(
            paths.run_dir,
            lambda: handler.mdstat(mdstat.unreported),
            self._settings.mdstat.bind,
            gated=self._settings.driver.kind == "kernel",
        )
        forks, space = ForkMonitor(members.forks), SpaceWatch(paths.state_dir)
        around = Surroundings(
            driver,
            members.registry,
            links=peers.mesh.links,
            spectators=self._spectators,
            reload=self.reload,
            history=history.after,
            shown=mdstat.show,
            with_mesh=self._with_mesh,
            prepare_reload=self._prepare_reload,
            snapshots=LocalSnapshots(driver, members, view),
            forks=forks,
            evidence=self._evidence,
            shutdown=Shutdown(runtime.inquiry, view, driver, self.ask_stop),
            version=VERSION,
        )
        handler = Handler(
            runtime,
            node.view,
            Requests(
                members,
                view,
                scope=Scope(self._settings.policy.stop),
                forks=members.forks,
                sites=lambda: self._settings.sites,
            ),
            around,
            view,
            lambda name: (*journal.waiting(name), *space.waiting(name)),
        )
        runtime.inquiry.local_waits = handler.local_waits
        handler.node_verbs = NodeVerbs(
            runtime.remote,
            view,
            Examiner(self._configuration, view, members.registry, self._findings_now),
            Bundle(self._configuration, handler.snapshot, history.after),
            Drill(runtime.remote, node.view, self._fencing.stall_ms, runtime.fall_silent),
            driver,
            self._set_speed,
        )
        entries = node.ledger.entries.values()
        names = partial(naming.commit_names, node, members.registry)
        runtime.on_commit = Changes(entries, names, partial(naming.boots, node, runtime)).take
        read_gid = group_id(self._settings.control.read_group)
        server = ControlServer(paths.run_dir / CONTROL_SOCKET, handler.handle, read_gid=read_gid)
        name = self._place.line.name
        self._streams = tuple(
            observe.EventStream(sink, name, partial(naming.name_of, node))
            for sink in (server, history)
        )
        if listen := self._settings.metrics.listen:
            from mdcluster.daemon.metrics import start_metrics  # noqa: PLC0415 - costs memory

            start_metrics(owned, listen, node, runtime, handler, journal, driver)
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
        owned.callback(asyncio.create_task(handler.watch_health()).cancel)
        sites = report_member_sites(lambda: self._settings.sites, members, runtime.feed)
        owned.callback(asyncio.create_task(sites).cancel)
        return mdstat

    def _configuration(self) -> Configuration:
        place = self._place
        return Configuration(
            self._settings,
            self._loaded,
            place.cluster_file,
            place.settings_file,
            place.clusterips,
            place.read_settings,
        )

    def _findings_now(self) -> list[Finding]:
        assert self._peers is not None
        of_keys = (*key_change_warnings(self._peers.mesh.roster), *self._peers.departure_warnings())
        return [
            *warnings(Topic.KEYS, *of_keys, *self._revocations.warnings()),
            *errors(Topic.FENCING, *self._reservation_problems()),
        ]

    def _reservation_problems(self) -> list[str]:
        problems = self._reserving.problems.values() if self._reserving else ()
        return [f"reservations cannot fence: {why}" for why in sorted(problems)]

    def _set_speed(self, speed_kib: int | None) -> None:
        resync = self._loaded.resync
        if speed_kib is not None:
            resync = dataclasses.replace(resync, speed_max_kib=speed_kib)
        self._settings = dataclasses.replace(self._settings, resync=resync)
        self._tell_limits()

    def _watch_cpu_demand(self, owned: AsyncExitStack, driver: MdDriver) -> None:
        def on_change(is_scarce: bool) -> None:
            self._cpu_is_scarce = is_scarce
            self._tell_limits()

        if driver.outlives_daemon:
            owned.callback(asyncio.create_task(watch_cpu_demand(on_change)).cancel)

    def _tell_limits(self) -> None:
        assert self._runtime is not None
        limits = dataclasses.replace(
            _sync_limits(self._settings), cpu_is_scarce=self._cpu_is_scarce
        )
        self._runtime.feed(LimitsChanged(limits))

    def _with_mesh(self, status: ClusterStatus) -> ClusterStatus:
        assert self._peers is not None
        status = self._peers.with_mesh(status)
        sites = {line.name: line.site for line in self._place.cluster_file.nodes}
        risks = (*self._revocations.warnings(), *self._reservation_problems())
        return status._replace(
            nodes=tuple(node._replace(site=sites.get(node.name, "")) for node in status.nodes),
            warnings=(*status.warnings, *risks),
            problems=tuple(Waiting(status.node, text, 0, Cause.FENCING) for text in risks),
        )

    def _addresses(self, name: str) -> list[Address]:
        return [a for x in self._place.cluster_file.nodes if x.name == name for a in x.addresses]

    def _spectators(self) -> frozenset[str]:
        return frozenset(line.name for line in self._place.cluster_file.nodes if line.spectator)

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
            await self._revocations.before_stop(self._place.clusterips, self._peers, self._driver)
            deadline_s += shutdown_extra_ms(len(view().states)) / 1000
            if self._restarts:
                runtime.feed(RestartAsked(ANNOUNCED_RESTART_MS))
            runtime.feed(ShutdownAsked())
            await asyncio.wait([ended], timeout=deadline_s)
        ended.cancel()
        if not runtime.ended.is_set():
            log.warning("clean shutdown did not finish within %g s; exiting anyway", deadline_s)
        elif runtime.fault is None:
            log.info("stopped cleanly")

    async def _close_devices(self, driver: MdDriver, members: Members) -> None:
        """Disconnect the driver's clients, and wait until no device I/O is in flight."""
        self._quiet = False
        try:
            async with asyncio.timeout(CLOSE_DEADLINE_S):
                await driver.close()
                await members.workers.idle()
            self._quiet = True
        except TimeoutError:
            log.error(
                "I/O to a device has not completed within %g s; keeping the process lock until "
                "exit",
                CLOSE_DEADLINE_S,
            )

    async def _record_departures(self, store: Store, members: Members) -> None:
        runtime = self._runtime
        if runtime is not None and runtime.left and self._quiet and not runtime.persisting:
            await record_departures(runtime.left, store, members)

    def _close_watchdog(self, watchdog: Watchdog | NoWatchdog) -> None:
        """Disarm the watchdog only if this host can no longer write. Embedded arrays end with their
        last I/O, but kernel arrays keep running unless the core reports that none is left."""
        ended = self._settings.driver.kind == "embedded" or watchdog.harmless
        watchdog.close(stop=self._quiet and ended)

    def _unless_persisting(self, give_back: Callable[[], None]) -> None:
        """Call `give_back` unless a journal write is still in flight. That write could corrupt the
        journal of a new daemon, so the state directory must stay locked."""
        if self._runtime is None or not self._runtime.persisting:
            give_back()

    def _release(self, process_lock: ProcessLock) -> None:
        if self._quiet:
            process_lock.release()

    async def _warn(self) -> None:
        """Log the warnings of `mdclusterd --check`, since not every administrator runs it."""
        place = self._place
        found = configuration_findings(
            self._settings, place.cluster_file, place.settings_file, place.clusterips
        )
        for finding in await asyncio.to_thread(in_background()(lambda: [*found])):
            log.warning("%s", finding.text)

    async def _tell_systemd(self, runtime: Runtime) -> None:
        """Feed systemd's watchdog as long as the core still processes events.

        A `Tick` forces a step, because an isolated non-voter has no events of its own.
        """
        if not self._notifier.watchdog_s:
            return
        while True:
            steps = runtime.steps
            runtime.feed(Tick())
            if runtime.steps != steps:
                self._notifier.tell("WATCHDOG=1")
            await asyncio.sleep(self._notifier.watchdog_s / 3)


def _tell_left_running(runtime: Runtime, view: Callable[[], NodeView]) -> None:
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


def _core_lines(file: ClusterFile) -> tuple[Line, ...]:
    return tuple(Line(x.name, x.spectator, x.priority, x.site, x.preferred) for x in file.nodes)


def _sync_limits(settings: Settings) -> SyncLimits:
    resync = settings.resync
    low = resync.window_min_kib * SECTORS_PER_KIB
    high = resync.window_max_kib * SECTORS_PER_KIB
    start = min(max(SyncLimits().window_start_sectors, low), high)
    return SyncLimits(low, high, start, resync.speed_max_kib, resync.repair_after_crash)


def _prepare_re_adds(node: Node, policy: Policy) -> None:
    if policy.auto_re_add or policy.re_add_after_site_loss:
        node.keeper.re_adder.delay_ms = policy.re_add_delay_ms
        node.keeper.re_adder.only_after_site_loss = not policy.auto_re_add


def _prepare_gates(node: Node, driver: MdDriver, retry_ms: int | None) -> None:
    node.commits.outages.retry_ms = retry_ms
    if isinstance(driver, GatedDriver):
        driver.postpone_gates(until=lambda: node.ledger.cluster.level >= GATES_LEVEL)
