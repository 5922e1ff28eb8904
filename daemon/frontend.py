"""The last stage of start-up: the control socket, the mdstat copy, metrics and periodic checks."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from datetime import datetime
from functools import partial
from typing import Protocol

from mdcluster.control.access import group_id
from mdcluster.control.arrays import WaitInfo
from mdcluster.control.checkup import Finding, Topic, errors, warnings
from mdcluster.control.history import HistoryEntry
from mdcluster.control.server import ControlServer
from mdcluster.control.status import ClusterStatus
from mdcluster.control.verbs import Scope
from mdcluster.core.model.waits import WaitCause
from mdcluster.daemon.access import new_array_refusal
from mdcluster.daemon.checks.bundle import SupportBundle
from mdcluster.daemon.checks.checkup import NodeChecker
from mdcluster.daemon.checks.sites import report_member_sites
from mdcluster.daemon.keys import key_change_warnings
from mdcluster.daemon.live_config import LiveConfig
from mdcluster.daemon.mdstat.publisher import MdstatCopy
from mdcluster.daemon.monitors.carrier import report_carrier
from mdcluster.daemon.monitors.shared_disks import report_shared_disks
from mdcluster.daemon.monitors.write_caches import CacheKeeper
from mdcluster.daemon.node_verbs import NodeVerbs
from mdcluster.daemon.startup import ClusterNetwork, Core, EffectHandlers
from mdcluster.fence.watchdog.pretimeout import kept_pretimeout_text
from mdcluster.handlers.auto_assembly import AutoAssembly
from mdcluster.handlers.clone_monitor import clone_waits, clone_warnings, log_clones
from mdcluster.handlers.dispatcher import Dispatcher, Reloader
from mdcluster.handlers.failover.evacuation import Evacuation, LocalFailovers
from mdcluster.handlers.fence_drill import FenceDrill
from mdcluster.handlers.forecast.exchange import FactExchange, FactSource
from mdcluster.handlers.forecast.lookout import Lookout
from mdcluster.handlers.forecast.monitor import ForecastMonitor
from mdcluster.handlers.fork_monitor import ForkMonitor
from mdcluster.handlers.health_monitor import HealthMonitor
from mdcluster.handlers.member_failures import FailureHistory
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.nvme_monitor import NvmeMonitor
from mdcluster.handlers.proposals import Proposals
from mdcluster.handlers.queries import PeerInfoSources, Queries
from mdcluster.handlers.shutdown import Shutdown
from mdcluster.handlers.snapshots import LocalSnapshots
from mdcluster.requests.requests import RequestBuilder
from mdcluster.runtime import naming, observe
from mdcluster.runtime.change_events import ChangeReporter
from mdcluster.runtime.history import History
from mdcluster.runtime.journal.space import FreeSpaceMonitor
from mdcluster.runtime.view_cache import ViewCache
from mdcluster.scheduling.tasks import failing_monitors, start_monitor
from mdcluster.status.node_states import NodeStates

CONTROL_SOCKET = "control.sock"
_FACTS_WAIT_S = 5.0


class ServiceControl(Reloader, Protocol):
    def request_stop(self) -> None: ...

    def set_speed(self, speed_kib: int | None) -> None: ...


class Frontend:
    """Connects the handlers of `mdcadm` requests to the daemon's other parts."""

    def __init__(
        self,
        live_config: LiveConfig,
        core: Core,
        effects: EffectHandlers,
        network: ClusterNetwork,
        more_checks: Sequence[Callable[[], Awaitable[list[Finding]]]],
        more_advice: Sequence[Callable[[], Awaitable[list[Finding]]]],
        facts: FactSource,
    ) -> None:
        self._more_checks, self._more_advice, self._facts = more_checks, more_advice, facts
        self._live_config, self._core, self._effects, self._network = (
            live_config,
            core,
            effects,
            network,
        )
        self._streams: tuple[observe.EventStream, ...] = ()  # `observe` holds only weak references.
        self._nvme = NvmeMonitor(core.disks.registry, core.disks.access.arrays)

    async def start(
        self, owned: AsyncExitStack, service: ServiceControl, failovers: LocalFailovers
    ) -> MdstatCopy:
        """Start accepting input: connections from other nodes, and requests from `mdcadm`."""
        live, core, peers = self._live_config, self._core, self._network.peers
        node, runtime, driver, disks = core.node, core.runtime, core.driver, core.disks
        journal, history, sampler = core.journal, core.history, self._effects.sampler
        paths, view = live.settings.paths, ViewCache(node, runtime)
        forks, space = ForkMonitor(disks.forks), FreeSpaceMonitor(paths.state_dir)
        snapshots, scope = LocalSnapshots(driver, disks, view), Scope(live.settings.policy.stop)
        access = NodeAccess(runtime, node.view, view, driver, disks.registry, scope)

        def disk_waits(name: str) -> tuple[WaitInfo, ...]:
            return (
                *(*journal.waiting(name), *space.waiting(name)),
                *(*clone_waits(disks, name), *self._nvme.waiting(name)),
            )

        states, changed_s = NodeStates(), _change_times_s(_all_entries(history))
        failures = FailureHistory(runtime.remote_calls, view, _all_entries(history))
        forecast, lookout = self._start_forecast(owned, access)
        monitor = HealthMonitor(
            access,
            peers.mesh.links,
            disk_waits,
            sampler,
            forks,
            states,
            forecast,
            failing_monitors,
        )
        runtime.wait_exchange.local_waits = monitor.local_waits
        mesh = PeerInfoSources(peers.mesh.links, live.spectators, self._add_mesh_status)
        queries = Queries(
            access,
            monitor,
            mesh,
            snapshots,
            forks,
            node_states=states,
            changed_s=changed_s,
            failures=failures.of_array,
            forecast=forecast,
        )
        mdstat: MdstatCopy = MdstatCopy(
            paths.run_dir,
            lambda: queries.mdstat_rows(mdstat.unreported_states),
            live.settings.mdstat.bind,
            has_error_gates=live.settings.driver.kind == "kernel",
        )
        auto_assembly = AutoAssembly(
            runtime.remote_calls,
            view,
            lambda: [line.name for line in live.snapshot().cluster_file.nodes],
            lambda: disks.paths,
        )
        builder = RequestBuilder(
            disks,
            view,
            scope=scope,
            detector=disks.forks,
            sites=lambda: live.settings.sites,
            release_refusal=auto_assembly.release_refusal,
            new_array_refusal=lambda: new_array_refusal(
                live.settings, live.snapshot().cluster_file
            ),
        )
        proposals = Proposals(access, builder, mdstat.show, snapshots, forks, lookout)
        shutdown = Shutdown(runtime.wait_exchange, view, driver, service.request_stop)
        events_after, stall_ms = history.entries_after, self._effects.fencing.stall_ms
        checker = NodeChecker(
            live.snapshot,
            view,
            disks.registry,
            self._live_findings,
            self._more_checks,
            [*self._more_advice, self._watchdog_advice, partial(_renew_facts, forecast)],
            lambda: self._effects.fencing.agent,
        )
        bundle = SupportBundle(live.snapshot, queries.metrics_snapshot, events_after)
        drill = FenceDrill(runtime.remote_calls, node.view, stall_ms, runtime.fall_silent)
        verbs = NodeVerbs(
            runtime.remote_calls, view, checker, bundle, drill, driver, service.set_speed
        )
        handler = Dispatcher(
            access,
            queries,
            monitor,
            proposals,
            verbs,
            events_after,
            service,
            shutdown,
            lookout=lookout,
            evacuation=Evacuation(access, failovers, lambda: live.settings.failover.evacuation_ms),
        )
        entries = node.stable_state.entries.values()
        names = partial(naming.display_names, node, disks.registry)
        proposers = partial(naming.names_by_boot_id, node, runtime)
        runtime.on_commit = ChangeReporter(entries, names, proposers, failures.on_change).on_commit
        read_gid = group_id(live.settings.control.read_group)
        server = ControlServer(paths.run_dir / CONTROL_SOCKET, handler.handle, read_gid=read_gid)
        name = live.config.own_node.name
        name_of = partial(naming.name_or_path, node, disks.registry)
        self._streams = tuple(observe.EventStream(x, name, name_of) for x in (server, history))
        if listen := live.settings.metrics.listen:
            from mdcluster.daemon.metrics import start_metrics  # noqa: PLC0415 - costs memory

            start_metrics(owned, listen, node, runtime, queries, journal, driver)
        await peers.mesh.start()
        owned.push_async_callback(peers.stop)
        await server.start()
        owned.push_async_callback(server.close)
        owned.push_async_callback(mdstat.close)
        hosts, feed = [host for host, _ in peers.mesh.addresses], runtime.feed
        caches = CacheKeeper(
            disks.access.arrays, disks.registry.path_of, lambda: live.settings.quorum.disk
        )
        monitors: dict[str, Callable[[], Awaitable[None]]] = {
            "mdstat copy": mdstat.run,
            "fork monitor": forks.run,
            "free space monitor": space.run,
            "member rescan": sampler.rescan,
            "health monitor": monitor.run,
            "site monitor": partial(report_member_sites, lambda: live.settings.sites, disks, feed),
            "shared disk monitor": partial(report_shared_disks, disks, feed),
            "carrier monitor": partial(report_carrier, hosts, feed),
            "clone monitor": partial(log_clones, disks, name),
            "NVMe monitor": self._nvme.run,
            "write cache monitor": caches.run,
        }
        for task_name, work in monitors.items():
            owned.callback(start_monitor(task_name, work).cancel)
        return mdstat

    def _start_forecast(
        self, owned: AsyncExitStack, access: NodeAccess
    ) -> tuple[ForecastMonitor, Lookout]:
        env = self._core.node.env
        exchange = FactExchange(access.runtime, access.view_without_waits, self._facts)
        forecast = ForecastMonitor(access, exchange, lambda: (env.config, env.timing))
        owned.callback(start_monitor("forecast exchange", exchange.run).cancel)
        owned.callback(start_monitor("forecast monitor", forecast.run).cancel)
        return forecast, Lookout(access, forecast)

    def _live_findings(self) -> list[Finding]:
        peers = self._network.peers
        of_keys = (*key_change_warnings(peers.mesh.roster), *peers.departure_warnings())
        clones = clone_warnings(self._core.disks, self._live_config.config.own_node.name)
        return [
            *warnings(Topic.PATHS, *sorted(clones)),
            *warnings(Topic.KEYS, *of_keys, *self._network.revocations.warnings()),
            *errors(Topic.FENCING, *self._reservation_problems()),
        ]

    async def _watchdog_advice(self) -> list[Finding]:
        kept_s = self._core.watchdog.pretimeout_s if self._core.watchdog else 0
        return warnings(Topic.FENCING, kept_pretimeout_text(kept_s)) if kept_s else []

    def _reservation_problems(self) -> list[str]:
        reservations = self._effects.reservations
        problems = reservations.problems.values() if reservations else ()
        return [f"reservations cannot fence: {why}" for why in sorted(problems)]

    def _add_mesh_status(self, status: ClusterStatus) -> ClusterStatus:
        status = self._network.peers.add_mesh_status(status)
        sites = {line.name: line.site for line in self._live_config.config.cluster_file.nodes}
        risks = (*self._network.revocations.warnings(), *self._reservation_problems())
        return status._replace(
            nodes=tuple(node._replace(site=sites.get(node.name, "")) for node in status.nodes),
            warnings=(*status.warnings, *risks),
            problems=tuple(WaitInfo(status.node, text, 0, WaitCause.FENCING) for text in risks),
        )


async def _renew_facts(forecast: ForecastMonitor) -> list[Finding]:
    """The doctor also reports health, which must not show a defect that has been cured."""
    await forecast.exchange.renew_after_checkup(_FACTS_WAIT_S)
    return []


def _all_entries(history: History) -> Iterator[HistoryEntry]:
    number = 0
    while entries := history.entries_after(number).entries:
        number = entries[-1].number
        yield from entries


def _change_times_s(entries: Iterable[HistoryEntry]) -> dict[str, int]:
    """Return the Unix time of each array's last recorded change. The journal stores no times."""
    times_s = {}
    for entry in (one for one in entries if one.event == "changed"):
        with suppress(ValueError):
            times_s[entry.array_uuid] = int(datetime.fromisoformat(entry.time).timestamp())
    return times_s
