"""A control server that runs in its own thread, for testing synchronous clients."""

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any

from mdcluster.control.protocol import Request
from mdcluster.control.server import ControlServer, ReplySink, RequestHandler
from mdcluster.core.model.reasons import Code, Refusal
from tests.unit.limits import LIMIT_S

READY_MAX_S = LIMIT_S


class FakeDaemon:
    """A context manager that serves `handler` on `path` and records all requests in `requests`."""

    def __init__(self, path: Path, handler: RequestHandler, keepalive_s: float = 5.0) -> None:
        self.path = path
        self.requests: list[Request] = []
        self._handler = handler
        self._keepalive_s = keepalive_s
        self._loop = asyncio.new_event_loop()
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._end = asyncio.Event()

    def __enter__(self) -> FakeDaemon:
        self._thread.start()
        assert self._ready.wait(READY_MAX_S)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._loop.call_soon_threadsafe(self._end.set)
        self._thread.join(READY_MAX_S)
        assert not self._thread.is_alive()

    def publish(self, kind: str, **fields: Any) -> None:
        self._loop.call_soon_threadsafe(lambda: self.server.publish(kind, **fields))

    def _run(self) -> None:
        self._loop.run_until_complete(self._serve())
        self._loop.close()

    async def _serve(self) -> None:
        self.server = ControlServer(self.path, self._handle, keepalive_s=self._keepalive_s)
        await self.server.start()
        self._ready.set()
        await self._end.wait()
        await self.server.close()

    async def _handle(self, request: Request, sink: ReplySink) -> None:
        self.requests.append(request)
        await self._handler(request, sink)


def canned_handler(given: dict[str, Any]) -> RequestHandler:
    """Return a handler that replies with `given[verb]`: data, `[refusal text]`, or a handler."""

    async def handle(request: Request, sink: ReplySink) -> None:
        data = given.get(request.verb)
        if isinstance(data, list):
            sink.refused(data[0] if isinstance(data[0], Refusal) else Refusal(Code.FAILED, data[0]))
        elif callable(data):
            await _call(data, request, sink)
        else:
            sink.done("", data)

    return handle


async def _call(step: Callable[..., Any], request: Request, sink: ReplySink) -> None:
    await step(request, sink)
