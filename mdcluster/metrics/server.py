"""An HTTP server for GET /metrics that runs on the event loop, with bounded cost.

prometheus_client's own server starts a thread for each connection and has no timeout. In this
daemon those threads would run at real-time priority and compete with the heartbeats.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

from prometheus_client import Metric, generate_latest

log = logging.getLogger("mdcluster.metrics")

CONNECTIONS_MAX = 16
REQUEST_MAX_BYTES = 16 * 1024
TIMEOUT_S = 10.0
PAGE_CACHE_TTL_S = 1.0
RETRY_S = 5.0


@dataclass
class _SingleMetricCollector:
    family: Metric

    def collect(self) -> Iterable[Metric]:
        return [self.family]


class MetricsServer:
    def __init__(self, host: str, port: int, collect: Callable[[], Iterable[Metric]]) -> None:
        self._address = host, port
        self._collect = collect
        self._clients: dict[asyncio.Task[None], asyncio.StreamWriter] = {}
        self._render_lock = asyncio.Lock()
        self._page = b""
        self._rendered_at_s = -math.inf

    async def run(self) -> None:
        server = await self._listen()
        log.info("serving metrics on %s port %d", *self._address)
        try:
            await asyncio.Event().wait()
        finally:
            server.close()
            for task in [*self._clients]:
                self._drop(task)

    async def _listen(self) -> asyncio.Server:
        """Retry until the port can be bound. A busy port must not stop the daemon."""
        reported = False
        while True:
            try:
                return await asyncio.start_server(
                    self._accept, *self._address, limit=REQUEST_MAX_BYTES
                )
            except OSError as error:
                if not reported:
                    log.error("cannot serve metrics, retrying: %s; check [metrics] listen", error)
                reported = True
            await asyncio.sleep(RETRY_S)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._clients) >= CONNECTIONS_MAX:
            self._drop(next(iter(self._clients)))  # Drop the oldest client, which may be idle.
        task = asyncio.create_task(self._serve(reader, writer))
        self._clients[task] = writer
        task.add_done_callback(self._drop)

    def _drop(self, task: asyncio.Task[None]) -> None:
        if writer := self._clients.pop(task, None):
            writer.transport.abort()
            if not task.done():
                task.cancel()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            async with asyncio.timeout(TIMEOUT_S):
                request = await reader.readuntil(b"\r\n\r\n")
                status, body = "404 Not Found", b"use GET /metrics\n"
                if request.startswith((b"GET /metrics ", b"GET /metrics?")):
                    status, body = "200 OK", await self._render()
                head = (
                    f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n"
                    "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n\r\n"
                )
                writer.transport.set_write_buffer_limits(0)  # Make `drain` wait for the last byte.
                writer.write(head.encode() + body)
                await writer.drain()

    async def _render(self) -> bytes:
        async with self._render_lock:
            if time.monotonic() - self._rendered_at_s >= PAGE_CACHE_TTL_S:
                parts = []
                for family in self._collect():
                    await asyncio.sleep(0)  # Let the event loop handle heartbeats.
                    parts.append(generate_latest(_SingleMetricCollector(family)))
                self._page, self._rendered_at_s = b"".join(parts), time.monotonic()
            return self._page
