"""The stages of a daemon's start-up. Each returns the parts it built and registers their clean-up.

Start-up acquires the state directory, journal, watchdog, md driver, process lock, core, members,
mesh, control socket and mdstat copy. Shutdown releases them in reverse order. A free process lock
tells other nodes that no write of this incarnation can still land, so the lock is kept while I/O
is in flight. Likewise, the watchdog stays armed unless this host can no longer write to an array.
"""

import asyncio
import logging
import secrets
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial

from mdcluster.config.errors import IdentityError
from mdcluster.config.identity import StateLock, finalize_identity, load_or_create_identity
from mdcluster.config.keystore import load_key_pair
from mdcluster.config.settings import Settings
from mdcluster.core.config import NodeConfig, StoredState
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    ClusterState,
    Entry,
    array_states,
)
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL, MAX_FEATURE_LEVEL
from mdcluster.core.model.ids import ArrayId, Incarnation, NodeId
from mdcluster.core.node import Node
from mdcluster.core.timing import digest
from mdcluster.core.upgrade import offered_level
from mdcluster.daemon.fencing import ReloadableFenceChain, start_fencing
from mdcluster.daemon.leave_record_writer import write_leave_records
from mdcluster.daemon.live_config import DaemonConfig, LiveConfig
from mdcluster.daemon.monitors.fail_fast import failing_fast
from mdcluster.daemon.monitors.kernel_fitness import KernelFitness
from mdcluster.daemon.peers import Peers
from mdcluster.daemon.revocation import Revocations
from mdcluster.daemon.softirq_priority import lending_priority
from mdcluster.daemon.timings import current_hello, starting_timing, with_live_timing
from mdcluster.fence.process import ProcessLock, is_only_daemon
from mdcluster.fence.watchdog.device import NoWatchdog, Watchdog, configured_watchdog
from mdcluster.handlers.snapshots import inherit_arrays
from mdcluster.host import earlier_writes, helper
from mdcluster.md.driver import Driver
from mdcluster.md.open import OpenedDriver, may_lose_bits, open_driver
from mdcluster.md.results import DriverError
from mdcluster.members.discovery.path_cache import PATH_CACHE_FILE
from mdcluster.members.disks.earlier import EarlierArrayWrites
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.ownership import OwnerCheck
from mdcluster.members.sector_backups import SectorBackups
from mdcluster.mesh.hello import Hello
from mdcluster.metadata.own_writes import has_writes_in_flight
from mdcluster.runtime import observe
from mdcluster.runtime.calls import MARK_MEMBER
from mdcluster.runtime.effects.executor import Executor
from mdcluster.runtime.effects.header_poll import HeaderPoller
from mdcluster.runtime.effects.local_arrays import LocalArrays
from mdcluster.runtime.effects.reservations import MemberReservations
from mdcluster.runtime.effects.snapshot_watch import SnapshotWatch
from mdcluster.runtime.effects.work_queues import WorkQueues
from mdcluster.runtime.guest_area import GuestArea
from mdcluster.runtime.health_samples import HealthSampler
from mdcluster.runtime.history import History
from mdcluster.runtime.journal.store import StartRecord, Store
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.timed_journal import TimedJournal
from mdcluster.runtime.view_cache import ViewCache
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import reporting_task_crashes, start_monitor
from mdcluster.scheduling.workers import reporting_thread_crashes
from mdcluster.version import VERSION
from mdcluster.witness.service import WitnessService
from mdcluster.write_gate import WriteGate

log = logging.getLogger("mdcluster.daemon")

PROTOCOL_VERSIONS = (FLOOR_FEATURE_LEVEL, MAX_FEATURE_LEVEL)
"""The lowest and highest wire protocol version. See `tests/unit/wire/test_formats.py`."""
CLOSE_DEADLINE_S = 5.0


