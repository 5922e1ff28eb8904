"""Few arrays start at once, and one that hangs keeps none from starting."""

import asyncio

from mdcluster.runtime.effects import start_turns
from mdcluster.runtime.effects.start_turns import STARTS_MAX, StartTurns
from mdcluster.scheduling.scheduler import Scheduler
from tests.unit.md.driver_suite import wait_until


async def start(turns, begun, done):
    async with turns.turn():
        begun.append(done)
        await done.wait()


def start_many(turns, begun):
    ends = [asyncio.Event() for _ in range(3 * STARTS_MAX)]
    return ends, asyncio.gather(*(start(turns, begun, done) for done in ends))


async def settle():
    for _ in range(10):
        await asyncio.sleep(0)


async def test_a_start_begins_when_an_earlier_one_has_ended(monkeypatch):
    monkeypatch.setattr(start_turns, "TURN_MAX_S", 3600)
    ends, starts = start_many(StartTurns(), begun := [])
    for ended, done in enumerate(ends):
        await settle()
        assert begun == ends[: STARTS_MAX + ended]
        done.set()
    await starts


async def test_the_turn_of_a_hung_start_lapses_and_is_given_back_only_once(monkeypatch):
    monkeypatch.setattr(start_turns, "TURN_MAX_S", 0)
    ends, starts = start_many(turns := StartTurns(), begun := [])
    await wait_until(lambda: begun == ends)
    for done in ends:
        done.set()
    await starts

    monkeypatch.setattr(start_turns, "TURN_MAX_S", 3600)
    ends, starts = start_many(turns, begun := [])
    await settle()
    assert len(begun) == STARTS_MAX
    for done in ends:
        done.set()
    await starts


async def test_only_a_queue_of_starts_is_a_rush(monkeypatch):
    monkeypatch.setattr(start_turns, "SCHEDULER", scheduler := Scheduler())
    ends, starts = start_many(StartTurns(), [])
    await settle()
    assert not scheduler.rush_until_s
    for done in ends:
        done.set()
    await starts
    assert scheduler.rush_until_s
