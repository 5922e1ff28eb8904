"""Timer coalescing."""

import random

import pytest

from mdcluster.scheduling.timers import aligned_delay_s


@pytest.mark.parametrize("period_s", [0.5, 1.0, 2.0])
def test_checks_meet_after_two_sleeps_and_none_is_late(period_s):
    draw = random.Random(1)
    for _ in range(200):
        now_s = draw.uniform(0, 1e7)
        for _ in range(2):
            delay_s = aligned_delay_s(now_s, period_s)
            assert period_s / 2 <= delay_s <= period_s
            now_s += delay_s
        assert now_s / period_s == pytest.approx(round(now_s / period_s), abs=1e-6)


def test_the_work_of_a_check_does_not_shift_the_next_one():
    assert aligned_delay_s(100.25, 1.0) == 0.75