@dataclass(frozen=True, slots=True)
class Core:
    """The protocol state machine, with the event loop, journal and devices that it runs on."""

    store: Store
    previous_lease_ms: int
    node: Node
    runtime: Runtime
    journal: TimedJournal
    history: History
    driver: Driver
    disks: MemberDisks
    ownership: OwnerCheck
    kernel_fitness: KernelFitness
    known_arrays: tuple[ArrayState, ...]  # the arrays in the journal
    inherited_arrays: tuple[ArrayId, ...]  # the arrays that md already ran when this daemon started
    watchdog: Watchdog | NoWatchdog | None = None


@dataclass(frozen=True, slots=True)
class EffectHandlers:
    executor: Executor
    fencing: ReloadableFenceChain
    reservations: MemberReservations | None
    sampler: HealthSampler


@dataclass(frozen=True, slots=True)
class ClusterNetwork:
    peers: Peers
    revocations: Revocations
    witnesses: WitnessService


async def open_core(owned: AsyncExitStack, live: LiveConfig) -> Core:
    settings, cleanup = live.settings, _Cleanup()
    uuid, store, lease_before_ms = _open_state_dir(owned, settings, cleanup)
    watchdog = configured_watchdog(settings.fence.watchdog, settings.timing)
    owned.callback(cleanup.close_watchdog, watchdog, settings)
    gate, ownership = WriteGate(), OwnerCheck()
    here_alone = partial(is_only_daemon, settings.paths.lock_dir, uuid)
    opened_driver = open_driver(settings, gate.check, here_alone, ownership.before_write)
    driver, me = opened_driver.driver, Incarnation(uuid, opened_driver.boot_id)
    if driver.outlives_daemon:
        owned.enter_context(helper.helper_process(settings.paths.run_dir))
        owned.enter_context(lending_priority())
    else:  # Embedded arrays end with this process, so a free `ProcessLock` proves they are gone.
        lock = ProcessLock.acquire(settings.paths.lock_dir, me)
        owned.callback(cleanup.release_process_lock, lock)
    owned.callback(gate.close)
    entries = [record.entry for record in store.contents.entries.values()]
    _refuse_cloned_state(live.config, me.node, entries)
    known = array_states(entries)
    driver.spare_steady_arrays(me)
    inherited = await inherit_arrays(driver, known)
    _refuse_unknown_arrays(settings, driver)
    earlier = EarlierArrayWrites(state.uuid for state in known)
    config = _node_config(
        live,
        me,
        store,
        opened_driver,
        inherited,
        lambda: [*disks.arrays_being_written(), *earlier.arrays()],
    )
    node = Node(config, _stored_state(store, lease_before_ms), boottime_ms())
    _warn_of_useless_hold(config, node.stable_state.cluster)
    journal = TimedJournal(store, str(store.path))
    timing = settings.timing
    runtime = Runtime(
        me,
        node,
        gate,
        journal,
        retry_min_ms=timing.retry_min_ms,
        retry_max_ms=timing.retry_max_ms,
        write_deadline_ms=timing.write_deadline_ms,
        stall_threshold_ms=timing.suspect_ms,
        watchdog=watchdog,
        cluster_uuid=node.stable_state.cluster.uuid,
    )
    disks: MemberDisks = MemberDisks(
        me.node,
        gate,
        settings.driver.members,
        with_live_timing(settings, node).timing,
        lambda: node.stable_state.entries,
        in_use=lambda: driver.in_use,
        path_cache=settings.paths.state_dir / PATH_CACHE_FILE,
        is_only_daemon=here_alone,
        in_use_by=driver.in_use_by,
        member_on=driver.member_on,
        ownership=ownership,
        version_on_members=node.stable_state.version_on_members,
        md_raises_block_size=driver.raises_block_size(),
        call_node=lambda peer, request, deadline_s: runtime.remote_calls.call(
            peer, MARK_MEMBER, request, deadline_s
        ),
    )
    if opened_driver.has_error_gates:
        limits = failing_fast(with_live_timing(settings, node), node.stable_state, disks.registry)
        await owned.enter_async_context(limits)
    owned.push_async_callback(cleanup.write_leave_records, store, disks)
    owned.push_async_callback(cleanup.close_devices, driver, disks)
    cleanup.runtime = runtime
    if not live.config.own_node.spectator:
        runtime.remote_calls.serve(MARK_MEMBER, disks.membership.mark_member)
        owned.callback(disks.membership.stop_marking)
    owned.enter_context(reporting_thread_crashes(runtime.broken))
    owned.enter_context(reporting_task_crashes(runtime.broken))
    history = History(settings.paths.state_dir, lambda: node.stable_state.term)
    owned.callback(history.close)
    starts_md_writable = settings.driver.kind == "kernel" and not live.config.own_node.spectator
    fitness = KernelFitness(settings.paths, is_needed=starts_md_writable)
    if starts_md_writable:
        monitor = start_monitor("kernel monitor", fitness.watch)
        owned.push_async_callback(asyncio.wait, [monitor])  # A self-test removes its devices.
        owned.callback(monitor.cancel)
    parts = node, runtime, journal, history, driver, disks, ownership, fitness
    return Core(store, lease_before_ms, *parts, known, inherited, watchdog)


