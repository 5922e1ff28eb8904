"""The daemon's own fence providers, acting on simulated power switches and disks."""

from functools import partial
from pathlib import Path

from mdcluster.config.fencing import AgentSettings
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.agent.provider import AgentFence
from mdcluster.fence.chain import FenceChain
from mdcluster.fence.passive import RebootFence, WatchdogFence
from mdcluster.fence.program import RunResult
from mdcluster.fence.provider import Confirmed, NotConfirmed
from tests.sim.reservations import Abort, Observer, Targets, run_chain


class Fencing:
    """Each host's methods and their defects. It takes the place of `World.reservations`."""

    def __init__(self, world, setup):
        self.world, self.aborts = world, setup.aborts
        self.methods = dict.fromkeys(world.hosts, setup.fencing)
        self.dead_switches = set()  # each pair is a host, and a host that it cannot switch off
        abort = Abort.WORKS if setup.aborts else Abort.ENDS_EARLY
        self._targets = Targets(world, [abort], 1000 * world.timing.device_timeout_ms)
        self.unreservable = self._targets.unreservable
        self._chains = {}

    def fence(self, host, ask):
        if host.process not in self._chains:
            self._chains[host.process] = FenceChain(list(self._providers(host)))
        return run_chain(self._chains[host.process], ask)

    def _providers(self, host):
        timing, methods = self.world.timing, self.methods[host]
        if host.arrays_outlive_daemon:
            yield RebootFence(timing, host.clock_ms)
        if Provider.PROCESS in methods:
            yield _ProcessLock(self.world)
        if Provider.RESERVATION in methods:
            yield self._targets.provider(host, timing)
        if Provider.AGENT in methods:
            yield _PowerSwitch(self, host)
        if Provider.WATCHDOG in methods:
            yield WatchdogFence(timing, host.clock_ms)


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
        super().__init__(agent, lambda: settle_ms, Observer(host), host.clock_ms)
        self._metadata = AgentMetadata()

    async def _run_agent(self, name, _action):
        if (self._host, self._hosts[name]) in self._fencing.dead_switches:
            return RunResult(1, "no answer")
        self._host.later(1, partial(self._hosts[name].crash, power=True))
        return RunResult(0, "off")
