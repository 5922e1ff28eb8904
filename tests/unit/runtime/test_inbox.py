"""Heartbeats overtake queued work, and the queue is bounded."""

import asyncio

import pytest

from mdcluster.core.messages import Heartbeat, ReportRequest
from mdcluster.runtime import inbox
from mdcluster.runtime.loop import CODEC

HEARTBEAT = Heartbeat(1, 1, 1, ())


@pytest.fixture
def slow_inbox(monkeypatch):
    """Return an inbox that delivers one message per loop iteration, and the delivered messages."""
    monkeypatch.setattr(inbox, "TIME_SLICE_S", 0)
    seen = []
    return inbox.Inbox(lambda _, payload: seen.append(CODEC.decode(payload))), seen


async def test_heartbeats_go_first_and_retransmissions_are_dropped(slow_inbox):
    box, seen = slow_inbox
    for message in (
        ReportRequest(1),
        ReportRequest(2),
        ReportRequest(3),
        ReportRequest(2),
        HEARTBEAT,
    ):
        box.put("a", CODEC.encode(message))
    for _ in range(5):
        await asyncio.sleep(0)
    assert seen == [ReportRequest(1), HEARTBEAT, ReportRequest(2), ReportRequest(3)]


async def test_a_full_queue_drops_all_but_heartbeats(slow_inbox, monkeypatch):
    box, seen = slow_inbox
    monkeypatch.setattr(inbox, "QUEUE_MAX", 1)
    for message in (ReportRequest(1), ReportRequest(2), ReportRequest(3), HEARTBEAT):
        box.put("a", CODEC.encode(message))
    box.flush("a")
    assert seen == [ReportRequest(1), HEARTBEAT, ReportRequest(2)]
