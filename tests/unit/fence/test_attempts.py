"""What the chain tells the core about the success of each fencing method."""

import asyncio
from dataclasses import replace

import pytest

from mdcluster.core.effects import NEVER, Fence
from mdcluster.core.model.fence_attempts import FenceAttempt, Result
from mdcluster.core.model.ids import Incarnation
from mdcluster.core.timing import Timing
from mdcluster.fence import chain
from mdcluster.fence.passive import WatchdogFence
from mdcluster.fence.provider import Confirmed, NotConfirmed, reason_to_postpone

ASK = Fence(Incarnation("n", "boot"), "beta", 0, NEVER)


class Method:
    def __init__(self, name, answer, deadline_s=600):
        self.name, self._answer, self.deadline_s = name, answer, deadline_s

    async def fence(self, _ask):
        return self._answer or await asyncio.Event().wait()


async def results(*methods, ask=ASK):
    answer = await chain.FenceChain(methods).fence(ask)
    return [(one.provider, one.result) for one in answer.attempts]


@pytest.mark.parametrize(
    ("name", "answer", "result"),
    [
        ("agent", Confirmed("off"), Result.WORKED),
        ("agent", NotConfirmed("settling", 900, stopped=True), Result.WORKED),
        ("agent", NotConfirmed("exit code 1"), Result.FAILED),
        ("agent", NotConfirmed("backing off", 900), None),
        ("reservation", NotConfirmed("settling", 900, locked_out=("d",)), Result.PROGRESSED),
        ("reservation", NotConfirmed("no path", unreachable=("d",)), None),
        ("reservation", NotConfirmed("rejected"), Result.FAILED),
        ("process", NotConfirmed("it holds its lock"), None),
    ],
)
async def test_answers(name, answer, result):
    assert await results(Method(name, answer)) == ([(name, result)] if result else [])


async def test_a_host_that_is_left_alone_is_no_failure():
    ask = replace(ASK, successor_seen_ms=5)
    assert await results(Method("agent", reason_to_postpone(ask, 9)), ask=ask) == []


async def test_a_timeout_counts_although_the_next_method_works():
    found = await results(Method("reservation", None, 0), Method("agent", Confirmed("off")))
    assert found == [("reservation", Result.FAILED), ("agent", Result.WORKED)]


async def test_a_failure_outlasts_the_watchdog_that_ends_a_hung_attempt(monkeypatch):
    monkeypatch.setattr(chain, "POLL_S", 0.001)
    watchdog = WatchdogFence(Timing(watchdog_ms=10_000), lambda: 10**9)
    methods = Method("reservation", NotConfirmed("rejected")), Method("agent", None), watchdog
    answer = await chain.FenceChain(methods).fence(ASK)
    assert answer.attempts == (FenceAttempt("reservation", Result.FAILED, "rejected"),)
