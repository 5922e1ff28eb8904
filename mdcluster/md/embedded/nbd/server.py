"""The NBD server, which exports one `BlockBackend` on one Unix socket.

Clients can rely on these rules:

- Requests run concurrently and are answered as they finish. A blocked write delays no other request
  until the connection reaches its `NbdLimits`. The server then stops reading from the connection.
- The server announces CAN_MULTI_CONN. It caches nothing and all connections share one backend, so
  an acknowledged write is visible to reads, and covered by flushes, on every connection. The
  backend's `flush` must guarantee this too.
- A write that has started finishes even if its client disconnects, because cancelling it could
  leave the members different. Only `stop` cancels writes, after a timeout. A write that has not
  started is dropped when its client disconnects, because it could overwrite newer data.
- A request to a stopping array (ESHUTDOWN) gets no reply, and its connection is closed. QEMU
  repeats unanswered requests after it reconnects, but would pass an error on to its guest.
"""

import asyncio
import errno
import itertools
import logging
import socket
import stat
import struct
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from mdcluster.errors import MdclusterError
from mdcluster.md.activity import RequestCounts
from mdcluster.md.embedded.nbd import protocol as proto
from mdcluster.md.embedded.nbd.export import BlockBackend, NbdExport, Negotiation
from mdcluster.md.embedded.nbd.protocol import NbdCommand, NbdError, NbdProtocolError, NbdRequest
from mdcluster.md.embedded.nbd.replies import ReplyQueue
from mdcluster.md.embedded.nbd.socket import StreamSocket, accept
from mdcluster.md.io.buffers import pooled_buffer
from mdcluster.scheduling.tasks import start_monitor

_LOG = logging.getLogger(__name__)
_ACCEPT_RETRY_DELAY_S: Final = 0.5
_CANCEL_WAIT_S: Final = 1.0
_NO_PAYLOAD: Final = memoryview(b"")


class NbdServerError(NbdError):
    """The NBD server cannot start. The message names the socket and how to fix the problem."""


@dataclass(frozen=True, slots=True)
class NbdLimits:
    """The server's resource limits. The request and payload limits apply per connection."""

    connections_max: int = 32
    requests_max: int = 64
    payload_max_bytes: int = 2 * proto.PAYLOAD_MAX_BYTES
    handshake_ms: int = 10_000

    def __post_init__(self) -> None:
        """Reject limits under which a valid request could never be served."""
        if self.payload_max_bytes < proto.PAYLOAD_MAX_BYTES:
            raise ValueError(f"payload_max_bytes must be at least {proto.PAYLOAD_MAX_BYTES}")
        if min(self.connections_max, self.requests_max, self.handshake_ms) < 1:
            raise ValueError("connections_max, requests_max and handshake_ms must be positive")


class _InFlightBudget:
    def __init__(self, limits: NbdLimits) -> None:
        self._limits = limits
        self._requests = 0
        self._payload_bytes = 0
        self._capacity_freed = asyncio.Event()

    def try_reserve(self, payload_bytes: int) -> bool:
        if (
            self._requests >= self._limits.requests_max
            or self._payload_bytes + payload_bytes > self._limits.payload_max_bytes
        ):
            return False
        self._requests += 1
        self._payload_bytes += payload_bytes
        return True

    async def wait_for_room(self) -> None:
        self._capacity_freed.clear()
        await self._capacity_freed.wait()

    def release(self, payload_bytes: int) -> None:
        self._requests -= 1
        self._payload_bytes -= payload_bytes
        self._capacity_freed.set()


