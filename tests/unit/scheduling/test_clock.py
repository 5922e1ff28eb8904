"""The lease clock under a time daemon, suspends, and pauses between its readings."""

import random
import time
from types import SimpleNamespace

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.daemon.checks import host
from mdcluster.scheduling import clock as clock_module

MS = 1_000_000
WATCHDOG = "[timing]\nwatchdog_ms = 10000\n[fence]\nwatchdog = '/dev/null'\n"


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


@pytest.mark.parametrize(
    ("fence", "module", "rate", "count"),
    [
        (WATCHDOG, "softdog", "#maxslewrate 500", 1),
        (WATCHDOG, "softdog", "maxslewrate 500", 0),
        (WATCHDOG, "iTCO_wdt", "", 0),
        ("", "softdog", "", 0),
    ],
)
def test_chrony_matters_only_to_softdog(tmp_path, monkeypatch, fence, module, rate, count):
    monkeypatch.setattr(host, "ROOT", tmp_path)
    files = {"etc/chrony.conf": rate, "proc/7/comm": "chronyd", f"sys/module/{module}/refcnt": ""}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    driver = f"[driver]\nkind = 'kernel'\nmembers = ['{tmp_path}/*.img']\n"
    settings = parse_settings(f"[paths]\nstate_dir = '{tmp_path}'\n{driver}{fence}")
    assert [one.topic for one in host.findings(settings, None)].count("clocks") == count
