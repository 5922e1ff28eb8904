"""Integration of a ZeroMQ socket and its connection events into the asyncio loop.

A ZeroMQ socket's descriptor is edge-triggered, so `SocketPump` reads until the socket is empty. It
yields to the loop after `BATCH_MAX` messages, so that a busy peer cannot starve other work. A send
can consume the edge of an incoming message, so senders must call `SocketPump.poll_after_send`.
"""

import asyncio
from collections.abc import Sequence
from typing import Protocol

import zmq
from zmq.utils.monitor import parse_monitor_message

BATCH_MAX = 64
_POLLIN = int(zmq.POLLIN)  # A plain int is much faster than the enum member.


class PumpHandler(Protocol):
    """Receives the messages and events of a `SocketPump`. Each method may close the pump."""

    def on_event(self, event: int, value: int) -> None:
        """Handle a `zmq.Event`, such as a connect or a disconnect."""

    def on_parts(self, parts: Sequence[zmq.Frame]) -> None:
        """Handle one multipart message."""

    def on_idle(self) -> None:
        """Called when the socket is empty, so all messages before the last event were delivered."""


class SocketPump:
    """Owns a ZeroMQ socket, and delivers its messages and connection events to `handler`."""

    def __init__(self, sock: zmq.Socket[bytes], events: int, handler: PumpHandler) -> None:
        """If ZeroMQ cannot monitor `sock` for `events`, close `sock` and raise `zmq.ZMQError`."""
        self.sock = sock
        self._closed = False
        self._handler = handler
        self._batch_scheduled = False
        self._loop = asyncio.get_running_loop()
        try:
            self._monitor: zmq.Socket[bytes] = sock.get_monitor_socket(events)
        except zmq.ZMQError:
            sock.close(linger=0)
            raise
        self._fds = tuple(int(s.getsockopt(zmq.FD)) for s in (sock, self._monitor))
        for fd in self._fds:
            self._loop.add_reader(fd, self._run_batch)
        self._schedule_batch()

    def closed(self) -> bool:
        return self._closed

    def poll_after_send(self) -> None:
        """Poll for input. Call this after each send, which can swallow ZeroMQ's read signal."""
        if not self.closed() and self._is_readable(self.sock):
            self._schedule_batch()

    def drain_events(self) -> None:
        """Deliver all pending events, so that the handler knows every accepted connection."""
        while self._report_event():
            pass

    def _report_event(self) -> bool:
        if self.closed() or not self._is_readable(self._monitor):
            return False
        event = parse_monitor_message(self._monitor.recv_multipart(zmq.NOBLOCK))
        self._handler.on_event(event["event"], event["value"])
        return True

    def close(self, linger_ms: int = 0) -> None:
        """Close the socket. Queued messages may still be sent for `linger_ms`."""
        if self.closed():
            return
        self._closed = True
        for fd in self._fds:
            self._loop.remove_reader(fd)
        self.sock.disable_monitor()
        self._monitor.close(linger=0)
        self.sock.close(linger=linger_ms)

    @staticmethod
    def _is_readable(sock: zmq.Socket[bytes]) -> bool:
        return bool(int(sock.getsockopt(zmq.EVENTS)) & _POLLIN)

    def _schedule_batch(self) -> None:
        if not self._batch_scheduled:
            self._batch_scheduled = True
            self._loop.call_soon(self._run_batch)

    def _run_batch(self) -> None:
        self._batch_scheduled = False
        drained = False
        try:
            drained = self._drain()
        finally:
            # Continue even after an exception, as ZeroMQ will not signal unread messages again.
            if not drained and not self.closed():
                self._schedule_batch()

    def _drain(self) -> bool:
        if self.closed():
            return True
        # Limit the events per batch too, because any client can cause them by connecting.
        more_events = all(self._report_event() for _ in range(BATCH_MAX))
        for _ in range(BATCH_MAX):
            if self.closed():
                return True
            if not self._is_readable(self.sock):
                self._handler.on_idle()
                return not more_events
            self._handler.on_parts(self.sock.recv_multipart(zmq.NOBLOCK, copy=False))
        return False
