"""Status queries must not lock a power switch's account, and yet must soon see its return."""

import asyncio
from itertools import pairwise

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.fence.agent import monitor, power_survey
from mdcluster.fence.agent.power import query_power_state
from mdcluster.fence.program import RunResult
from tests.support.fence_builders import build_agent_fence
from tests.support.fence_requests import Clock

PEERS = "bcdefgh"
HEALTH_DELAY_S = 15


class Node:
    """A node's fence agent and its monitor, with all peers behind one account by default."""

    def __init__(self, settings="", own_option="plug", watched=PEERS):
        text = f"[fence.agent]\ncommand='/bin/true'\noptions={{username='u'}}\n{settings}\n"
        text += "".join(f"nodes.{name}.{own_option}='{name}'\n" for name in PEERS)
        self.clock, self.watched = Clock(), watched
        self.fence = build_agent_fence(parse_settings(text).fence.agent, 0, self.clock)
        self.fence.status = self.status
        self.failing, self.timeout_ms = "", 0
        self.queries, self.failures_ms = [], []

    async def status(self, name):
        self.queries.append(name)
        if name not in self.failing:
            return RunResult(monitor.STATUS_ON, "")
        self.failures_ms.append(self.clock.now_ms)
        self.clock.now_ms += self.timeout_ms
        return RunResult(1, "denied")

    async def run(self, seconds):
        if self.fence._monitor is None:
            await self.fence.monitor(lambda: set(PEERS), int, lambda: self.watched)
        end_ms = self.clock.now_ms + 1000 * seconds
        while self.clock.now_ms < end_ms:
            self.clock.now_ms += 1000
            await self.fence._monitor.check()

    async def what_if(self):
        asking = asyncio.create_task(self.fence.recheck_failures())
        await asyncio.sleep(0)
        await self.run(1)
        await asking

    async def doctor(self):
        def query(name):
            return query_power_state(self.fence, name, alive=True)

        survey = power_survey.survey_power(query, PEERS, self.fence.logins)
        return {one.node: one.problem async for one in survey}

    @property
    def defects(self):
        return "".join(name for name in PEERS if self.fence.defect(name))

    def most_failures_in_180_s(self):
        times_ms = self.failures_ms
        return max(sum(0 <= other - one <= 180_000 for other in times_ms) for one in times_ms)


@pytest.fixture(autouse=True)
def stepped_by_the_test(monkeypatch):
    async def run(_):
        pass

    monkeypatch.setattr(monitor.AgentMonitor, "run", run)
    monkeypatch.setattr(monitor, "POLL_S", 0)
    monkeypatch.setattr(power_survey, "_PAUSE_S", (0, 0))


@pytest.mark.parametrize("watched", [PEERS, ""])
@pytest.mark.parametrize("healthy_s", [0, 100])
async def test_a_stale_password_is_reported_for_all_peers_and_locks_nothing(healthy_s, watched):
    node = Node(watched=watched)
    await node.run(healthy_s)
    node.failing = PEERS
    await node.run(85 if healthy_s else 10)
    assert node.defects == PEERS and not node.fence.is_untried
    await node.run(1000)
    assert node.most_failures_in_180_s() == 3
    del node.failures_ms[0]
    assert node.most_failures_in_180_s() == 2


async def test_repeated_forecasts_lock_nothing():
    node = Node()
    node.failing = PEERS
    for _ in range(100):
        await node.run(6)
        await node.what_if()
    assert node.most_failures_in_180_s() <= 4


async def test_a_forecast_sees_a_cure_at_once():
    node = Node()
    node.failing = PEERS
    await node.run(30)
    node.failing = ""
    await node.what_if()
    assert not node.defects


@pytest.mark.parametrize("own_option", ["plug", "ip"])
@pytest.mark.parametrize("timeout_ms", [0, 20_000, 38_000])
@pytest.mark.extended
async def test_switches_that_are_back_are_seen_within_two_minutes(own_option, timeout_ms):
    for outage_s in (*range(5, 300, 11), 3600):
        node = Node(own_option=own_option)
        node.failing, node.timeout_ms = PEERS, timeout_ms
        await node.run(outage_s)
        node.failing = ""
        await node.run(120 - HEALTH_DELAY_S)
        assert not node.defects


async def test_one_failure_is_forgotten_within_seconds():
    node = Node()
    node.failing = "b"
    await node.run(1)
    node.failing = ""
    await node.run(9)
    assert not node.defects and set(node.queries) == set(PEERS)


async def test_a_wrong_plug_is_not_held_against_the_other_peers():
    node = Node()
    node.failing = "c"
    await node.run(20)
    for _ in range(1000):
        await node.run(1)
        assert node.defects == "c"
    assert all(10 <= node.queries.count(name) <= 16 for name in PEERS)


async def test_the_interval_is_a_setting():
    node = Node("status_interval_ms=600000")
    await node.run(1500)
    assert node.queries.count("b") == 3
    node.failing = PEERS
    await node.run(3000)
    assert {b - a for a, b in pairwise(node.failures_ms[1:])} == {600_000}


async def test_the_doctor_adds_one_failure_and_sees_a_cure_at_once():
    node = Node()
    node.failing = PEERS
    await node.run(30)
    assert all("denied" in problem for problem in (await node.doctor()).values())
    await node.what_if()
    await node.run(300)
    assert node.most_failures_in_180_s() == 4
    node.failing = ""
    assert await node.doctor() == dict.fromkeys(PEERS, "")


async def test_the_doctor_tries_a_wrong_plug_again_and_blames_no_other():
    node = Node()
    node.failing = "b"
    assert [name for name, problem in (await node.doctor()).items() if problem] == ["b"]
    assert node.queries.count("b") == 3