async def start_effect_handlers(
    owned: AsyncExitStack, live: LiveConfig, core: Core
) -> EffectHandlers:
    node, runtime, driver, disks = core.node, core.runtime, core.driver, core.disks
    spectator, saved = live.config.own_node.spectator, SectorBackups(live.settings.paths.state_dir)
    settings = with_live_timing(live.settings, node)
    fencing, reservations = await start_fencing(
        owned, settings, node, driver, disks.registry, runtime.feed, live.addresses, disks
    )
    arrays = LocalArrays(
        runtime.me,
        driver,
        disks,
        spectator=spectator,
        known=core.known_arrays,
    )
    queues = WorkQueues(runtime.broken)
    owned.push_async_callback(queues.close)
    snapshots = SnapshotWatch(driver, disks, node.stable_state.array, runtime.feed, queues)
    sampler = HealthSampler(driver, disks.registry, snapshots.state_of)

    def writers_arrays() -> Iterable[ArrayId]:
        return snapshots.arrays_and_snapshots() if node.election.is_writer else ()

    deadline_ms = node.env.timing.probe_deadline_ms
    watch = HeaderPoller(
        core.ownership,
        driver,
        disks.registry,
        deadline_ms,
        sampler,
        writers_arrays,
        snapshots.expected_metadata,
    )
    executor = Executor(
        driver,
        disks,
        arrays,
        fencing,
        snapshots.feed,
        runtime.broken,
        inherited=core.inherited_arrays,
        reservations=reservations,
        header_poller=watch,
        saver_for_repair=lambda array: saved.saver_for_sync(lambda: disks.access.state(array)),
        may_skip_blank=lambda: live.settings.resync.skip_blank,
        start_problem=core.kernel_fitness.start_problem,
    )
    owned.push_async_callback(runtime.close)
    return EffectHandlers(executor, fencing, reservations, sampler)


def build_network(
    owned: AsyncExitStack,
    live: LiveConfig,
    core: Core,
    executor: Executor,
    logger: observe.EventLogger,
) -> ClusterNetwork:
    settings, config = live.settings, live.config
    node, runtime, me = core.node, core.runtime, core.runtime.me
    revocations = Revocations(settings.paths.state_dir, ViewCache(node, runtime), runtime.feed)
    node.env.names.update(revocations.unfenced_names(node.stable_state.running_incarnations))
    hello = Hello(
        cluster=settings.cluster_name,
        node=me.node,
        name=config.own_node.name,
        boot_id=me.boot_id,
        boot_count=core.store.contents.start_record.start_count,
        versions=PROTOCOL_VERSIONS,
        voters_digest=config.cluster_file.voters_digest(),
        timing_digest=digest(settings.timing),
        cluster_uuid=runtime.cluster_uuid,
    )
    logger.set_node_name(me.node, config.own_node.name)

    def on_peer_up(peer: NodeId, name: str) -> None:
        logger.set_node_name(peer, name)
        revocations.on_connected(name)

    current = partial(current_hello, node)
    key = load_key_pair(settings.paths.state_dir, config.own_node, config.clusterips)
    peers = Peers(
        current(hello), config.cluster_file, config.own_node, runtime, node.view, on_peer_up, key
    )
    runtime.on_cluster_stored = partial(peers.update_hello, current)
    runtime.attach(peers.mesh, executor)
    runtime.guest_area = GuestArea(
        node,
        runtime.remote_calls,
        core.disks.guest_areas,
        has_keys=lambda: peers.mesh.roster.key is not None,
    )
    witnesses = WitnessService(lambda: node.stable_state.cluster, runtime.feed, runtime.broken)
    owned.callback(witnesses.close)
    runtime.access_witness = witnesses.start
    witnesses.configure(settings.quorum)
    return ClusterNetwork(peers, revocations, witnesses)


