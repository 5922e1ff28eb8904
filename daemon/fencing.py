"""Set-up of the fence providers and the reservation tasks of a running daemon."""

import asyncio
import os
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

from mdcluster.config.address import Address
from mdcluster.config.settings import Settings
from mdcluster.core.effects import Fence
from mdcluster.core.events import Event, FenceStarted, HazardsChanged, Preempted
from mdcluster.core.model.changes import DeviceClaim
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.model.ids import DeviceId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.cluster.hazards import watchdog_defect
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.core.writer.reservations import (
    members_to_reregister,
    members_to_reserve,
    preemption_targets,
    standby_members,
    users_of,
)
from mdcluster.daemon.timings import with_live_timing
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.fence.build import build_providers
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.hazards import host_hazards, with_systemd_hazards
from mdcluster.fence.host_probe import host_answers
from mdcluster.fence.process import why_lock_unseen
from mdcluster.fence.provider import FenceObserver
from mdcluster.fence.reservations.clones import require_member
from mdcluster.fence.reservations.path_admission import holding_keyless_paths, registering_new_paths
from mdcluster.fence.reservations.provider import ReservationFence
from mdcluster.fence.reservations.registrations import Registrations, devices_matching
from mdcluster.fence.stall import longest_stall_ms
from mdcluster.md.driver import Driver
from mdcluster.members.discovery.device_scan import identity_of
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.errors import MembersError
from mdcluster.runtime import observe
from mdcluster.runtime.effects.reservations import POLL_S, MemberReservations
from mdcluster.scheduling.tasks import every, start_monitor, start_vital

HAZARDS_PERIOD_S: Final = 60.0


class _FenceObserver(FenceObserver):
    def __init__(self, feed_event: Callable[[Event], None]) -> None:
        self._feed_event = feed_event

    def action_started(self, ask: Fence, what: str) -> None:
        self._feed_event(FenceStarted(ask.incarnation, what))

    def command_finished(self, name: str, provider: str, action: str, result: str) -> None:
        facts: observe.EventFields = {"provider": provider, "action": action, "result": result}
        observe.notify("fence_run", {"node": name, **facts})


class ReloadableFenceChain(FenceChain):
    """The fencing methods that `[fence]` configures, and a task that monitors the fence agent."""

    def __init__(
        self,
        node: Node,
        observer: FenceObserver,
        reservation_fence: ReservationFence | None,
        registrations: Registrations | None,
    ) -> None:
        super().__init__(())
        self._node = node
        self._observer = observer
        self._reservation_fence = reservation_fence
        self._registrations = registrations
        self._settings: Settings | None = None
        self._agent: AgentFence | None = None
        self._agent_monitor_task: asyncio.Task[None] | None = None

    def configure(self, settings: Settings) -> None:
        before, fence = self._settings.fence if self._settings else None, settings.fence
        self._settings = settings = with_live_timing(settings, self._node)
        if self._reservation_fence and self._registrations:
            self._reservation_fence.abort = fence.preempt_abort
            self._registrations.device_patterns = fence.reservations
            self._registrations.reserve_all_members = fence.reserve_all_members
        if before is not None and (before.agent, before.order) == (fence.agent, fence.order):
            return
        self.close()
        chain = build_providers(settings, self._observer, self._reservation_fence)
        old, self._agent = self._agent, next((p for p in chain if isinstance(p, AgentFence)), None)
        if self._agent is not None:
            if old is not None:
                self._agent.copy_state_from(old)
            node = self._node
            monitor = self._agent.monitor(
                partial(_connected_names, node),
                lambda: node.stable_state.term,
                partial(_watched_names, node),
            )
            self._agent_monitor_task = start_vital("fence agent monitor", monitor)
        self.set_providers(chain)

    @property
    def agent(self) -> AgentFence | None:
        return self._agent

    def stall_ms(self, peer: NodeId) -> int | None:
        """Return the longest time that fencing `peer` can take, or None if nothing fences it."""
        if self._settings is None:
            return None
        level, hazards = self._node.stable_state.cluster.level, self._node.hazards_of(peer)
        return longest_stall_ms(self._settings, AgentMetadata(), level, hazards)

    def defect(self, provider: Provider, peer: NodeId | None, name: str) -> str | None:
        """Return why `provider` would not fence that voter, or None if no reason is known.
        `peer` is None for a voter that has never connected."""
        if provider is Provider.AGENT:
            return self._agent.defect(name) if self._agent else None
        if provider is Provider.WATCHDOG and peer:
            return watchdog_defect(self._node.hazards_of(peer))
        incarnation = self._node.connections.incarnations.get(peer) if peer else None
        if provider is Provider.PROCESS and incarnation and self._settings:
            return why_lock_unseen(self._settings.paths.lock_dir, incarnation)
        return None

    def close(self) -> None:
        if self._agent_monitor_task is not None:
            self._agent_monitor_task.cancel()


