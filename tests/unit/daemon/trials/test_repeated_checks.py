"""A node repeats no costly check whose answer it has just had."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from mdcluster.core.model.failover import Failover, FailoverConfig, Services, Volume
from mdcluster.daemon.trials import finder
from mdcluster.daemon.trials.periodic import PERIOD_MAX_MS, PeriodicCheck
from mdcluster.handlers.failover import guest_checks
from tests.timings import TIMEOUT_S

FAILOVER = Failover(FailoverConfig(Services((Volume("r"),), libvirt=True)))


@pytest.mark.parametrize(
    ("known", "found", "whole_runs"),
    [((), (), 0), ((), ("new",), 1), (("old",), (), 1), (None, (), 1), ((), OSError(), 1)],
)
async def test_a_part_of_a_check_leads_to_the_whole_only_with_a_defect(known, found, whole_runs):
    check = PeriodicCheck(lambda: 0, whole := AsyncMock(return_value=()))
    check.result = known
    await check.start_part(AsyncMock(side_effect=[found]))
    assert (whole.await_count, check.result) == (whole_runs, ())


async def test_a_defect_that_a_part_finds_is_known_before_the_whole_check_ends():
    has_begun = asyncio.Event()

    async def whole(_):
        has_begun.set()
        await asyncio.Future()

    check = PeriodicCheck(lambda: 0, whole)
    check.result = ()
    check.start_part(AsyncMock(return_value=("new",)))
    await asyncio.wait_for(has_begun.wait(), TIMEOUT_S)
    assert check.result == ("new",)
    check.close()


@pytest.fixture
def standby(monkeypatch):
    """Return a real `FactFinder` and `Inspector` on a host that may take over one pool."""

    async def libvirt_problems(*_):
        host.questions += 1
        for text in host.objections:
            yield text

    node, pools, link = MagicMock(), MagicMock(), MagicMock()
    node.stable_state.cluster.failovers = ()
    pools.failovers.return_value, pools.owns.return_value = [FAILOVER], False
    inspector = guest_checks.Inspector(node, MagicMock(), None, pools, MagicMock(), MagicMock())
    inspector._in_thread = AsyncMock(side_effect=lambda *_: [])
    inspector._on_safeguards = AsyncMock(return_value=[])
    link.guest_checks, link.start_problems = inspector, inspector.start_problems
    link.service_problems = AsyncMock(return_value=())
    facts = finder.FactFinder(MagicMock(), MagicMock(), MagicMock(), link, None)
    facts._checks, facts._await_power_states = (facts._starts,), AsyncMock()
    host = SimpleNamespace(
        facts=facts, inspector=inspector, node=node, questions=0, objections=[], now_ms=1000
    )
    monkeypatch.setattr(guest_checks.checks, "libvirt_problems", libvirt_problems)
    monkeypatch.setattr(guest_checks, "boottime_ms", lambda: host.now_ms)
    return host


async def test_libvirt_is_asked_for_a_command_and_each_minute_but_not_after_a_move(standby):
    await standby.facts.renew(TIMEOUT_S)
    await standby.facts.renew(TIMEOUT_S)
    standby.now_ms += PERIOD_MAX_MS - 1
    await standby.facts._starts.start()
    assert standby.questions == 2
    standby.now_ms += 1
    standby.facts.start_due_checks()
    await standby.facts._starts._queued
    assert standby.questions == 3


async def test_libvirt_is_asked_again_after_an_objection(standby):
    standby.objections = ["no bridge"]
    assert await standby.inspector.start_problems()
    standby.objections = []
    assert not await standby.inspector.start_problems()


@pytest.mark.parametrize(("objections", "questions"), [([], 1), (["no bridge"], 2)])
async def test_the_doctor_asks_libvirt_once_unless_it_objects(standby, objections, questions):
    await standby.facts.renew(TIMEOUT_S)
    standby.questions, standby.objections = 0, objections
    await standby.inspector.findings()
    await standby.facts.renew_after_checkup(TIMEOUT_S)
    assert (standby.questions, len(standby.facts._starts.result)) == (questions, len(objections))


async def test_the_candidates_that_poll_a_holder_share_a_check(standby, monkeypatch):
    async def check(_key):
        checks.append(len(checks))
        await asyncio.sleep(0)
        return checks[-1:]

    async def pause(_s, sleep=asyncio.sleep):
        await sleep(0)
        standby.now_ms += 1

    checks, inspector = [], standby.inspector
    standby.node.stable_state.cluster.failovers = (FAILOVER,)
    inspector._holders_problems = check
    monkeypatch.setattr(asyncio, "sleep", pause)
    answers = await asyncio.gather(*(inspector._on_problems(f"n{x}", "r") for x in range(19)))
    assert answers == [[0]] * 19
    assert await inspector._on_problems("n0", "r") == [1]
