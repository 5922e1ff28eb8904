"""The server of the control socket, which dispatches requests and publishes events.

No client may delay another client or the daemon. Output waits in a bounded queue, and a client
that does not read it is dropped. Clients, open requests and line length are all limited.
"""

import asyncio
import contextlib
import fcntl
import logging
import os
import stat
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from mdcluster.control import access
from mdcluster.control.credentials import peer_credentials
from mdcluster.control.errors import ProtocolError, SocketInUseError
from mdcluster.control.protocol import (
    CLIENTS_MAX,
    KEEPALIVE_S,
    LINE_MAX_BYTES,
    NO_ID,
    OPEN_REQUESTS_MAX,
    EventLine,
    Reply,
    Request,
    decode_request,
    encode,
    request_id_of_line,
)
from mdcluster.control.verbs import EventsArgs, Verb, parse_args
from mdcluster.core.model.reasons import Code, Refusal, ReplyState
from mdcluster.errors import MdclusterError

QUEUE_MAX_BYTES = 4 * LINE_MAX_BYTES
QUEUE_MAX_LINES = 1024
SUN_PATH_MAX_BYTES = 107
"""The longest path of a Unix socket: the size of `sun_path` minus its NUL (unix(7))."""

log = logging.getLogger(__name__)

RequestHandler = Callable[[Request, "ReplySink"], Awaitable[None]]


class ReplySink:
    """Sends the replies to one request: any number of `waiting`, then one `done` or `refused`."""

    def __init__(
        self, request_id: int, send: Callable[[Reply], None], caller: access.Caller | None = None
    ) -> None:
        self.caller = caller
        self._request_id = request_id
        self._send = send
        self._last_waiting_reply: Reply | None = None
        self.finished = False

    def waiting(self, text: str, data: Any = None) -> None:
        assert not self.finished, "a final reply was given"
        self._last_waiting_reply = Reply(self._request_id, ReplyState.WAITING, text, data)
        self._send(self._last_waiting_reply)

    def done(self, text: str = "", data: Any = None) -> None:
        """Send the final success reply. `data` is a named tuple, JSON values or None."""
        self._finish(Reply(self._request_id, ReplyState.DONE, text, data))

    def refused(self, refusal: Refusal) -> None:
        self._finish(Reply.refusing(self._request_id, refusal))

    def send_keepalive(self) -> None:
        """Repeat the last `waiting` reply, so that the client does not time out."""
        if not self.finished:
            self._send(self._last_waiting_reply or Reply(self._request_id, ReplyState.WAITING))

    def _finish(self, reply: Reply) -> None:
        assert not self.finished, "a final reply was given"
        self.finished = True
        self._send(reply)


