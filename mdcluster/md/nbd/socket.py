"""A stream socket as the NBD server uses it: exact reads, unmixed sends, few copies.

Payloads are received straight into the buffer that is handed on and sent straight from the
buffer that was handed in. Only what arrives together with a header passes a small buffer, so
that many small requests cost one system call.
"""

import asyncio
import select
import socket
from contextlib import suppress
from typing import Final

from mdcluster.md.buffers import aligned_buffer

_AHEAD_BYTES: Final = 64 << 10  # of a large payload, this much at most is copied once more
_BURST_BYTES: Final = 1 << 20
_SEND_BUFFER_BYTES: Final = 2 << 20  # takes a large reply in one call; net.core.wmem_max caps it


async def accept(listener: socket.socket) -> socket.socket:
    """As `loop.sock_accept`, which logs a traceback if it is cancelled as a client connects."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listener.fileno(), readable.set)
    try:
        while True:
            with suppress(BlockingIOError):
                return listener.accept()[0]
            await readable.wait()
            readable.clear()
    finally:
        loop.remove_reader(listener.fileno())


class StreamSocket:
    """Owns a connected non-blocking stream socket; one reader, any number of senders."""

    def __init__(self, sock: socket.socket) -> None:
        """Take over `sock`; :meth:`close` closes it."""
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        self._sock = sock
        self._loop = asyncio.get_running_loop()
        self._ahead = aligned_buffer(_AHEAD_BYTES)  # takes memory only as it is used
        self._ahead_lo = self._ahead_hi = 0
        self._burst_bytes = 0
        self._sending = asyncio.Lock()
        self._drained = False
        self._watching = self._woke = False
        self._readable: asyncio.Future[None] | None = None
        self._hangup = select.poll()
        self._hangup.register(sock, 0)  # POLLHUP and POLLERR come unasked

    def take(self, length_bytes: int) -> memoryview | None:
        """The next bytes if they have been read ahead; valid until the next receive."""
        lo = self._ahead_lo
        if lo + length_bytes > self._ahead_hi:
            return None
        self._ahead_lo = hi = lo + length_bytes
        return self._ahead[lo:hi]

    async def receive(self, length_bytes: int) -> bytes:
        """Exactly `length_bytes` (small: headers); IncompleteReadError at the end of the stream."""
        data = bytearray(length_bytes)
        await self.receive_into(memoryview(data))
        return bytes(data)

    async def receive_into(self, target: memoryview) -> None:
        """Fill `target`; IncompleteReadError at the end of the stream, OSError if it broke."""
        filled = 0
        while filled < len(target):
            if self._ahead_lo == self._ahead_hi:
                if len(target) - filled >= _AHEAD_BYTES:
                    filled += await self._fill(target[filled:], target[:filled], len(target))
                    continue
                self._ahead_lo = 0
                self._ahead_hi = 0
                self._ahead_hi = await self._fill(self._ahead, target[:filled], len(target))
            taken = min(len(target) - filled, self._ahead_hi - self._ahead_lo)
            target[filled : filled + taken] = self._ahead[self._ahead_lo : self._ahead_lo + taken]
            self._ahead_lo += taken
            filled += taken

    async def _fill(self, free: memoryview, have: memoryview, wanted_bytes: int) -> int:
        while True:
            # A receive that never has to wait never yields either: let others run.
            if self._drained or self._burst_bytes >= _BURST_BYTES:
                self._burst_bytes = 0
                await self._until_readable()
            try:
                count = self._sock.recv_into(free)
                break
            except BlockingIOError:
                self._drained = True
        if count == 0:
            raise asyncio.IncompleteReadError(bytes(have[:_AHEAD_BYTES]), wanted_bytes)
        self._drained = count < len(free)
        self._burst_bytes += count
        return count

    def _until_readable(self) -> "asyncio.Future[None]":
        """Unlike `loop.sock_recv_into`, this keeps the socket registered between requests."""
        if not self._watching:
            self._watching = True
            self._loop.add_reader(self._sock.fileno(), self._on_readable)
        self._readable = self._loop.create_future()
        return self._readable

    def _on_readable(self) -> None:
        if self._readable is None or self._readable.done():
            self._unwatch()  # back-pressure
        elif self._woke:
            self._woke = False  # polled before the reader ran; repeated if there is more
        else:
            self._woke = True
            self._readable.set_result(None)

    def _unwatch(self) -> None:
        if self._watching:
            self._watching = self._woke = False
            self._loop.remove_reader(self._sock.fileno())

    async def send(self, head: bytes, body: bytes | bytearray | memoryview = b"") -> None:
        """Send `head` and `body` with nothing of another sender in between.

        Raises OSError if the connection is broken. Cancelled in the middle it breaks the
        connection: half a message cannot be taken back.
        """
        async with self._sending:
            try:
                await self._send_parts(head, body)
            except asyncio.CancelledError:
                self.shutdown()
                raise

    async def _send_parts(self, head: bytes, body: bytes | bytearray | memoryview) -> None:
        sent = 0
        with suppress(BlockingIOError, InterruptedError):
            sent = self._sock.sendmsg([head, body])
        if sent < len(head):
            await self._loop.sock_sendall(self._sock, head[sent:])
            sent = len(head)
        if sent < len(head) + len(body):
            await self._loop.sock_sendall(self._sock, memoryview(body)[sent - len(head) :])

    def has_peer(self) -> bool:
        """Whether the other end is open, whatever it has sent that nobody has read yet."""
        return not self._hangup.poll(0)

    def shutdown(self) -> None:
        """Break the connection at once: reader and senders end, the peer sees the end."""
        with suppress(OSError):  # already closed by the peer: what was wanted
            self._sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Give the socket back; only when nobody reads or sends any more."""
        self._unwatch()
        self._sock.close()
