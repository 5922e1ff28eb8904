"""The reply queue of one NBD connection, which sends all ready replies in one system call."""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final

_IOV_MAX: Final = 1024  # the most buffers that one sendmsg accepts


class ReplyQueue:
    """A queue of unsent replies. `on_done` gets each reply's memory `cost` once it has left."""

    def __init__(
        self,
        sock: socket.socket,
        on_done: Callable[[int], None],
        on_error: Callable[[OSError], None],
    ) -> None:
        self._sock = sock
        self._on_done = on_done
        self._on_error = on_error
        self._loop = asyncio.get_running_loop()
        self._unsent_buffers: deque[bytes | memoryview] = deque()  # header, body, header, body, ...
        self._memory_bytes_per_reply: deque[int] = deque()
        self._socket_full = False
        self.empty = asyncio.Event()
        self.empty.set()

    def put(self, header: bytes, body: bytes | memoryview, cost: int, *, more: bool) -> None:
        """Queue a reply. `more` delays sending by one event loop iteration, to batch replies."""
        first = not self._unsent_buffers
        self._unsent_buffers += (header, body)
        self._memory_bytes_per_reply.append(cost)
        if first:
            self.empty.clear()
            if more:
                self._loop.call_soon(self._send)
            else:
                self._send()

    def drop(self) -> None:
        """Discard the unsent replies. The connection must not be used afterwards."""
        self._consume_sent(sum(map(len, self._unsent_buffers)))

    def _send(self) -> None:
        if not self._unsent_buffers:
            return
        try:
            self._consume_sent(self._sock.sendmsg(islice(self._unsent_buffers, _IOV_MAX)))
        except BlockingIOError:
            pass
        except OSError as error:
            self._on_error(error)
            self.drop()
        if self._unsent_buffers and not self._socket_full:
            self._socket_full = True
            self._loop.add_writer(self._sock.fileno(), self._send)

    def _consume_sent(self, sent_bytes: int) -> None:
        parts = self._unsent_buffers
        while parts and len(parts[0]) <= sent_bytes:
            sent_bytes -= len(parts.popleft())
            if not len(parts) % 2:
                self._on_done(self._memory_bytes_per_reply.popleft())
        if parts:
            parts[0] = memoryview(parts[0])[sent_bytes:]
            return
        self.empty.set()
        if self._socket_full:
            self._socket_full = False
            self._loop.remove_writer(self._sock.fileno())