class ControlServer:
    """Serves one control socket between `start` and `close`.

    `handler` runs in its own task for each valid request, except for the verb `events`. The task
    is cancelled if the client disconnects, but a change that was already proposed continues.
    Members of the group `read_gid` may also connect, and may use the read-only verbs.
    """

    def __init__(
        self,
        path: Path | str,
        handler: RequestHandler,
        *,
        keepalive_s: float = KEEPALIVE_S,
        read_gid: int | None = None,
    ):
        self.path = Path(path)
        self._handler = handler
        self._keepalive_s = keepalive_s
        self._server: asyncio.Server | None = None
        self._clients: set[_Client] = set()
        self._lock_fd = -1
        self._socket_inode = 0
        self._read_gid = read_gid
        self._read_only_throttle = asyncio.Lock()
        self._users = access.UserNames()

    @property
    def client_count(self) -> int:
        return len(self._clients)

    async def start(self) -> None:
        """Start listening. Raise SocketInUseError if the path is taken or unusable."""
        if len(os.fsencode(self.path)) > SUN_PATH_MAX_BYTES:
            raise SocketInUseError(
                f"{self.path}: a socket path can have at most {SUN_PATH_MAX_BYTES} bytes; set a "
                "shorter [paths] run_dir"
            )
        self._lock_fd = _lock_socket_path(self.path)
        try:
            await self._listen()
        except BaseException:
            os.close(self._lock_fd)
            raise

    async def _listen(self) -> None:
        """Bind, restrict the permissions, and only then listen, so nobody connects too early."""
        with contextlib.suppress(FileNotFoundError):
            self.path.unlink()
        self._server = await asyncio.start_unix_server(
            self._accept, self.path, limit=LINE_MAX_BYTES, start_serving=False
        )
        self.path.chmod(0o600)
        if self._read_gid is not None:
            try:
                os.chown(self.path, -1, self._read_gid)
                self.path.chmod(0o660)
            except OSError as error:
                log.warning("cannot open %s to control.read_group: %s", self.path, error.strerror)
        self._socket_inode = self.path.stat().st_ino
        await self._server.start_serving()

    async def close(self) -> None:
        if self._server is None:
            return
        self._server.close()
        clients = tuple(self._clients)
        for client in clients:
            client.drop("the daemon is stopping")
        await asyncio.gather(*(client.ended.wait() for client in clients))
        await self._server.wait_closed()
        self._server = None
        with contextlib.suppress(FileNotFoundError):
            if self.path.stat().st_ino == self._socket_inode:
                self.path.unlink()
        os.close(self._lock_fd)

    def wanted(self, kind: str) -> bool:
        return any(client.is_subscribed(kind) for client in self._clients)

    def publish(self, kind: str, **fields: Any) -> None:
        """Send an event to its subscribers without blocking. Drop any client that falls behind."""
        listeners = [client for client in self._clients if client.is_subscribed(kind)]
        if not listeners:
            return
        line = encode(EventLine(kind, fields))
        for client in listeners:
            client.send_line(line)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        credentials = peer_credentials(writer.get_extra_info("socket"))
        read_only = self._read_gid is not None and credentials.uid not in (0, os.geteuid())
        throttle = self._read_only_throttle if read_only else None
        client = _Client(reader, writer, self._handler, self._keepalive_s, throttle)
        limit = access.READ_ONLY_CLIENTS_MAX if read_only else CLIENTS_MAX
        if sum(other.read_only == read_only for other in self._clients) >= limit:
            busy = Refusal(Code.BUSY, f"too many clients: {limit} are connected")
            client.send(Reply.refusing(NO_ID, busy))
            await client.flush_and_close()
            return
        self._clients.add(client)
        try:
            if not read_only:
                client.caller = await self._users.look_up_caller(credentials)
            await client.serve()
        finally:
            self._clients.discard(client)
            client.ended.set()


