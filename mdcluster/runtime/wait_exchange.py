"""Exchange of waits between nodes: on request for `mdcadm --why`, and unasked for health reports.

The messages bypass the core, so they need no writer and work while a state directory hangs.
"""

import asyncio
import json
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from dataclasses import dataclass
from typing import ClassVar

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.protocol import LINE_MAX_BYTES
from mdcluster.control.status import WhyData
from mdcluster.core.model.cures import WireCures, from_wire
from mdcluster.core.model.features import added
from mdcluster.core.model.ids import NodeId, Text
from mdcluster.core.model.waits import WaitCause
from mdcluster.scheduling.tasks import start_job
from mdcluster.status.node_states import FENCED_NOTICE

DEADLINE_S = 1.0
ANNOUNCE_INTERVAL_S = 1.5
PEER_WAITS_EXPIRY_S = 10.0
"""A peer's waits expire after this time, in case the message that they have ended is lost."""
ANNOUNCEMENT_TOKEN = 0
"""The request ID of a `WhyReply` that is sent unasked."""
_WAIT_OVERHEAD_BYTES = 200  # room for a wait's JSON keys; it also caps waits below `ITEMS_MAX`
WAITS_MAX = 256
"""The most waits sent to a peer, which must fit in one message and one control socket reply."""


@dataclass(frozen=True, slots=True)
class WhyRequest:
    SINCE: ClassVar[int] = 3

    token: int


@dataclass(frozen=True, slots=True)
class ShutdownRequest:
    """Asks a daemon what prevents its shutdown, and also to shut down if `confirmed` is set."""

    SINCE: ClassVar[int] = 5

    token: int
    confirmed: bool


@dataclass(frozen=True, slots=True)
class WaitRecord:
    subject: Text
    reason: Text
    since_ms: int
    cause: str
    by: tuple[Text, ...]
    ends: Text
    cures: WireCures = added((), since=6, optional=True)

    def to_wait_info(self) -> WaitInfo:
        fields = self.subject, self.reason, self.since_ms, self.cause, self.by, self.ends
        return WaitInfo(*fields, from_wire(self.cures))


@dataclass(frozen=True, slots=True)
class WhyReply:
    SINCE: ClassVar[int] = 3

    token: int
    waits: tuple[WaitRecord, ...]


Request = WhyRequest | ShutdownRequest