class _Connection:
    def __init__(
        self, export: NbdExport, limits: NbdLimits, sock: socket.socket, counts: RequestCounts
    ) -> None:
        self._counts = counts
        self._export = export
        self._limits = limits
        self._stream = StreamSocket(sock)
        self._peer = _peer_of(sock)
        self._budget = _InFlightBudget(limits)
        self._replies = ReplyQueue(sock, self._budget.release, self._on_send_error)
        self._requests: dict[int, asyncio.Task[None]] = {}
        self._reader: asyncio.Task[None] | None = None
        self._reading_stopped = False
        self.saw_shutdown_error = False

    async def run(self) -> None:
        """Serve until a disconnect or `stop_reading`, then finish the requests in flight."""
        try:
            if not self._reading_stopped:
                self._reader = asyncio.create_task(self._read())
                await asyncio.wait([self._reader])
            if self._requests:
                await asyncio.wait(self._requests.values())
            await self._replies.empty.wait()
        finally:
            self._replies.drop()
            self._stream.close()
        if self._reader is not None and not self._reader.cancelled():
            self._reader.result()  # Re-raise an unexpected error, so that the server logs it.

    def stop_reading(self) -> None:
        """Stop reading requests. Requests in flight are still answered."""
        self._reading_stopped = True
        if self._reader is not None:
            self._reader.cancel()

    def cancel(self) -> None:
        self._stream.shutdown()
        self._replies.drop()
        for task in self._requests.values():
            task.cancel()

    async def _read(self) -> None:
        try:
            async with asyncio.timeout(self._limits.handshake_ms / 1000):
                agreed = await Negotiation(self._export, self._stream).run()
            if agreed:
                await self._read_requests()
        except NbdProtocolError as error:
            self._drop_connection(logging.WARNING, str(error))
        except TimeoutError:
            self._drop_connection(logging.WARNING, "it did not finish negotiating in time")
        except asyncio.IncompleteReadError as error:
            if error.partial:
                self._drop_connection(logging.INFO, "it disconnected in the middle of a message")
        except OSError as error:
            self._drop_connection(logging.INFO, str(error))

    def _drop_connection(self, level: int, why: str) -> None:
        _LOG.log(level, "NBD %s: connection of %s dropped: %s",
                 self._export.name, self._peer, why)  # fmt: skip
        self._stream.shutdown()

    async def _read_requests(self) -> None:
        stream, loop = self._stream, asyncio.get_running_loop()
        for number in itertools.count():
            header = stream.take_buffered(proto.REQUEST_BYTES) or await stream.receive(
                proto.REQUEST_BYTES
            )
            request = proto.decode_request(header)
            if request.command == NbdCommand.DISCONNECT:
                return
            cost_bytes = _in_flight_bytes(request)
            while not self._budget.try_reserve(cost_bytes):
                await self._budget.wait_for_room()
            payload = _NO_PAYLOAD
            if cost_bytes and request.command == NbdCommand.WRITE:
                payload = await self._receive_payload(cost_bytes)
            answer = self._answer(number, request, payload, cost_bytes)
            self._requests[number] = loop.create_task(answer)
            del payload  # Do not keep the buffer alive after its request has finished.

    async def _receive_payload(self, length_bytes: int) -> memoryview:
        """Receive a write's data into an aligned buffer, which O_DIRECT can use without a copy."""
        payload = pooled_buffer(length_bytes)
        if ahead := self._stream.take_buffered(length_bytes):
            payload[:] = ahead
        else:
            await self._stream.receive_into(payload)
        return payload.toreadonly()

    async def _answer(
        self, number: int, request: NbdRequest, payload: memoryview, cost_bytes: int
    ) -> None:
        data: bytes | memoryview = b""
        error, kind = 0, request.command != NbdCommand.READ
        self._counts.in_flight[kind] += 1
        try:
            data = await self._export.execute(request, payload, self._stream.has_peer)
        except OSError as failure:
            if failure.errno == errno.ESHUTDOWN:
                self.saw_shutdown_error = True
                self.stop_reading()
                return
            error = proto.nbd_error_of(failure)
            if failure.errno == errno.EIO:  # Other errors are the client's fault, not the array's.
                self._counts.note_failure(failure.strerror or "I/O error")
            _LOG.debug("NBD %s: %s answered: %s", self._export.name, request, failure)
        except MdclusterError as failure:
            error = errno.EIO
            self._counts.note_failure(str(failure))
            _LOG.warning("NBD %s: %s failed: %s", self._export.name, request, failure)
        except Exception:  # noqa: BLE001 - a bug in one request must not stop the server
            _LOG.exception("NBD %s: internal error in a request of %s; dropping its connection",
                           self._export.name, self._peer)  # fmt: skip
            self._stream.shutdown()
            error = errno.EIO
            self._counts.note_failure("internal error; see the daemon's log")
        finally:
            self._counts.in_flight[kind] -= 1
            self._counts.completed[kind] += 1
            del self._requests[number]
        header = proto.encode_reply(request.cookie, error)
        self._replies.put(header, data, cost_bytes, more=bool(self._requests))

    def _on_send_error(self, failure: OSError) -> None:
        _LOG.debug("NBD %s: %s disconnected: %s", self._export.name, self._peer, failure)
        self._stream.shutdown()


