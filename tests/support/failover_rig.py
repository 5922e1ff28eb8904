"""The failover agent on a fake host, with the test in the daemon's place."""

import asyncio
from contextlib import asynccontextmanager

from mdcluster.core.model.failover import Action
from mdcluster.failover.agent import agent, run
from mdcluster.failover.model.records import HostSetup, Job, Plan, Spec, VolumeSpec
from tests.support.failover_host import FakeHost
from tests.timings import TIMEOUT_S
from tests.unit.limits import until

SPEC = Spec((VolumeSpec("data", "/srv/data", "x-a=5%"),), "192.0.2.10/24", "", ("db.service",))
SYSTEMD = HostSetup("a", has_systemd=True, timeout_ms=60_000)
PROGRAMS = HostSetup("a", start_program="/start", stop_program="/stop", timeout_ms=60_000)
STOP_STEPS = ["stop db.service", "remove address", "stop srv-data.mount"]


class Rig(FakeHost):
    setup = SYSTEMD

    async def start_agent(self):
        self.mailbox.socket.unlink(missing_ok=True)
        self.agent = asyncio.create_task(agent.Agent(self.host).serve())
        await until(self.mailbox.socket.exists)
        reader, self.daemon = await asyncio.open_unix_connection(self.mailbox.socket)
        self.daemon.write(b"\n")
        await reader.readline()

    async def kill_agent(self):
        self.agent.cancel()
        await asyncio.wait([self.agent])
        self.daemon.close()

    def plan(self, **fields):
        self.mailbox.write(Plan(self.setup, **fields))
        self.daemon.write(b"\n")

    def order(self, action, epoch=1, spec=SPEC, **fields):
        self.plan(candidacies=(spec,), jobs=(Job("g", epoch, action, spec),), **fields)

    def renew(self):
        self.mailbox.write_lease(self.now_ms + 1_000_000)

    def expire(self):
        self.now_ms = self.mailbox.lease_ms()

    def states(self):
        return [(one.job.epoch, one.state) for one in self.mailbox.report().runs]

    async def reaches(self, state, epoch=1):
        """Return the steps since the last call."""
        await until(lambda: self.states() == [(epoch, state)])
        steps, self.steps = self.steps, []
        return steps

    async def up(self):
        self.order(Action.RUN)
        return await self.reaches("up")

    async def observed(self):
        before = self.shows
        await until(lambda: self.shows > before)


@asynccontextmanager
async def running_rig(tmp_path_factory, monkeypatch):
    monkeypatch.setattr(agent, "TICK_S", 0.002)
    monkeypatch.setattr(run, "RETRY_MAX_S", 0.002)
    monkeypatch.setattr(run, "POLL_S", 2 * TIMEOUT_S)  # Only events can wake the agent.
    rig = Rig(tmp_path_factory.mktemp("host"))
    rig.mailbox.write(Plan(SYSTEMD))
    rig.renew()
    await rig.start_agent()
    yield rig
    await rig.kill_agent()
