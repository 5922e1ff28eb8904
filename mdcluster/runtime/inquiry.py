"""Collects the waits of all nodes for `mdcadm --why`.

Nothing is decided here, so the exchange bypasses the core and the lane. It works without a writer
and while a state directory hangs.
"""

import asyncio
import json
import secrets
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import astuple, dataclass
from typing import ClassVar

from mdcluster.control.arrays import Waiting
from mdcluster.control.protocol import LINE_MAX_BYTES
from mdcluster.control.status import WhyData
from mdcluster.core.model import NodeId, Words

DEADLINE_S = 1.0
_KEYS_BYTES = 200  # allowance per wait; it also keeps their number below shape.ITEMS_MAX
WAITS_MAX = 256
"""Per answer, so that it fits in one message and in one control reply."""


@dataclass(frozen=True, slots=True)
class WhyRequest:
    SINCE: ClassVar[int] = 3

    token: int


@dataclass(frozen=True, slots=True)
class WaitRecord:
    """The wire form of `Waiting`."""

    subject: Words
    reason: Words
    since_ms: int
    cause: str
    by: tuple[Words, ...]
    ends: Words


@dataclass(frozen=True, slots=True)
class WhyReply:
    SINCE: ClassVar[int] = 3

    token: int
    waits: tuple[WaitRecord, ...]


class Inquiry:
    """send: returns False if the peer is gone or too old. `local_waits` supplies the answers."""

    def __init__(self, send: Callable[[NodeId, WhyRequest | WhyReply], bool]) -> None:
        self._send = send
        self._pending: dict[tuple[NodeId, int], asyncio.Future[WhyReply]] = {}
        self.local_waits: Callable[[], tuple[Waiting, ...]] = tuple

    async def ask(self, nodes: Iterable[NodeId]) -> dict[NodeId, list[Waiting]]:
        """The waits of those nodes that answer in time."""
        request, loop = WhyRequest(secrets.randbits(63)), asyncio.get_running_loop()
        asked = {(n, request.token): loop.create_future() for n in nodes if self._send(n, request)}
        self._pending |= asked
        try:
            if asked:
                await asyncio.wait(asked.values(), timeout=DEADLINE_S)
        finally:
            for key in asked:
                self._pending.pop(key, None)
        return {
            node: [Waiting(*astuple(wait)) for wait in reply.result().waits]
            for (node, _), reply in asked.items()
            if reply.done()
        }

    def receive(self, node: NodeId, message: WhyRequest | WhyReply) -> None:
        if isinstance(message, WhyRequest):
            waits = tuple(WaitRecord(*wait) for wait in _limited(self.local_waits()))
            self._send(node, WhyReply(message.token, waits))
        elif reply := self._pending.pop((node, message.token), None):
            reply.set_result(message)


def _limited(waits: tuple[Waiting, ...]) -> Iterable[Waiting]:
    """If there are too many, keep the oldest."""
    if len(waits) <= WAITS_MAX:
        return waits
    return sorted(waits, key=lambda wait: -wait.since_ms)[:WAITS_MAX]


def for_reply(waits: tuple[Waiting, ...]) -> tuple[Waiting, ...]:
    """As many as fit in a control reply. The most frequent cause is cut first."""
    while len(json.dumps(waits)) + _KEYS_BYTES * len(waits) > LINE_MAX_BYTES * 3 // 4:
        cause, count = Counter(wait.cause for wait in waits).most_common(1)[0]
        same = [wait for wait in waits if wait.cause == cause]
        waits = (*(wait for wait in waits if wait.cause != cause), *same[: count // 2])
    return waits


def merged(own: WhyData, answers: Mapping[str, Iterable[Waiting]]) -> WhyData:
    """This node's waits, then what the writer adds, then what other nodes add."""
    found = list(own.waiting)
    for name in sorted(answers, key=lambda name: (name != own.writer, name)):
        keys, texts = {w.key for w in found}, {(w.subject, w.reason) for w in found}
        found += [
            wait._replace(reason=f"{wait.reason} (reported by {name})")
            for wait in answers[name]
            if (wait.subject, wait.reason) not in texts
            and (name == own.writer or wait.key not in keys)
        ]
    return own._replace(waiting=for_reply(tuple(found)), answered=tuple(sorted(answers)))