def _open_state_dir(
    owned: AsyncExitStack, settings: Settings, cleanup: _Cleanup
) -> tuple[NodeId, Store, int]:
    """Lock the state directory. Return the node ID, the journal and the last run's `lease_ms`."""
    lock = StateLock.acquire(settings.paths.state_dir)
    owned.callback(cleanup.release_state_lock, lock)
    identity = load_or_create_identity(lock)
    store = Store.open(settings.paths.state_dir, fresh=identity.new)
    owned.callback(cleanup.release_if_journal_idle, store.close)
    if store.torn_write_warning:
        log.warning("%s", store.torn_write_warning)
    lease_before_ms = store.previous_lease_ms
    # Leases that the previous daemon acknowledged may still be valid, so keep the longer time.
    lease_ms = max(lease_before_ms, starting_timing(settings, store).lease_ms)
    start = store.contents.start_record
    store.append([StartRecord(start.start_count + 1, lease_ms, start.leave_records)])
    if identity.new:
        finalize_identity(lock)
    return NodeId(str(identity.node)), store, lease_before_ms


def _refuse_cloned_state(config: DaemonConfig, me: NodeId, entries: Iterable[Entry]) -> None:
    """Refuse a state directory cloned from another host, since it would vote as that host."""
    names = {line.name for line in config.cluster_file.nodes}
    for entry in entries:
        voter = entry.state.voter(me) if isinstance(entry.state, ClusterState) else None
        if voter is not None and voter.name != config.own_node.name and voter.name in names:
            raise IdentityError(
                f"{config.settings.paths.state_dir} is a copy of the state directory of node "
                f"{voter.name}, but this node is {config.own_node.name}; move it away so "
                "that this node gets its own identity"
            )


def _refuse_unknown_arrays(settings: Settings, driver: Driver) -> None:
    """Refuse to start if the kernel runs cluster arrays that are not in the journal. Other nodes
    rely on the watchdog to stop such arrays, but this daemon would keep feeding it."""
    if driver.strangers and settings.fence.watchdog is not None:
        found = ", ".join(driver.strangers)
        raise DriverError(
            f"the kernel runs cluster array {found}, which this node has no record of; "
            "restore the state directory or stop the array (mdadm --stop), or the watchdog "
            "will reset this host"
        )


def _node_config(
    live: LiveConfig,
    me: Incarnation,
    store: Store,
    opened: OpenedDriver,
    inherited: tuple[ArrayId, ...],
    arrays_with_metadata_write: Callable[[], list[ArrayId]],
) -> NodeConfig:
    settings, config, policy = live.settings, live.config, live.settings.policy
    re_adds = policy.auto_re_add or policy.re_add_after_site_loss
    return NodeConfig(
        me,
        config.own_node.name,
        starting_timing(settings, store),
        secrets.randbits(64),
        cluster_name=settings.cluster_name,
        version=VERSION,
        feature_level_max=policy.feature_level_max or MAX_FEATURE_LEVEL,
        configured_timing=settings.timing,
        reset_timing=config.reset_timing,
        local_fault=policy.local_fault,
        serial_suspend=opened.driver.serial_suspend,
        arrays_outlive_daemon=opened.driver.outlives_daemon,
        inherited=inherited,
        steady=[array for array in inherited if opened.driver.was_inherited_steady(array)],
        may_lose_bits=may_lose_bits,
        arrays_with_metadata_write=arrays_with_metadata_write,
        node_specs=live.node_specs(),
        clusterips_digest=config.cluster_file.voters_digest(),
        spectator=config.own_node.spectator,
        limits=live.sync_limits(),
        degraded_wait_ms=policy.degraded_wait_ms,
        path_retry_ms=policy.path_retry_ms if opened.has_error_gates else None,
        re_add_delay_ms=policy.re_add_delay_ms if re_adds else None,
        re_add_only_after_site_loss=not policy.auto_re_add,
    )