class NbdServer:
    """A server for one array on one Unix socket with mode 0600. Misaligned requests get EINVAL."""

    def __init__(
        self,
        path: Path,
        export: str,
        backend: BlockBackend,
        *,
        limits: NbdLimits | None = None,
        align_bytes: int = 1,
    ) -> None:
        """Check the export name, and that `align_bytes` is a power of two, or raise ValueError."""
        if not export or len(export.encode()) > proto.NAME_MAX_BYTES:
            raise ValueError(f"an export name needs 1 to {proto.NAME_MAX_BYTES} bytes")
        if not 1 <= align_bytes <= 65536 or align_bytes & (align_bytes - 1):
            raise ValueError(f"align_bytes must be a power of two up to 65536, not {align_bytes}")
        self.path = path
        self.counts = RequestCounts()
        self._export = NbdExport(export, backend, align_bytes)
        self._limits = limits or NbdLimits()
        self._listener: socket.socket | None = None
        self._socket_inode: tuple[int, int] | None = None
        self._accept_task: asyncio.Task[None] | None = None
        self._connections: dict[asyncio.Task[None], _Connection] = {}

    @property
    def connections(self) -> int:
        """The number of connections, including disconnected clients with requests in flight."""
        return len(self._connections)

    async def start(self) -> None:
        """Start serving. Replace a stale socket file, but raise NbdServerError for a live one."""
        if self._listener is not None:
            raise NbdServerError(f"the NBD server on {self.path} is already started")
        _remove_stale_socket(self.path)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            listener.setblocking(False)
            listener.bind(str(self.path))
            self.path.chmod(0o600)  # No client can connect before `listen`, so there is no race.
            status = self.path.lstat()
            listener.listen(self._limits.connections_max)
        except OSError as error:
            listener.close()
            raise NbdServerError(f"cannot serve NBD on {self.path}: {error}") from error
        self._listener, self._socket_inode = listener, (status.st_dev, status.st_ino)
        self._accept_task = start_monitor("NBD listener", lambda: self._accept(listener))
        _LOG.info("NBD %s: serving on %s", self._export.name, self.path)

    async def stop(self, drain_s: float = 5.0) -> None:
        """Stop listening, remove the socket file, answer pending requests and close connections.

        Requests that are unanswered after `drain_s`, such as blocked writes, are cancelled without
        a reply. A second call does nothing.
        """
        listener, self._listener = self._listener, None
        if listener is None:
            return
        self._unlink()
        if self._accept_task is not None:
            self._accept_task.cancel()
            await asyncio.wait([self._accept_task])
        listener.close()
        for connection in self._connections.values():
            connection.stop_reading()
        await self._wait_connections(drain_s)
        for connection in self._connections.values():
            connection.cancel()
        await self._wait_connections(_CANCEL_WAIT_S)
        if self._connections:
            _LOG.error("NBD %s: the array did not cancel the requests of %d connections",
                       self._export.name, len(self._connections))  # fmt: skip

    async def _wait_connections(self, timeout_s: float) -> None:
        if self._connections:
            await asyncio.wait(list(self._connections), timeout=timeout_s)

    def _unlink(self) -> None:
        with suppress(FileNotFoundError):
            status = self.path.lstat()
            if (status.st_dev, status.st_ino) == self._socket_inode:  # Keep a newer server's file.
                self.path.unlink()

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                sock = await accept(listener)
            except OSError as error:
                _LOG.warning("NBD %s: cannot accept on %s: %s",
                             self._export.name, self.path, error)  # fmt: skip
                await asyncio.sleep(_ACCEPT_RETRY_DELAY_S)
                continue
            if len(self._connections) >= self._limits.connections_max:
                _LOG.warning("NBD %s: %s refused: the limit is %d connections",
                             self._export.name, _peer_of(sock), self.connections)  # fmt: skip
                sock.close()
                continue
            connection = _Connection(self._export, self._limits, sock, self.counts)
            self._start_connection(connection, connection.run())

    def _start_connection(self, connection: _Connection, run: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(run)
        self._connections[task] = connection
        task.add_done_callback(self._on_connection_done)

    def _on_connection_done(self, task: asyncio.Task[None]) -> None:
        if self._connections.pop(task).saw_shutdown_error and self._accept_task is not None:
            self._accept_task.cancel()  # The array is stopping, so clients must not reconnect.
        if not task.cancelled() and (failure := task.exception()) is not None:
            _LOG.error(
                "NBD %s: internal error in a connection", self._export.name, exc_info=failure
            )


def _in_flight_bytes(request: NbdRequest) -> int:
    if request.command == NbdCommand.READ:
        return min(request.length_bytes, proto.PAYLOAD_MAX_BYTES)
    return request.payload_bytes


def _remove_stale_socket(path: Path) -> None:
    try:
        if not stat.S_ISSOCK(path.lstat().st_mode):
            raise NbdServerError(f"{path} exists and is not a socket; remove it or choose another")
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.setblocking(False)
            probe.connect(str(path))
    except FileNotFoundError:
        return
    except ConnectionRefusedError:
        path.unlink(missing_ok=True)
        return
    except BlockingIOError:
        pass  # The listen backlog is full, so a server is running.
    except OSError as error:
        raise NbdServerError(f"cannot check the NBD socket {path}: {error}") from error
    raise NbdServerError(f"another server answers on {path}; stop it first")


def _peer_of(sock: socket.socket) -> str:
    try:
        raw = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    except OSError:
        return "an unknown client"
    pid, uid, _ = struct.unpack("3i", raw)
    return f"pid {pid} (uid {uid})"
