"""The daemon's own fence providers, acting on simulated power switches and disks."""

import asyncio
from functools import cache, partial
from pathlib import Path

from mdcluster.config.fencing import AgentSettings
from mdcluster.core.events import FenceStarted
from mdcluster.core.liveness.reservations import preemption_targets
from mdcluster.core.rules._forecast.facts import Provider
from mdcluster.fence.agent import AgentFence
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.passive import RebootFence, WatchdogFence
from mdcluster.fence.pr_commands import ReservationError
from mdcluster.fence.program import RunResult
from mdcluster.fence.provider import Confirmed, FenceObserver, NotConfirmed
from mdcluster.fence.reservation import ReservationFence
from mdcluster.members.errors import MembersError


@cache
def _event_loop():
    """Return a loop whose clock stands still, so that a busy machine causes no timeout."""
    loop = asyncio.new_event_loop()
    loop.time = lambda: 0.0
    return loop


class Fencing:
    """Each host's methods and their defects. It takes the place of `World.reservations`."""

    def __init__(self, world, setup):
        self.world, self.aborts = world, setup.aborts
        self.methods = dict.fromkeys(world.hosts, setup.fencing)
        self.dead_switches = set()  # each pair is a host, and a host that it cannot switch off
        self.unreservable = set()  # each pair is a host and a device
        self._chains = {}

    def fence(self, host, ask):
        if host.process not in self._chains:
            self._chains[host.process] = FenceChain(list(self._providers(host)))
        return _event_loop().run_until_complete(self._chains[host.process].fence(ask))

    def _providers(self, host):
        timing, methods = self.world.timing, self.methods[host]
        if host.arrays_outlive_daemon:
            yield RebootFence(timing, host.clock_ms)
        if Provider.PROCESS in methods:
            yield _ProcessLock(self.world)
        if Provider.RESERVATION in methods:
            keys, targets = _Keys(self, host), partial(preemption_targets, host.core)
            yield ReservationFence(
                keys, targets, keys.find, timing, _Observer(host), host.clock_ms, keys.is_host_up
            )
        if Provider.AGENT in methods:
            yield _PowerSwitch(self, host)
        if Provider.WATCHDOG in methods:
            yield WatchdogFence(timing, host.clock_ms)


class _Observer(FenceObserver):
    def __init__(self, host):
        self._host = host

    def action_started(self, ask, what):
        self._host.step_core(FenceStarted(ask.incarnation, what))


class _ProcessLock:
    name, deadline_s = "process", 1

    def __init__(self, world):
        self._world = world

    async def fence(self, ask):
        is_dead = self._world.is_dead(ask.incarnation)
        return Confirmed("its lock is free") if is_dead else NotConfirmed("it holds its lock")


class _PowerSwitch(AgentFence):
    def __init__(self, fencing, host):
        self._fencing, self._host = fencing, host
        self._hosts = {one.name: one for one in host.world.hosts}
        agent = AgentSettings(Path("switch"), nodes={x: {} for x in self._hosts}, verify=False)
        settle_ms = host.world.timing.write_settle_ms
        super().__init__(agent, settle_ms, host.clock_ms, observer=_Observer(host))

    async def _run_agent(self, name, _action):
        if (self._host, self._hosts[name]) in self._fencing.dead_switches:
            return RunResult(1, "no answer")
        self._host.later(1, partial(self._hosts[name].crash, power=True))
        return RunResult(0, "off")


class _Keys:
    """Stands in for one host's `Registrations`. A device's path is its UUID."""

    def __init__(self, fencing, host):
        self._fencing, self._host, self._world = fencing, host, host.world
        self.reserved_since_ms = {}

    async def find(self, device):
        if self._host.shell.find(device) is None and not self._sees_clone(device):
            raise MembersError(f"{device} was not found")
        return device

    def _sees_clone(self, device):
        return (self._host.index, device) in self._world.assembler.clones

    async def reserve(self, device):
        if (self._host, device) in self._fencing.unreservable or self._sees_clone(device):
            raise ReservationError(f"{device} rejects the command")
        if self._host.incarnation in self._world.disk_of(device).preempted:
            raise ReservationError(f"this host's key on {device} is gone")
        self.reserved_since_ms.setdefault(device, self._host.clock_ms())

    async def is_unreachable(self, _device):
        return False

    def can_abort(self, _device):
        return self._fencing.aborts

    async def preempt(self, device, incarnation, **_):
        await self.reserve(device)
        preempted = self._world.disk_of(device).preempted
        had_key = incarnation not in preempted
        preempted.add(incarnation)
        return had_key

    async def is_host_up(self, name):
        other = next(one for one in self._world.hosts if one.name == name)
        return self._world.network.can_ping(self._host, other)
