"""The lease clock under a time daemon, suspends, and pauses between its readings."""

import random
import time
from types import SimpleNamespace

import pytest

from mdcluster.scheduling import clock as clock_module

MS = 1_000_000


@pytest.mark.parametrize("percent", [80, 100, 120])
def test_the_clock_tells_a_true_time_from_within_the_call(monkeypatch, percent):
    rng, kernel = random.Random(percent), SimpleNamespace(awake=0, asleep=0)

    def read(clock):
        kernel.awake += rng.choice((0, 0, 0, 2)) * MS
        if clock == time.CLOCK_MONOTONIC_RAW:
            return kernel.awake
        return kernel.awake * percent // 100 + kernel.asleep * (clock == time.CLOCK_BOOTTIME)

    monkeypatch.setattr(
        clock_module, "time", SimpleNamespace(**vars(time) | {"clock_gettime_ns": read})
    )
    clock, last_ms = clock_module._UnslewedClock(), 0
    for _ in range(2000):
        kernel.awake += rng.choice((0, 1, 3000)) * MS
        kernel.asleep += rng.choice((0, 0, 0, 60_000)) * MS
        before_ms = (kernel.awake + kernel.asleep) // MS
        now_ms = clock.now_ms()
        assert max(last_ms, before_ms - 1) <= now_ms <= (kernel.awake + kernel.asleep) // MS
        last_ms = now_ms
