"""Tests of when the `Sentinel`, one thread for all kernel arrays, checks an array."""

import os
import queue
import threading

import pytest

from mdcluster.md.kernel import sentinel
from tests.unit.md.port_suite import PATIENCE_S


class Array:
    def __init__(self, checks, restless=0):
        self.checks, self.restless, self.closed = checks, restless, threading.Event()

    def check(self, subscribe):
        self.checks.put((self, threading.current_thread()))
        self.restless -= 1
        return self.restless >= 0

    def close(self):
        self.closed.set()


@pytest.fixture
def watched(monkeypatch):
    """Yield a function that adds arrays to a sentinel. Write kernel messages to `watched.log`."""
    monkeypatch.setattr(sentinel, "LOOK_MS", 1)
    monkeypatch.setattr(sentinel, "ARRAYS_PER_ROUND", 0)
    log, feed = os.pipe2(os.O_NONBLOCK)
    init, one, added = sentinel._Poller.__init__, sentinel.Sentinel(), []

    def with_log(poller, *args):
        init(poller, *args)
        poller._listen(log, sentinel.MD_MESSAGE)
        poller.hears_kernel = True

    def start(*arrays):
        for array in arrays:
            added.append(array)
            one.add(array)
            assert array.checks.get(timeout=PATIENCE_S)[0] is array
        return one

    monkeypatch.setattr(sentinel, "KMSG", "/nonexistent")
    monkeypatch.setattr(sentinel._Poller, "__init__", with_log)
    start.log = feed
    yield start
    for array in added:
        one.remove(array)
        assert array.closed.wait(PATIENCE_S)
    os.close(log)
    os.close(feed)


def test_only_a_restless_array_is_checked_again(watched):
    checks = queue.SimpleQueue()
    idle, restless = Array(checks), Array(checks, restless=20)
    watched(idle, restless)
    assert {checks.get(timeout=PATIENCE_S)[0] for _ in range(20)} == {restless}


def test_a_message_of_md_has_all_checked_twice_by_one_thread(watched):
    checks = queue.SimpleQueue()
    arrays = [Array(checks) for _ in range(50)]
    watched(*arrays)
    os.write(watched.log, b"6,512,9000,-;md/raid10:md_data: read error corrected (8 sectors)\n")
    found = [checks.get(timeout=PATIENCE_S) for _ in range(100)]
    assert sorted(arrays.index(array) for array, _ in found) == sorted([*range(50)] * 2)
    assert len({thread for _, thread in found}) == 1


def test_the_slow_round_reaches_every_array(watched, monkeypatch):
    checks = queue.SimpleQueue()
    arrays = [Array(checks) for _ in range(7)]
    one = watched(*arrays)
    monkeypatch.setattr(sentinel, "ARRAYS_PER_ROUND", 2)
    monkeypatch.setattr(sentinel, "ROUND_MS", 1)
    one.wake(arrays[0])
    assert {checks.get(timeout=PATIENCE_S)[0] for _ in range(20)} == set(arrays)
