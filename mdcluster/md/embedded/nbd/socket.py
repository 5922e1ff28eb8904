"""The NBD server's stream socket, with exact-length reads, serialised sends and little copying.

Large payloads move directly between the socket and the caller's buffer. Only data that arrives with
a header passes through a read-ahead buffer, so that many small requests cost one system call.
"""

import asyncio
import select
import socket
from contextlib import suppress
from typing import Final

from mdcluster.md.io.buffers import aligned_buffer

_READ_AHEAD_BYTES: Final = 64 << 10  # the read-ahead size; at most this much of a payload is copied
_YIELD_AFTER_BYTES: Final = 1 << 20
_SEND_BUFFER_BYTES: Final = 2 << 20  # SO_SNDBUF for large read replies; capped by net.core.wmem_max


async def accept(listener: socket.socket) -> socket.socket:
    """Accept a client. Unlike `loop.sock_accept`, log no traceback if cancelled mid-connect."""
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
    """A connected, non-blocking stream socket for one reader and any number of senders."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
        self._sock = sock
        self._loop = asyncio.get_running_loop()
        self._read_ahead = aligned_buffer(_READ_AHEAD_BYTES)  # takes no memory until first used
        self._buffered_lo = self._buffered_hi = 0
        self._bytes_since_yield = 0
        self._send_lock = asyncio.Lock()
        self._no_input_pending = False
        self._reader_registered = self._ignore_next_readable_event = False
        self._readable: asyncio.Future[None] | None = None
        self._hangup_poll = select.poll()
        self._hangup_poll.register(sock, 0)  # poll() always reports POLLHUP and POLLERR.

    def take_buffered(self, length_bytes: int) -> memoryview | None:
        """Consume bytes already received, or return None. They are valid until the next receive."""
        lo = self._buffered_lo
        if lo + length_bytes > self._buffered_hi:
            return None
        self._buffered_lo = hi = lo + length_bytes
        return self._read_ahead[lo:hi]

    async def receive(self, length_bytes: int) -> bytes:
        """Receive exactly `length_bytes`. This copies, so use `receive_into` for payloads."""
        data = bytearray(length_bytes)
        await self.receive_into(memoryview(data))
        return bytes(data)

    async def receive_into(self, target: memoryview) -> None:
        """Fill `target`, or raise IncompleteReadError at the end of the stream."""
        filled = 0
        while filled < len(target):
            if self._buffered_lo == self._buffered_hi:
                if len(target) - filled >= _READ_AHEAD_BYTES:
                    filled += await self._receive_some(
                        target[filled:], target[:filled], len(target)
                    )
                    continue
                self._buffered_lo = 0
                self._buffered_hi = 0
                self._buffered_hi = await self._receive_some(
                    self._read_ahead, target[:filled], len(target)
                )
            taken = min(len(target) - filled, self._buffered_hi - self._buffered_lo)
            target[filled : filled + taken] = self._read_ahead[
                self._buffered_lo : self._buffered_lo + taken
            ]
            self._buffered_lo += taken
            filled += taken

    async def _receive_some(self, free: memoryview, have: memoryview, wanted_bytes: int) -> int:
        while True:
            # Yield every `_YIELD_AFTER_BYTES`, or a busy client would starve other tasks.
            if self._no_input_pending or self._bytes_since_yield >= _YIELD_AFTER_BYTES:
                self._bytes_since_yield = 0
                await self._until_readable()
            try:
                count = self._sock.recv_into(free)
                break
            except BlockingIOError:
                self._no_input_pending = True
        if count == 0:
            raise asyncio.IncompleteReadError(bytes(have[:_READ_AHEAD_BYTES]), wanted_bytes)
        self._no_input_pending = count < len(free)
        self._bytes_since_yield += count
        return count

    def _until_readable(self) -> asyncio.Future[None]:
        """Wait for input. Unlike `loop.sock_recv_into`, leave the socket in the loop's selector."""
        if not self._reader_registered:
            self._reader_registered = True
            self._loop.add_reader(self._sock.fileno(), self._on_readable)
        self._readable = self._loop.create_future()
        return self._readable

    def _on_readable(self) -> None:
        if self._readable is None or self._readable.done():
            self._unregister_reader()  # No reader is waiting, so stop polling until one does.
        elif self._ignore_next_readable_event:
            # The event may be stale. It recurs if data is left.
            self._ignore_next_readable_event = False
        else:
            self._ignore_next_readable_event = True
            self._readable.set_result(None)

    def _unregister_reader(self) -> None:
        if self._reader_registered:
            self._reader_registered = self._ignore_next_readable_event = False
            self._loop.remove_reader(self._sock.fileno())

    async def send(self, head: bytes, body: bytes | bytearray | memoryview = b"") -> None:
        """Send `head` and `body` without interleaving other senders' data.

        Raise OSError if the connection is broken. Cancellation shuts the connection down, because
        part of the message may already have been sent.
        """
        async with self._send_lock:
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
        """Whether the peer's end is still open, regardless of any unread data."""
        return not self._hangup_poll.poll(0)

    def shutdown(self) -> None:
        """Shut down both directions at once, which ends all pending receives and sends."""
        with suppress(OSError):  # The peer may already have closed the connection.
            self._sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket. No receive or send may be in progress."""
        self._unregister_reader()
        self._sock.close()
