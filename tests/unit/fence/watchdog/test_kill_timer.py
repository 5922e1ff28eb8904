"""A daemon that stalls between its deadline check and a feed is killed, and feeds nothing late."""

import os
import signal
import subprocess
import sys

import pytest

from tests.unit.limits import LIMIT_S

pytestmark = pytest.mark.extended

# The core's clock stands still, so that a slow start cannot make the child miss its deadline.
CHILD = """
import asyncio, os, signal, sys, time
from mdcluster.core.watchdog_wait import FEED_SLACK_MS
from mdcluster.core.effects import ALWAYS
from mdcluster.fence.watchdog.device import Watchdog

def call(name):
    if name == sys.argv[1]:
        os.kill(os.getpid(), signal.SIGSTOP)
    if sys.argv[1] in ("harmless", "slow") and name == "feed":
        time.sleep(2 * FEED_SLACK_MS / 1000)
    print(name, flush=True)

class Device:
    def __init__(self): call("open")
    def set_up(self): call("set_up")
    def feed(self): call("feed")
    def extend(self, timeout_s): call("extend")

async def main():
    watchdog = Watchdog(Device, 3_600_000, lambda: 0)
    watchdog.allow(ALWAYS if sys.argv[1] == "harmless" else 1)
    watchdog.extend(60_000)

asyncio.run(main())
"""
CALLS = ["open", "set_up", "feed", "extend"]


def run_child(stall, *launcher):
    command = [*launcher, sys.executable, "-c", CHILD, stall]
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)


@pytest.mark.parametrize("call", CALLS)
def test_a_process_that_is_stopped_before_a_feed_is_killed(call):
    done = run_child(call)
    assert done.returncode == -signal.SIGKILL, done.stderr
    assert call not in done.stdout.split()


@pytest.mark.skipif(os.geteuid() != 0, reason="a PID namespace takes root")
def test_the_first_process_of_a_container_feeds_nothing_late():
    done = run_child("slow", "unshare", "--pid", "--fork")
    assert done.returncode == signal.SIGRTMAX, done.stderr
    assert "feed" not in done.stdout.split()


def test_a_node_without_arrays_may_stall():
    done = run_child("harmless")
    assert (done.returncode, done.stdout.split()) == (0, CALLS), done.stderr
