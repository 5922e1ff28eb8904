"""Leases while a time daemon slews each host's clock as fast as Linux allows."""

import pytest

from tests.vm.lab import Disk

LAB = {"nodes": 3, "disks": (Disk("d1", 24), Disk("d2", 24))}
pytestmark = pytest.mark.kernel("6.12")

COMPARE = """
import time
from mdcluster.scheduling.clock import boottime_ms
def sample():
    raw_ms = lambda: time.clock_gettime_ns(time.CLOCK_MONOTONIC_RAW) // 10**6
    return raw_ms(), boottime_ms(), time.clock_gettime(time.CLOCK_BOOTTIME) * 1000, raw_ms()
def best():
    return min((sample() for _ in range(20)), key=lambda one: one[3] - one[0])
first, _, last = best(), time.sleep(2), best()
def follows_raw(clock):
    return last[0] - first[3] - 2 <= last[clock] - first[clock] <= last[3] - first[0] + 2
assert follows_raw(1) and not follows_raw(2), (first, last)
"""


def test_a_slow_writer_is_replaced_by_fast_followers(proof):
    cluster, writer = proof.cluster, proof.cluster.writer()
    for guest in proof.lab.guests:
        guest.run(f"busybox adjtimex -q -t {9000 if guest.name == writer else 11000}")
    term = cluster.status(writer).term
    with proof.load() as load:
        proof.lab.each(lambda guest: guest.run(["python", "-c", COMPARE], timeout_s=150))
        load.progress()
        assert cluster.status(writer).term == term
        load.forget_node(writer)
        proof.lab.network.isolate(writer)
        proof.lab[writer].wait_dead(150)
        cluster.forget_node(writer)
        cluster.writer(left := proof.others(writer), other_than=writer)
        cluster.until_running("data", *left)
        cluster.until_in_sync()
        load.progress()
    assert proof.verify(load)
