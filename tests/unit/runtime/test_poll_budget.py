"""A poll slows down on a host on which its rounds are expensive."""

import time

import pytest

from mdcluster.runtime.poll_budget import PollBudget


@pytest.mark.parametrize(("cost_s", "period_s"), [(0.001, 1), (0.1, 5), (3, 10)])
def test_the_period_follows_the_cost_within_its_bounds(monkeypatch, cost_s, period_s):
    monkeypatch.setattr(time, "process_time", iter([7, 7 + cost_s]).__next__)
    assert PollBudget().period_s(1, 10) == pytest.approx(period_s)
