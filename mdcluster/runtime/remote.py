"""Remote calls to another node's daemon, for commands such as `mdcadm --doctor`.

The calls bypass the core, so they need neither a writer nor a working journal. `calls.py`
declares them.
"""

import asyncio
import json
import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import ClassVar

from mdcluster.control.errors import ProtocolError
from mdcluster.control.json_formats import JsonFormat
from mdcluster.control.protocol import LINE_MAX_BYTES
from mdcluster.core.model.ids import NodeId, Text
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import MdclusterError
from mdcluster.scheduling.tasks import start_job
from mdcluster.wire.schema import BINARY_MAX_BYTES

log = logging.getLogger(__name__)

RESULT_MAX_BYTES = LINE_MAX_BYTES * 3 // 4
"""The size limit of a remote call's result, which must fit in one reply on the control socket."""
CONCURRENT_CALLS_MAX = 64
"""The limit for each caller, since all nodes that join arrays ask the same node at once."""


@dataclass(frozen=True)
class ArgumentFormat[A]:
    """Converts between a call's argument and the text on the wire.

    `read` raises ValueError or `MdclusterError` if the text is invalid.
    """

    read: Callable[[str], A]
    write: Callable[[A], str]


@dataclass(frozen=True)
class RemoteCall[A, R]:
    name: str
    argument: ArgumentFormat[A]
    result: JsonFormat[R]


@dataclass(frozen=True, slots=True)
class CallRequest:
    SINCE: ClassVar[int] = 5

    token: int
    method: str
    argument: str


@dataclass(frozen=True, slots=True)
class CallReply:
    SINCE: ClassVar[int] = 5

    token: int
    refusal: Text
    chunks: tuple[bytes, ...]


class RemoteCalls:
    """Makes and serves remote calls. `send` returns False if a peer is disconnected or too old."""

    def __init__(self, me: NodeId, send: Callable[[NodeId, CallRequest | CallReply], bool]) -> None:
        self._handlers: dict[str, Callable[[NodeId, str], Awaitable[object]]] = {}
        self._me = me
        self._send = send
        self._pending: dict[tuple[NodeId, int], asyncio.Future[CallReply]] = {}
        self._serving_tasks: dict[NodeId, set[asyncio.Task[None]]] = {}

    def serve[A, R](
        self, call: RemoteCall[A, R], handler: Callable[[NodeId, A], Awaitable[R]]
    ) -> None:
        """Answer `call` with `handler`, which gets the caller's ID and may raise MdclusterError."""

        async def handle(caller: NodeId, text: str) -> object:
            try:
                argument = call.argument.read(text)
            except ValueError, RecursionError:
                raise MdclusterError("it cannot read the request") from None
            return call.result.write(await handler(caller, argument))

        self._handlers[call.name] = handle

    def stop_serving[A, R](self, call: RemoteCall[A, R]) -> None:
        self._handlers.pop(call.name, None)

    async def call[A, R](
        self, node: NodeId, call: RemoteCall[A, R], argument: A, deadline_s: float
    ) -> R:
        """Make a call on any node, even this one. Return its result, or raise MdclusterError."""
        request = CallRequest(secrets.randbits(62), call.name, call.argument.write(argument))
        try:
            async with asyncio.timeout(deadline_s):
                get_reply = self._reply_to if node == self._me else self._exchange
                reply = await get_reply(node, request)
            if reply.refusal:
                raise MdclusterError(reply.refusal)
            return call.result.read(json.loads(b"".join(reply.chunks)))
        except TimeoutError:
            cause = f"its daemon did not answer within {deadline_s:g} s"
        except ValueError, RecursionError, ProtocolError:
            cause = "its answer cannot be read"
        raise MdclusterError(Refusal(Code.PREPARE_FAILED, cause))

    async def call_each[A, R](
        self, nodes: Iterable[NodeId], call: RemoteCall[A, R], argument: A, deadline_s: float
    ) -> list[R]:
        """Make a call on several nodes at once, and return the results of those that answer."""
        calls = (self.call(node, call, argument, deadline_s) for node in nodes)
        results = await asyncio.gather(*calls, return_exceptions=True)
        return [one for one in results if not isinstance(one, BaseException)]

    async def _exchange(self, node: NodeId, request: CallRequest) -> CallReply:
        if not self._send(node, request):
            raise MdclusterError(Refusal(Code.PREPARE_FAILED, "its daemon is not connected"))
        reply: asyncio.Future[CallReply] = asyncio.get_running_loop().create_future()
        self._pending[node, request.token] = reply
        try:
            return await reply
        finally:
            self._pending.pop((node, request.token), None)

    def receive(self, node: NodeId, message: CallRequest | CallReply) -> None:
        if isinstance(message, CallReply):
            reply = self._pending.pop((node, message.token), None)
            if reply is not None and not reply.done():
                reply.set_result(message)
        elif len(tasks := self._serving_tasks.setdefault(node, set())) < CONCURRENT_CALLS_MAX:
            task = start_job("call from a node", self._serve(node, message))
            tasks.add(task)
            task.add_done_callback(tasks.discard)

    def disconnected(self, node: NodeId) -> None:
        for peer, token in [*self._pending]:
            if peer == node:
                self.receive(node, CallReply(token, "its daemon has disconnected", ()))

    async def _serve(self, node: NodeId, request: CallRequest) -> None:
        self._send(node, await self._reply_to(node, request))

    async def _reply_to(self, caller: NodeId, request: CallRequest) -> CallReply:
        if request.method not in self._handlers:
            return CallReply(request.token, "its daemon does not support this; upgrade it", ())
        try:
            result = await self._handlers[request.method](caller, request.argument)
        except MdclusterError as error:
            return CallReply(request.token, str(error), ())
        except Exception:
            log.exception("%s failed", request.method)
            return CallReply(request.token, "internal error; see its log", ())
        data = json.dumps(result).encode()
        if len(data) > RESULT_MAX_BYTES:
            return CallReply(request.token, f"its answer exceeds {RESULT_MAX_BYTES} bytes", ())
        starts = range(0, len(data), BINARY_MAX_BYTES)
        return CallReply(
            request.token, "", tuple(data[at : at + BINARY_MAX_BYTES] for at in starts)
        )
