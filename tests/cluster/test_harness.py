"""The harness's random delays and its choice of ports."""

import os
import sys
from itertools import pairwise

import pytest

from tests.cluster.support import delays, fork_server
from tests.cluster.support.harness import Cluster
from tests.cluster.support.ports import BLOCK_PORTS, free_ports

pytestmark = pytest.mark.cluster

LOGS_ITS_SLEEPS = """
import os, time
from mdcluster.daemon import main
time.sleep = lambda seconds, sleep=time.sleep: (os.write(2, b"slept\\n"), sleep(seconds))
main.main()
"""


class FakeClock:
    def __init__(self):
        self.now_s, self.sleeps = 0.0, []

    def monotonic(self):
        self.now_s += 0.001
        return self.now_s

    def sleep(self, seconds):
        """Let no time pass, as if the next caller were another thread."""
        self.sleeps.append((self.now_s, self.now_s + seconds))


def sleeps_of(seed):
    pauses = delays.Pauses(seed, clock := FakeClock())
    for _ in range(10_000):
        pauses.maybe_pause(delays.EVENT_CHANCE)
    return clock.sleeps


def test_pauses_follow_the_seed_are_short_and_never_add_up():
    sleeps = sleeps_of(1)
    assert sleeps == sleeps_of(1) != sleeps_of(2)
    assert all(end - start <= delays.PAUSE_MAX_S for start, end in sleeps)
    assert all(start >= end + delays.REST_S for (_, end), (start, _) in pairwise(sleeps))


def test_a_random_seed_is_drawn_once(monkeypatch):
    monkeypatch.setenv(delays.ENV_VAR, "random")
    seed = delays.choose_seed()
    assert seed.isdigit() and seed == delays.choose_seed() == os.environ[delays.ENV_VAR]


def test_delayed_daemons_pause_and_a_frozen_one_stays_frozen(tmp_path, monkeypatch):
    monkeypatch.setenv(delays.ENV_VAR, "1")
    with Cluster(tmp_path) as cluster:
        program = [sys.executable, "-c", LOGS_ITS_SLEEPS]
        for daemon in cluster.daemons.values():
            daemon.launch = lambda command: fork_server.start([*program, *command[3:]])
        cluster.start_all()
        frozen = cluster.writer()
        frozen.until_text("slept")
        frozen.freeze()
        cluster.writer_among(daemon for daemon in cluster.live_daemons if daemon is not frozen)
        assert frozen.is_frozen()
        frozen.thaw()
        cluster.writer()


def test_another_process_gets_other_ports():
    ours = free_ports(BLOCK_PORTS)
    code = f"from tests.cluster.support.ports import free_ports; print(*free_ports({BLOCK_PORTS}))"
    theirs = set(map(int, fork_server.run([sys.executable, "-c", code]).stdout.split()))
    assert theirs and theirs.isdisjoint(ours)
