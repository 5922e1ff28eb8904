"""Tests of a member's I/O counters, from sysfs or the embedded queue through to the metrics."""

import errno
import os

import pytest

from mdcluster.control.member_io import MemberCounters
from mdcluster.control.status import ClusterStatus, NodeRole, QuorumInfo
from mdcluster.host import blockdev
from mdcluster.md.io.counters import IoCounters, disk_counters
from mdcluster.md.io.queue import IoQueue, IoRequest
from mdcluster.metrics.snapshot import metric_families


def test_the_kernels_reads_and_writes_are_added(tmp_path, monkeypatch):
    monkeypatch.setattr(blockdev, "SYS", tmp_path)
    (tmp_path / "dev/block/8:16").mkdir(parents=True)
    (tmp_path / "dev/block/8:16/stat").write_text("10 1 80 30 5 2 40 70 0 90 100\n")
    assert disk_counters((8, 16), 2) == IoCounters(15, 100, 2)
    assert disk_counters((8, 32), 2) == IoCounters(errors=2)


async def test_the_embedded_queue_counts_a_failed_request():
    queue = IoQueue("member", 20_000)
    await queue.submit(IoRequest(os.getpid)).future
    with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        await queue.submit(IoRequest(os.read, -1, 1)).future
    assert (queue.counters.requests, queue.counters.errors) == (2, 1)


def test_the_metrics_are_in_seconds():
    status = ClusterStatus("c", "u", "a", "a", NodeRole.WRITER, "a", 1, 1, QuorumInfo(1, 1, 1), ())
    found = metric_families(status, [], {}, [MemberCounters("r", "m", 15, 100, 2)])
    samples = (one for family in found for one in family.samples if "member" in one.labels)
    assert {one.name: one.value for one in samples} == {
        "mdcluster_member_requests_total": 15,
        "mdcluster_member_request_seconds_total": 0.1,
        "mdcluster_member_errors_total": 2,
    }
