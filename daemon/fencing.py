"""Connects the fence providers to a running daemon."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack, suppress
from functools import partial

from mdcluster.config.address import Address
from mdcluster.config.settings import Settings
from mdcluster.core.effects import Fence
from mdcluster.core.events import Event, FenceStarted, Preempted
from mdcluster.core.model import Claim
from mdcluster.core.node import Node
from mdcluster.core.reservations import to_preempt, to_refresh, to_reserve, users_of
from mdcluster.fence.agent import AgentFence
from mdcluster.fence.build import providers
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.hosts import host_answers
from mdcluster.fence.provider import Observer
from mdcluster.fence.registrations import Registrations, listed_devices
from mdcluster.fence.reservation import ReservationFence
from mdcluster.md.driver import MdDriver
from mdcluster.members.errors import MembersError
from mdcluster.members.look import identity_of
from mdcluster.members.registry import Registry
from mdcluster.runtime import observe
from mdcluster.runtime.reserving import POLL_S, Reserving


class _Observer(Observer):
    def __init__(self, feed: Callable[[Event], None]) -> None:
        self._feed = feed

    def started(self, ask: Fence, what: str) -> None:
        self._feed(FenceStarted(ask.life, what))

    def ran(self, name: str, provider: str, action: str, result: str) -> None:
        facts: observe.Facts = {"provider": provider, "action": action, "result": result}
        observe.tell("fence_run", {"node": name, **facts})


async def start_fencing(
    owned: AsyncExitStack,
    settings: Settings,
    node: Node,
    driver: MdDriver,
    registry: Registry,
    feed: Callable[[Event], None],
    addresses: Callable[[str], Iterable[Address]] = lambda _: (),
) -> tuple[FenceChain, Reserving | None]:
    """Before the mesh starts. Background tasks end with `owned`."""
    observer = _Observer(feed)
    reserving = reservation = None
    if settings.fence.reservations:
        in_use = partial(_paths_in_use, driver, settings.fence.reservations)
        registrations = Registrations(
            node.me,
            settings.fence.reservations,
            settings.timing,
            None if node.election.spectator else settings.paths.run_dir / "registered",
            in_use=in_use,
            admitted=lambda: node.election.is_writer or node.known_writer() is not None,
        )
        reserving = Reserving(registrations, registry)
        reservation = ReservationFence(
            registrations,
            partial(to_preempt, node),
            registry.find,
            settings.timing,
            observer,
            host_up=lambda name: host_answers(addresses(name)),
            abort=settings.fence.preempt_abort,
        )
        # Arrays that run already get no prepare round.
        if driver.in_use:
            await registry.scan(in_use())
        claims = [Claim(device, "", b"") for device in driver.in_use]
        node.registers = not await reserving.register(claims, running=True)
        keeping = reserving.keep_reserved(
            partial(to_reserve, node),
            partial(users_of, node),
            # --release stops md and clears the keys before its commit is applied here.
            lambda: driver.in_use.keys() & to_refresh(node),
        )
        owned.callback(asyncio.create_task(keeping).cancel)
        owned.callback(asyncio.create_task(_report_lockout(node, reserving, feed)).cancel)
    chain = providers(settings, observer, reservation)
    for agent in (provider for provider in chain if isinstance(provider, AgentFence)):
        monitor = agent.monitor(partial(_connected, node), lambda: node.ledger.term)
        owned.callback(asyncio.create_task(monitor).cancel)
    return FenceChain(chain), reserving


async def _report_lockout(node: Node, reserving: Reserving, feed: Callable[[Event], None]) -> None:
    """No failed request shows the preemption of a node that is idle, or holds its I/O."""
    while not (node.membership.hung or node.election.spectator):
        await asyncio.sleep(POLL_S)
        in_doubt = node.membership.holding_all or reserving.problems
        if in_doubt and (path := await reserving.lockout()):
            feed(Preempted(path))


def _connected(node: Node) -> set[str]:
    return {node.env.name_of(peer) for peer in node.membership.up - node.membership.suspects}


def _paths_in_use(driver: MdDriver, patterns: tuple[str, ...]) -> list[str]:
    found, in_use = [], set(driver.in_use.values())
    for path in listed_devices(patterns).values():
        with suppress(MembersError):  # just removed
            if identity_of(path) in in_use:
                found.append(path)
    return found