async def start_fencing(
    owned: AsyncExitStack,
    settings: Settings,
    node: Node,
    driver: Driver,
    registry: DeviceRegistry,
    feed: Callable[[Event], None],
    addresses: Callable[[str], Iterable[Address]],
    disks: MemberDisks,
) -> tuple[ReloadableFenceChain, MemberReservations | None]:
    """Start the fencing tasks, which end with `owned`. Call this before connecting to peers."""
    node.reconfigure(hazards=await asyncio.to_thread(host_hazards, settings))
    if settings.fence.watchdog:
        watch = partial(report_hazards, lambda: node.config.hazards, feed)
        owned.callback(start_monitor("hazard monitor", watch).cancel)
    observer = _FenceObserver(feed)
    reservations = reservation = None
    registrations: Registrations | None = None
    if settings.fence.reservations:

        def in_use() -> list[str]:
            assert registrations is not None
            listed = _paths_in_use(driver, registrations.device_patterns)
            return _with_unlisted(driver, listed) if registrations.reserve_all_members else listed

        def with_lease() -> set[DeviceId]:
            # `mdcadm --release` stops md and clears the keys before this node applies the commit,
            # so only the members that md still uses are refreshed.
            return (driver.in_use.keys() & members_to_reregister(node)) | standby_members(node)

        registrations = Registrations(
            node.me,
            settings.fence.reservations,
            settings.timing,
            None if node.election.spectator else settings.paths.run_dir / "registered",
            members_in_use=in_use,
            knows_writer=lambda: node.election.is_writer or node.known_writer() is not None,
            reserve_all_members=settings.fence.reserve_all_members,
        )
        reservations = MemberReservations(
            registrations, registry, cluster=lambda: node.stable_state.cluster
        )
        reservation = ReservationFence(
            registrations,
            partial(preemption_targets, node),
            registry.find,
            settings.timing,
            observer,
            is_host_up=lambda name: host_answers(addresses(name)),
            abort=settings.fence.preempt_abort,
            has_rebooted=lambda incarnation: node.liveness.is_replaced(incarnation),  # noqa: PLW0108
            require_member=partial(require_member, registrations, disks),
        )
        # Register reservation keys for inherited arrays. Other arrays register when they start.
        if driver.in_use:
            await registry.scan(_paths_in_use(driver, settings.fence.reservations))
        claims = [DeviceClaim(device, "", b"") for device in driver.in_use]
        node.reconfigure(uses_reservations=not await reservations.register(claims, running=True))
        keeping = reservations.keep_reserved(
            partial(members_to_reserve, node), partial(users_of, node), with_lease
        )
        owned.callback(start_vital("reservation upkeep", keeping).cancel)
        polling = _report_preemption(node, reservations, feed)
        owned.callback(start_vital("preemption poll", polling).cancel)
        run_dir, paths_of = settings.paths.run_dir, reservations.paths_of
        for admission in (
            registering_new_paths(run_dir, registrations, lambda: paths_of(with_lease())),
            holding_keyless_paths(run_dir, registrations, in_use),
        ):
            await owned.enter_async_context(admission)
    chain = ReloadableFenceChain(node, observer, reservation, registrations)
    chain.configure(settings)
    owned.callback(chain.close)
    return chain, reservations


async def report_hazards(reported: Callable[[], Hazards], feed: Callable[[Event], None]) -> None:
    """Tell the core of each change in systemd's settings that keep the watchdog from fencing."""
    async for _ in every(HAZARDS_PERIOD_S):
        if (found := await asyncio.to_thread(with_systemd_hazards, reported())) != reported():
            feed(HazardsChanged(found))


async def _report_preemption(
    node: Node, reservations: MemberReservations, feed: Callable[[Event], None]
) -> None:
    """Poll for the loss of this node's reservation key, which an idle node would not notice."""
    async for _ in every(POLL_S, aligned=False):
        if node.io_lease.reboot_reason or node.election.spectator:
            return
        in_doubt = node.io_lease.all_suspended or reservations.problems
        if in_doubt and (path := await reservations.find_preempted_member()):
            feed(Preempted(path))


def _connected_names(node: Node) -> set[str]:
    return {node.env.name_of(peer) for peer in node.connections.up - node.connections.suspects}


def _watched_names(node: Node) -> set[str]:
    """Return the nodes whose power switches the forecast needs this node to query in every turn.

    The writer would fence any other node. Any voter may have to fence the writer, but the forecast
    takes the worst of them, so one is enough to show a broken switch.
    """
    peers, writer = _connected_names(node), node.known_writer()
    if writer is None or writer == node.me.node:
        return peers if writer else set()
    name, voters = node.env.name_of(writer), (one.name for one in node.stable_state.cluster.voters)
    followers = {node.env.name, *peers}.intersection(voters) - {name}
    return {name} if min(followers, default="") == node.env.name else set()


def _paths_in_use(driver: Driver, patterns: Iterable[str]) -> list[str]:
    found, in_use = [], set(driver.in_use.values())
    for path in devices_matching(patterns).values():
        with suppress(MembersError):  # The device has just been removed.
            if identity_of(path) in in_use:
                found.append(path)
    return found


def _with_unlisted(driver: Driver, listed: list[str]) -> list[str]:
    """Add the other members in use. A new daemon must find them before it can read any."""
    numbers = (f"{os.major(number)}:{os.minor(number)}" for _, number in driver.in_use.values())
    names = (os.path.basename(os.path.realpath(f"/sys/dev/block/{one}")) for one in numbers)
    return [*listed, *{f"/dev/{name}" for name in names} - {*map(os.path.realpath, listed)}]
