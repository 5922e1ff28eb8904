"""Heartbeats overtake queued work, and the queue is bounded."""

import asyncio

import pytest

from mdcluster.core.messages import Beat, Query
from mdcluster.runtime import inbox
from mdcluster.runtime.loop import CODEC

BEAT = Beat(1, 1, 1, ())


@pytest.fixture
def busy(monkeypatch):
    """Return an inbox that delivers one message per loop iteration, and the delivered messages."""
    monkeypatch.setattr(inbox, "SLICE_S", 0)
    seen = []
    return inbox.Inbox(lambda _, payload: seen.append(CODEC.decode(payload))), seen


async def test_heartbeats_go_first_and_retransmissions_are_dropped(busy):
    box, seen = busy
    for message in (Query(1), Query(2), Query(3), Query(2), BEAT):
        box.put("a", CODEC.encode(message))
    for _ in range(5):
        await asyncio.sleep(0)
    assert seen == [Query(1), BEAT, Query(2), Query(3)]


async def test_a_full_queue_drops_all_but_heartbeats(busy, monkeypatch):
    box, seen = busy
    monkeypatch.setattr(inbox, "QUEUE_MAX", 1)
    for message in (Query(1), Query(2), Query(3), BEAT):
        box.put("a", CODEC.encode(message))
    box.flush("a")
    assert seen == [Query(1), BEAT, Query(2)]