def _warn_of_useless_hold(config: NodeConfig, cluster: ClusterState) -> None:
    if cluster.level > config.feature_level_max:
        why = f"the cluster has already reached level {cluster.level} and cannot go back"
    elif offered_level(config, cluster) > config.feature_level_max:
        why = f"this release cannot hold a cluster below level {FLOOR_FEATURE_LEVEL}"
    else:
        return
    log.warning(
        "[policy] feature_level_max is %d, but %s; remove or raise the setting",
        config.feature_level_max,
        why,
    )


def _stored_state(store: Store, lease_before_ms: int) -> StoredState:
    state = store.contents
    entries = [record.entry for record in state.entries.values()]
    starts, leave_records = state.start_record.start_count, state.start_record.leave_records
    return StoredState(
        state.hard_state, entries, state.versions_on_members, starts, lease_before_ms, leave_records
    )


class _Cleanup:
    """The steps of shutdown that are safe only once the I/O in flight has ended."""

    def __init__(self) -> None:
        self.runtime: Runtime | None = None  # None if start-up fails before the runtime exists
        self._io_drained = self._is_driver_closed = True

    async def close_devices(self, driver: Driver, disks: MemberDisks) -> None:
        """Disconnect the driver's clients, and wait until no device I/O is in flight."""
        self._io_drained = self._is_driver_closed = False
        try:
            async with asyncio.timeout(CLOSE_DEADLINE_S):
                await driver.close()
                self._is_driver_closed = True
                await disks.workers.wait_idle()
            self._io_drained = True
        except TimeoutError:
            what = f"I/O to a device has not completed within {CLOSE_DEADLINE_S:g} s"
            left = "it stays with the helper process, and delays no new daemon"
            then = left if driver.outlives_daemon else "keeping the process lock until exit"
            log.error("%s; %s", what, then)

    async def write_leave_records(self, store: Store, disks: MemberDisks) -> None:
        runtime = self.runtime
        if (
            runtime
            and runtime.leave_records
            and self._io_drained
            and not runtime.is_journal_thread_alive
        ):
            await write_leave_records(runtime.leave_records, store, disks)

    def close_watchdog(self, watchdog: Watchdog | NoWatchdog, settings: Settings) -> None:
        """Disarm the watchdog only if this host can no longer write. Embedded arrays end with their
        last I/O, but kernel arrays keep running unless the core reports that none is left.
        Their helper process is dead by now, so a read that hangs there cannot lead to a write."""
        if settings.driver.kind == "embedded":
            watchdog.close(stop=self._io_drained)
            return
        is_harmless = self._io_drained or (
            self._is_driver_closed and not earlier_writes.is_any_left(settings.paths.run_dir)
        )
        watchdog.close(stop=is_harmless and watchdog.may_disarm)

    def release_state_lock(self, lock: StateLock) -> None:
        if has_writes_in_flight():
            log.error("a write to a disk is still pending; the next daemon can start once it ends")
        else:
            self.release_if_journal_idle(lock.release)

    def release_if_journal_idle(self, release: Callable[[], None]) -> None:
        """Call `release` unless a journal write is still in flight. That write could corrupt the
        journal of a new daemon, so the state directory must stay locked."""
        if self.runtime is None or not self.runtime.is_journal_thread_alive:
            release()

    def release_process_lock(self, process_lock: ProcessLock) -> None:
        if self._io_drained:
            process_lock.release()
