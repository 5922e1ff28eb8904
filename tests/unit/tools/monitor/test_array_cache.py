"""The polls at which a monitor fetches the list of arrays."""

from types import SimpleNamespace

import pytest

from mdcluster.tools.monitor import command
from mdcluster.tools.monitor.array_cache import ArrayCache

EVERY_POLL = [*range(0, 65, 5)]


@pytest.mark.parametrize(
    ("arrays", "sync", "event", "problem", "expected_s"),
    [
        (512, None, "committed", False, [0, 60]),
        (512, None, "changed", False, [0, 20, 25]),
        (512, None, "stream_lost", False, [0, 20, 25]),
        (512, None, "committed", True, [0, 20]),
        (512, "check", "committed", False, EVERY_POLL),
        (64, None, "committed", False, EVERY_POLL),
    ],
)
def test_many_arrays_are_fetched_after_a_change(arrays, sync, event, problem, expected_s):
    status = SimpleNamespace(writer="a", health="degraded", waiting=(), problems=())
    fetched_s = []

    def fetch():
        fetched_s.append(now_s)
        return (SimpleNamespace(sync=sync),) * arrays

    cache = ArrayCache(fetch)
    for now_s in EVERY_POLL:
        if now_s == 20:
            cache.on_events([event])
            status.problems = (SimpleNamespace(key="slow"),) * problem
        assert len(cache.get(status, now_s * 1000)) == arrays
    assert fetched_s == expected_s


@pytest.mark.parametrize(("event", "expected_s"), [("committed", 5), ("changed", 1.5)])
def test_only_a_change_brings_the_next_poll_forward(monkeypatch, event, expected_s):
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(command, "time", clock)

    def wait(_):
        clock.now_s += 0.5
        return [SimpleNamespace(event=event)], []

    command._wait_for_change(SimpleNamespace(wait_for_events=wait), ArrayCache(tuple), 5)
    assert clock.now_s == expected_s
