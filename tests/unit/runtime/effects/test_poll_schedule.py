"""The arrays that the header poll reads in each tick."""

import itertools
import time

import pytest

from mdcluster.runtime.effects.poll_schedule import IN_USE_TICKS, PollSchedule

ARRAYS = [f"r{number}" for number in range(512)]


def batches(monkeypatch, cost_s, used=()):
    monkeypatch.setattr(time, "thread_time", itertools.count(0, cost_s).__next__)
    schedule, found = PollSchedule(1, 16, used.__contains__), []
    for _ in range(32):
        found.append(schedule.next_batch(ARRAYS, ()))
        for _ in found[-1]:
            with schedule.counting_cost():
                pass
    return found


def test_arrays_in_use_are_read_whatever_it_costs(monkeypatch):
    found = batches(monkeypatch, 1, used := set(ARRAYS[::10]))
    for first in range(len(found) - IN_USE_TICKS):
        assert used <= set().union(*found[first : first + IN_USE_TICKS])


def test_arrays_in_use_do_not_delay_the_idle_ones(monkeypatch):
    assert set().union(*batches(monkeypatch, 0.001, set(ARRAYS[::2]))) == set(ARRAYS)


@pytest.mark.parametrize(("cost_s", "turns"), [(0.001, 32), (0.0051, 8), (1, 4)])
def test_expensive_turns_slow_down(monkeypatch, cost_s, turns):
    assert sum(map(bool, batches(monkeypatch, cost_s))) == turns
