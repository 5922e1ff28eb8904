"""The queue of messages from peers to the core, which lets heartbeats overtake other messages.

Messages are handled in short time slices. In between, the event loop reads its sockets and runs
its timers, and heartbeats and vote requests bypass the queue. The protocol tolerates that
reordering, and the loss of messages when the queue is full.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable

import msgpack  # type: ignore[import-untyped]

from mdcluster.core import messages
from mdcluster.core.model.features import tag_of

TIME_SLICE_S = 0.005
QUEUE_MAX = 16_384
QUEUE_MAX_BYTES = 64 << 20

URGENT = (
    messages.Heartbeat,
    messages.HeartbeatAck,
    messages.PreVote,
    messages.RequestVote,
)
"""Messages that are delivered at once. `Vote` replies are not: each carries all entries, and
handling more of them than a quorum needs would delay the new writer's first lease."""
# An encoded message begins with a one-byte array header and its tag.
_URGENT_TAGS = tuple(msgpack.packb(tag_of(kind)) for kind in URGENT)


class Inbox:
    """Peers' messages in order of arrival. A duplicate of a queued message is dropped."""

    def __init__(self, deliver: Callable[[str, bytes], None]) -> None:
        self._deliver = deliver
        self._queue: OrderedDict[tuple[str, bytes], None] = OrderedDict()
        self._size_bytes = 0
        self._slice_end_s: float | None = None

    def put(self, node: str, payload: bytes) -> None:
        if payload.startswith(_URGENT_TAGS, 1) or (self._has_time_in_slice() and not self._queue):
            self._deliver(node, payload)
            return
        full = len(self._queue) >= QUEUE_MAX or self._size_bytes >= QUEUE_MAX_BYTES
        if not full and (node, payload) not in self._queue:
            self._queue[node, payload] = None
            self._size_bytes += len(payload)

    def flush(self, node: str) -> None:
        """Deliver a lost peer's messages now, so that none is attributed to its next daemon."""
        for item in [item for item in self._queue if item[0] == node]:
            self._deliver_queued(item)

    def clear(self) -> None:
        self._queue.clear()
        self._size_bytes = 0

    def _has_time_in_slice(self) -> bool:
        if self._slice_end_s is None:
            self._slice_end_s = time.monotonic() + TIME_SLICE_S
            asyncio.get_running_loop().call_soon(self._next_slice)
            return True
        return time.monotonic() < self._slice_end_s

    def _next_slice(self) -> None:
        self._slice_end_s = None
        while self._queue and self._has_time_in_slice():
            self._deliver_queued(next(iter(self._queue)))

    def _deliver_queued(self, item: tuple[str, bytes]) -> None:
        del self._queue[item]
        self._size_bytes -= len(item[1])
        self._deliver(*item)
