"""The scheduler of blocking work: its order, its threads, and routines."""

import threading
import time
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from mdcluster.scheduling import scheduler as scheduler_module
from mdcluster.scheduling.scheduler import (
    PRIORITIES,
    TURNS_MAX,
    Priority,
    Routine,
    ScheduledJob,
    Scheduler,
    Urgency,
)
from tests.support.scheduling import one_turn
from tests.unit.limits import LIMIT_S

__all__ = ["one_turn"]


@pytest.fixture
def held(one_turn):
    """Yield the event that ends a job which has the only turn."""
    go = threading.Event()
    one_turn.submit(ScheduledJob(go.wait, PRIORITIES[Urgency.WRITES]))
    yield go
    go.set()


def take(results, count):
    return [results.get(timeout=LIMIT_S) for _ in range(count)]


def test_urgent_work_goes_first_and_leases_need_no_turn(one_turn, held):
    ran = SimpleQueue()
    for urgency in reversed(Urgency):
        one_turn.submit(ScheduledJob(lambda x=urgency: ran.put(x), PRIORITIES[urgency], queued_s=0))
    assert take(ran, 1) == [Urgency.LEASE]
    held.set()
    assert take(ran, len(Urgency) - 1) == sorted(Urgency)[1:]


def test_background_work_is_overtaken_for_a_limited_time(one_turn, held):
    ran = SimpleQueue()
    for urgency, at_s in ((Urgency.BACKGROUND, 0), (Urgency.WRITES, 4), (Urgency.WRITES, 6)):
        one_turn.submit(ScheduledJob(lambda x=at_s: ran.put(x), PRIORITIES[urgency], queued_s=at_s))
    held.set()
    assert take(ran, 3) == [4, 0, 6]


def test_a_raised_priority_moves_queued_jobs(one_turn, held):
    ran, shared = SimpleQueue(), Priority(Urgency.BACKGROUND)
    one_turn.submit(ScheduledJob(lambda: ran.put("start"), PRIORITIES[Urgency.START], queued_s=0))
    one_turn.submit(ScheduledJob(lambda: ran.put("raised"), shared, queued_s=0))
    shared.urgency = Urgency.WRITES
    held.set()
    assert take(ran, 2) == ["raised", "start"]


def test_short_jobs_share_a_few_threads(monkeypatch):
    scheduler, ran = Scheduler(), SimpleQueue()
    monkeypatch.setattr(scheduler, "_end_turns_of_blocked_jobs", lambda *_, **__: None)
    for _ in range(500):
        scheduler.submit(
            ScheduledJob(lambda: ran.put(threading.current_thread()), Priority(Urgency.START))
        )
    assert len(set(take(ran, 500))) <= TURNS_MAX


@pytest.mark.parametrize("cpu_share", [0, 1])
def test_hung_disks_do_not_shut_out_a_healthy_one(monkeypatch, cpu_share):
    monkeypatch.setattr(time, "process_time", lambda: cpu_share * time.monotonic())
    monkeypatch.setattr(scheduler_module, "TURN_MAX_S", 10 * LIMIT_S)
    scheduler, go = Scheduler(), threading.Event()
    for call in (*[go.wait] * 3 * TURNS_MAX, go.set):
        scheduler.submit(ScheduledJob(call, PRIORITIES[Urgency.WRITES]))
    assert go.wait(LIMIT_S)


def test_idle_threads_end(monkeypatch):
    monkeypatch.setattr(scheduler_module, "IDLE_S", 0.01)
    scheduler, ran = Scheduler(), SimpleQueue()
    for _ in range(2):  # New threads take the place of those that have ended.
        scheduler.submit(
            ScheduledJob(lambda: ran.put(threading.current_thread()), Priority(Urgency.START))
        )
        scheduler.call_at(0, lambda: ran.put(threading.current_thread()))
        for thread in take(ran, 2):
            thread.join(LIMIT_S)
            assert not thread.is_alive()


def test_a_crashed_job_is_reported_and_frees_its_turn(one_turn, monkeypatch):
    seen = SimpleQueue()
    monkeypatch.setattr(threading, "excepthook", lambda crash: seen.put(crash.exc_type))
    for call in (lambda: 1 // 0, lambda: seen.put(None)):
        one_turn.submit(ScheduledJob(call, PRIORITIES[Urgency.WRITES]))
    assert set(take(seen, 2)) == {ZeroDivisionError, None}


def test_requests_during_a_run_cause_one_more_run(one_turn):
    runs, go = SimpleQueue(), threading.Event()
    routine = Routine(lambda: (runs.put("run"), go.wait()))
    routine.run()
    assert take(runs, 1) == ["run"]
    for _ in range(5):
        routine.run()
    go.set()
    assert take(runs, 1) == ["run"]
    one_turn.submit(ScheduledJob(lambda: runs.put("last"), PRIORITIES[Urgency.BACKGROUND]))
    assert take(runs, 1) == ["last"]


@pytest.mark.parametrize("delays_s", [(10 * LIMIT_S, 0), (0.05, 10 * LIMIT_S)])
def test_a_routine_runs_at_the_earliest_time_that_was_asked_for(one_turn, delays_s):
    runs = SimpleQueue()
    routine = Routine(lambda: runs.put("run"))
    for _ in range(2):
        for delay_s in delays_s:
            routine.run_in(delay_s)
        assert take(runs, 1) == ["run"]


def test_no_job_or_timer_is_lost_when_the_host_refuses_a_thread(one_turn, monkeypatch):
    ran = SimpleQueue()
    with monkeypatch.context() as patches:
        patches.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError))
        with pytest.raises(RuntimeError):
            one_turn.submit(ScheduledJob(lambda: ran.put(1), PRIORITIES[Urgency.WRITES]))
        with pytest.raises(RuntimeError):
            one_turn.call_at(0, lambda: ran.put(2))
    one_turn.submit(ScheduledJob(lambda: ran.put(3), PRIORITIES[Urgency.WRITES]))
    one_turn.call_at(1, lambda: ran.put(4))
    assert sorted(take(ran, 4)) == [1, 2, 3, 4]


def test_only_the_work_of_an_event_makes_a_rush(one_turn):
    ran = SimpleQueue()
    for urgency in (Urgency.FLUSH, Urgency.BACKGROUND, Urgency.WRITES):
        one_turn.submit(
            ScheduledJob(lambda: ran.put(one_turn.rush_until_s), Priority(urgency), queued_s=0)
        )
        assert bool(take(ran, 1)[0]) == (urgency is Urgency.WRITES)