class WaitExchange:
    """Exchanges waits with peers. `send` returns False if the peer is disconnected or too old."""

    def __init__(self, send: Callable[[NodeId, Request | WhyReply], bool]) -> None:
        self._send = send
        self._pending: dict[tuple[NodeId, int], asyncio.Future[WhyReply]] = {}
        self.local_waits: Callable[[], tuple[WaitInfo, ...]] = tuple
        self.on_shutdown: Callable[[NodeId, ShutdownRequest], Awaitable[tuple[WaitInfo, ...]]]
        self._reply_tasks: set[asyncio.Task[None]] = set()
        self._peer_waits: dict[NodeId, tuple[float, list[WaitInfo]]] = {}
        self._last_announcement: tuple[float, list[object]] = (0.0, [])

    def announce(self, nodes: Iterable[NodeId], waits: tuple[WaitInfo, ...]) -> None:
        """Send this node's waits to `nodes` if they changed, and periodically if there are any."""
        now_s, keys = time.monotonic(), [wait.key for wait in waits]
        then_s, before = self._last_announcement
        if keys != before or (keys and now_s - then_s >= ANNOUNCE_INTERVAL_S):
            self._last_announcement = now_s, [*keys]
            for node in nodes:
                self._reply(node, ANNOUNCEMENT_TOKEN, waits)

    def peer_waits(self, nodes: Container[NodeId]) -> dict[NodeId, list[WaitInfo]]:
        oldest_s = time.monotonic() - PEER_WAITS_EXPIRY_S
        self._peer_waits = {
            n: x for n, x in self._peer_waits.items() if n in nodes and x[0] > oldest_s
        }
        return {node: waits for node, (_, waits) in self._peer_waits.items()}

    async def query_waits(self, nodes: Iterable[NodeId]) -> dict[NodeId, list[WaitInfo]]:
        """Ask the nodes for their waits. Nodes that miss the deadline are left out."""
        answers = await self._request(nodes, WhyRequest(_new_request_token()), DEADLINE_S)
        for node, waits in answers.items():
            _, before = self._peer_waits.get(node, (0.0, []))
            notices = [wait for wait in before if wait.cause == FENCED_NOTICE]  # No reply has them.
            self._peer_waits[node] = time.monotonic(), [*waits, *notices]
        return answers

    async def request_shutdown(
        self, nodes: Iterable[NodeId], confirmed: bool, deadline_s: float
    ) -> dict[NodeId, list[WaitInfo]]:
        return await self._request(
            nodes, ShutdownRequest(_new_request_token(), confirmed), deadline_s
        )

    async def _request(
        self, nodes: Iterable[NodeId], request: Request, deadline_s: float
    ) -> dict[NodeId, list[WaitInfo]]:
        loop = asyncio.get_running_loop()
        replies = {
            (n, request.token): loop.create_future() for n in nodes if self._send(n, request)
        }
        self._pending |= replies
        try:
            if replies:
                await asyncio.wait(replies.values(), timeout=deadline_s)
        finally:
            for key in replies:
                self._pending.pop(key, None)
        return {
            node: [wait.to_wait_info() for wait in reply.result().waits]
            for (node, _), reply in replies.items()
            if reply.done()
        }

    def receive(self, node: NodeId, message: Request | WhyReply) -> None:
        if isinstance(message, WhyRequest):
            self._reply(node, message.token, self.local_waits())
        elif isinstance(message, ShutdownRequest):
            task = start_job("shutdown request", self._answer_shutdown(node, message))
            self._reply_tasks.add(task)
            task.add_done_callback(self._reply_tasks.discard)
        elif message.token == ANNOUNCEMENT_TOKEN:
            self._peer_waits[node] = (
                time.monotonic(),
                [wait.to_wait_info() for wait in message.waits],
            )
        elif reply := self._pending.pop((node, message.token), None):
            reply.set_result(message)

    async def _answer_shutdown(self, node: NodeId, request: ShutdownRequest) -> None:
        self._reply(node, request.token, await self.on_shutdown(node, request))

    def _reply(self, node: NodeId, token: int, waits: tuple[WaitInfo, ...]) -> None:
        # The message encoder rejects subclasses of `str`, such as `WaitCause`.
        plain = (wait._replace(cause=str(wait.cause)) for wait in _oldest_waits(waits))
        self._send(node, WhyReply(token, tuple(WaitRecord(*wait) for wait in plain)))


def _new_request_token() -> int:
    return secrets.randbits(62) + 1


def _oldest_waits(waits: tuple[WaitInfo, ...]) -> Iterable[WaitInfo]:
    if len(waits) <= WAITS_MAX:
        return waits
    return sorted(waits, key=lambda wait: (wait.cause == WaitCause.QUEUED, -wait.since_ms))[
        :WAITS_MAX
    ]


def trim_to_fit_reply(waits: tuple[WaitInfo, ...]) -> tuple[WaitInfo, ...]:
    """Drop waits, most frequent cause first, until the rest fit in one control socket reply."""
    while len(json.dumps(waits)) + _WAIT_OVERHEAD_BYTES * len(waits) > LINE_MAX_BYTES * 3 // 4:
        cause, count = Counter(wait.cause for wait in waits).most_common(1)[0]
        same = [wait for wait in waits if wait.cause == cause]
        waits = (*(wait for wait in waits if wait.cause != cause), *same[: count // 2])
    return waits


def merge_waits(own: WhyData, answers: Mapping[str, Iterable[WaitInfo]]) -> WhyData:
    """Merge the waits of this node, the writer and the other nodes, omitting duplicates."""
    found = list(own.waiting)
    for name in sorted(answers, key=lambda name: (name != own.writer, name)):
        keys, texts = {w.key for w in found}, {(w.subject, w.reason) for w in found}
        found += [
            wait._replace(reason=f"{wait.reason} (reported by {name})")
            for wait in answers[name]
            if (wait.subject, wait.reason) not in texts
            and (name == own.writer or wait.key not in keys)
        ]
    return own._replace(waiting=trim_to_fit_reply(tuple(found)), answered=tuple(sorted(answers)))