class _Client:
    """One client connection, with a read loop, a sender task and one task per request."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        handler: RequestHandler,
        keepalive_s: float,
        read_only_throttle: asyncio.Lock | None,
    ) -> None:
        """Read-only clients share the lock `read_only_throttle`. Other clients get None."""
        self.read_only = read_only_throttle is not None
        self.caller: access.Caller | None = None
        self._read_only_throttle = read_only_throttle
        self._reader = reader
        self._writer = writer
        self._handler = handler
        self._keepalive_s = keepalive_s
        self._requests: dict[int, asyncio.Task[None]] = {}
        self._output_queue: asyncio.Queue[bytes] = asyncio.Queue(QUEUE_MAX_LINES)
        self._queued_bytes = 0
        self._subscribed_kinds: tuple[str, ...] | None = None
        self._dropped = False
        self.ended = asyncio.Event()

    def is_subscribed(self, kind: str) -> bool:
        return self._subscribed_kinds is not None and (
            not self._subscribed_kinds or kind in self._subscribed_kinds
        )

    def send(self, reply: Reply) -> None:
        """Queue a reply, or a refusal in its place if the reply is too long or not valid JSON."""
        try:
            line = encode(reply)
        except ProtocolError as bad:
            line = encode(Reply.refusing(reply.id, Refusal(Code.INTERNAL, str(bad))))
        self.send_line(line)

    def send_line(self, line: bytes) -> None:
        if self._dropped:
            return
        if self._queued_bytes + len(line) > QUEUE_MAX_BYTES or self._output_queue.full():
            self.drop("it is not reading its replies")
            return
        self._queued_bytes += len(line)
        self._output_queue.put_nowait(line)

    def drop(self, why: str) -> None:
        if not self._dropped:
            log.info("control client dropped: %s", why)
        self._dropped = True
        self._writer.transport.abort()
        self._reader.feed_eof()

    async def flush_and_close(self) -> None:
        """Flush and close. Abort on a timeout, since unsent data would keep the socket open."""
        transport = self._writer.transport
        transport.set_write_buffer_limits(0)  # Make `drain` wait until the buffer is empty.
        try:
            async with asyncio.timeout(self._keepalive_s):
                # A closing transport discards writes, and would log a warning for each line.
                while not (self._output_queue.empty() or transport.is_closing()):
                    self._writer.write(self._output_queue.get_nowait())
                await self._writer.drain()
        except OSError, TimeoutError:
            transport.abort()
        self._writer.close()

    async def serve(self) -> None:
        """Serve requests until the client disconnects, sends an overlong line, or is dropped."""
        sender = asyncio.create_task(self._send_all())
        try:
            while (line := await self._next_line()) is not None:
                if self._read_only_throttle is not None:
                    async with self._read_only_throttle:
                        await asyncio.sleep(access.READ_ONLY_DELAY_S)
                self._receive(line)
        finally:
            tasks = [sender, *self._requests.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self.flush_and_close()

    async def _next_line(self) -> bytes | None:
        try:
            line = await self._reader.readuntil(b"\n")
        except asyncio.IncompleteReadError:
            return None
        except asyncio.LimitOverrunError:
            text = f"a line of more than {LINE_MAX_BYTES} bytes"
            self.send(Reply.refusing(NO_ID, Refusal(Code.BAD_REQUEST, text)))
            return None
        except OSError:
            return None
        return None if self._dropped else line

    def _receive(self, line: bytes) -> None:
        try:
            request = decode_request(line)
            args = parse_args(request)
        except ProtocolError as bad:
            self.send(Reply.refusing(request_id_of_line(line), bad.refusal.prefixed("bad request")))
            return
        if self.read_only and not access.is_read_only(request):
            cause = f"{request.verb}: this user has read-only access"
            denied = Refusal(Code.PERMISSION_DENIED, cause, "run it as root")
            self.send(Reply.refusing(request.id, denied))
            return
        if request.id in self._requests:
            text = f"bad request: id {request.id} is already in use by a request in flight"
        elif len(self._requests) >= OPEN_REQUESTS_MAX:
            text = f"too many requests: {OPEN_REQUESTS_MAX} are in flight on this connection"
        else:
            if isinstance(args, EventsArgs):
                self._subscribed_kinds = args.kinds
            task = asyncio.create_task(self._answer(request))
            self._requests[request.id] = task
            return
        self.send(Reply.refusing(request.id, Refusal(Code.BAD_REQUEST, text)))

    async def _answer(self, request: Request) -> None:
        """Run the handler for one request, and send a final reply even if the handler fails."""
        sink = ReplySink(request.id, self.send, self.caller)
        keepalives = asyncio.create_task(self._send_keepalives(sink))
        try:
            if request.verb == Verb.EVENTS:
                sink.waiting("subscribed")
                await asyncio.Event().wait()
            await self._handler(request, sink)
            if not sink.finished:
                log.error("control request %s ended without a reply", request.verb)
                sink.refused(
                    Refusal(
                        Code.INTERNAL, f"{request.verb}: the daemon gave no answer; see its log"
                    )
                )
        except MdclusterError as error:
            if not sink.finished:
                sink.refused(error.refusal)
        except Exception:
            log.exception("control request %s failed", request.verb)
            if not sink.finished:
                text = f"{request.verb}: internal error in the daemon; see its log"
                sink.refused(Refusal(Code.INTERNAL, text))
        finally:
            keepalives.cancel()
            self._requests.pop(request.id, None)

    async def _send_keepalives(self, sink: ReplySink) -> None:
        while True:
            await asyncio.sleep(self._keepalive_s)
            sink.send_keepalive()

    async def _send_all(self) -> None:
        """Send one line at a time, so that a slow client's backlog stays in the bounded queue."""
        with contextlib.suppress(OSError):
            while True:
                line = await self._output_queue.get()
                self._writer.write(line)
                await self._writer.drain()
                self._queued_bytes -= len(line)


def _lock_socket_path(path: Path) -> int:
    """Lock the socket path and return the lock's descriptor. A socket found there is then stale."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o755)
        handle = os.open(f"{path}.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise SocketInUseError(f"cannot create the control socket {path}: {error}") from None
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(handle)
        raise SocketInUseError(
            f"another daemon owns the control socket {path}; stop it, or give this one another "
            "run directory"
        ) from None
    if os.path.lexists(path) and not stat.S_ISSOCK(os.lstat(path).st_mode):
        os.close(handle)
        raise SocketInUseError(f"{path} is not a socket; move it away")
    return handle
