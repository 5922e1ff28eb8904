"""Incoming connections, accepted by one ROUTER socket for each of this node's addresses.

A ROUTER labels messages by routing ID, while its socket monitor labels connection events by file
descriptor. `ZMQ_SRCFD` of a connection's first message links the two. A routing ID serves only to
address replies; a node's identity comes from its HELLO frame.

The monitor reports a connection before any of its messages can be read. So the listener drains all
events after a first message, and then finds the right connection even if its descriptor was reused.

A ROUTER cannot change its key, or stop accepting without closing its connections. For a new key, a
second `MeshListener` therefore shares the port, and the old one closes after its last connection.
Meanwhile the kernel gives new connections to either socket, and a peer that fails tries again.
"""

import asyncio
import enum
from collections.abc import Sequence

import zmq

from mdcluster.config.keystore import KeyPair
from mdcluster.mesh import handshake
from mdcluster.mesh import hello as frames
from mdcluster.mesh.dial import MeshCallbacks
from mdcluster.mesh.hello import Greeting
from mdcluster.mesh.options import listening_socket
from mdcluster.mesh.pump import SocketPump
from mdcluster.mesh.refusals import MeshRefusal, RefusalReason
from mdcluster.mesh.roster import Link, SessionKeys
from mdcluster.mesh.tcp import Endpoint, endpoints_of, format_endpoint, hang_up, listen_freebind

_MONITOR_EVENTS = zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED | handshake.FAILURE_EVENTS


class HandshakeStage(enum.Enum):
    NEW = enum.auto()  # The peer has not sent its HELLO frame yet.
    AWAITING_READY = enum.auto()  # HELLO frames are exchanged, but the peer has not sent READY.
    AWAITING_DISCONNECT = enum.auto()  # The peer will hang up, as connecting is this node's task.
    UP = enum.auto()
    CLOSED = enum.auto()  # The connection is refused or closed, and further messages are dropped.


class IncomingConnection:
    """An accepted connection, which serves as a `Session` once its stage is `UP`."""

    dialled = False

    def __init__(self, listener: MeshListener, fd: int) -> None:
        self.fd = fd
        self.ends: tuple[Endpoint, Endpoint] = endpoints_of(fd)
        self.stage = HandshakeStage.NEW
        self.keys = SessionKeys()
        self.routing_id: bytes | None = None
        self.link_and_greeting: tuple[Link, Greeting] | None = None
        self.deadline: asyncio.TimerHandle | None = None
        self._listener = listener

    @property
    def link(self) -> Link:
        assert self.link_and_greeting is not None
        return self.link_and_greeting[0]

    @property
    def greeting(self) -> Greeting:
        assert self.link_and_greeting is not None
        return self.link_and_greeting[1]

    @property
    def host(self) -> str:
        return self.ends[1][0]

    @property
    def log_label(self) -> str:
        """The peer's label in the log: its node name once that is verified, or else its address."""
        return self.link.peer.spec.name if self.link_and_greeting else self.host or "unknown host"

    def send(self, frame: bytes) -> bool:
        return self._listener.send(self, frame)

    def close(self) -> None:
        self.stage = HandshakeStage.CLOSED
        hang_up(self.fd, self.ends)


class MeshListener:
    """The listening socket for one of this node's addresses, which need not be configured yet.
    A failure to bind raises `zmq.ZMQError`."""

    def __init__(
        self,
        mesh: MeshCallbacks,
        address_index: int,
        host: str,
        port: int,
        key: KeyPair | None,
        *,
        share: bool = False,
    ) -> None:
        self.key = key.public if key else ""
        self._closing_when_idle = False
        self._auth_failures_to_skip = 0
        self._mesh = mesh
        self._address_index = address_index
        self._loop = asyncio.get_running_loop()
        self._by_fd: dict[int, IncomingConnection] = {}
        self._by_routing_id: dict[bytes, IncomingConnection] = {}
        self._ended_connections: list[IncomingConnection] = []
        self._handshake_failure: tuple[int, int] | None = None
        # Monitor the socket before binding it, or an early connection would never be answered.
        self._pump = SocketPump(
            listening_socket(mesh.context, host, mesh.limits, key), _MONITOR_EVENTS, self
        )
        sock = self._pump.sock
        try:
            fd = listen_freebind(host, port, mesh.limits.connections_max, share=share)
            sock.setsockopt(zmq.USE_FD, fd)
            sock.bind(f"tcp://{format_endpoint((host, port))}")
        except (zmq.ZMQError, OSError) as bad:
            self._pump.close()
            raise zmq.ZMQError(bad.errno, bad.strerror) from None
        bound = str(sock.getsockopt_string(zmq.LAST_ENDPOINT))
        self.address = (host, int(bound.rsplit(":", 1)[1]))

    def close(self, linger_ms: int = 0) -> None:
        for conn in self._by_fd.values():
            if conn.deadline is not None:
                conn.deadline.cancel()
        self._pump.close(linger_ms)

    def closed(self) -> bool:
        return self._pump.closed()

    def close_when_idle(self) -> None:
        self._closing_when_idle = True
        stages = {conn.stage for conn in (*self._by_fd.values(), *self._ended_connections)}
        if not stages & {HandshakeStage.AWAITING_READY, HandshakeStage.UP}:
            self.close()

    def send(self, conn: IncomingConnection, frame: bytes) -> bool:
        """Queue a frame. Return False if the connection's queue is full or the peer is gone."""
        if self._pump.closed() or conn.routing_id is None:
            return False
        try:
            self._pump.sock.send_multipart([conn.routing_id, frame], zmq.NOBLOCK)
        except zmq.Again:
            return False
        except zmq.ZMQError as bad:
            if bad.errno != zmq.EHOSTUNREACH:
                raise
            return False  # The peer has disconnected, which `on_event` will learn next.
        self._pump.poll_after_send()
        return True

    def on_event(self, event: int, value: int) -> None:
        if event == zmq.EVENT_ACCEPTED:
            self._accept(value)
        elif event == zmq.EVENT_DISCONNECTED:
            conn = self._by_fd.pop(value, None)
            failure, self._handshake_failure = self._handshake_failure, None
            if conn is not None:
                self._record_early_disconnect(conn, failure)
                self._ended_connections.append(conn)
        elif event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            self._auth_failures_to_skip += 1  # The peer disconnects later, when it reads the error.
        elif event & handshake.FAILURE_EVENTS:
            # Keep the failure for the disconnect event, which ZeroMQ reports next.
            self._handshake_failure = (event, value)

    def _accept(self, fd: int) -> None:
        conn = IncomingConnection(self, fd)
        full = len(self._by_fd) >= self._mesh.limits.connections_max
        self._by_fd[fd] = conn
        self._set_deadline(conn)
        if full:
            self._refuse(conn, MeshRefusal(RefusalReason.TOO_MANY, "too many connections"))

    def _record_early_disconnect(
        self, conn: IncomingConnection, failure: tuple[int, int] | None
    ) -> None:
        """If a connection ended before its first message, count and log it as refused."""
        if (
            conn.stage is not HandshakeStage.NEW
            or conn.routing_id is not None
            or self._closing_when_idle
        ):
            return
        if failure:
            refusal = handshake.explain_failure(*failure, keyed=bool(self.key)) or MeshRefusal(
                RefusalReason.NOT_ZEROMQ,
                "no ZeroMQ handshake: the client is not mdclusterd, or a host was stalled",
            )
        elif self._auth_failures_to_skip:
            self._auth_failures_to_skip -= 1  # `ZapHandler` has already reported the rejected key.
            return
        else:
            refusal = MeshRefusal(
                RefusalReason.NO_HELLO, "ended without a HELLO (garbage, or oversized)"
            )
        self._mesh.refused(refusal, conn.log_label)

    def on_idle(self) -> None:
        """Discard the closed connections, now that their last messages have been read."""
        ended, self._ended_connections = self._ended_connections, []
        for conn in ended:
            if conn.deadline is not None:
                conn.deadline.cancel()
            if conn.routing_id is not None:
                self._by_routing_id.pop(conn.routing_id, None)
            was_up, conn.stage = conn.stage is HandshakeStage.UP, HandshakeStage.CLOSED
            if was_up:
                self._mesh.down(conn, "the connection has closed")
        if self._closing_when_idle:
            self.close_when_idle()

    def _set_deadline(self, conn: IncomingConnection) -> None:
        limits = self._mesh.limits
        wait_ms = limits.handshake_ms + limits.hello_ms
        conn.deadline = self._loop.call_later(wait_ms / 1000, self._on_handshake_timeout, conn)

    def _on_handshake_timeout(self, conn: IncomingConnection) -> None:
        if conn.stage is HandshakeStage.UP:
            return
        if conn.stage in {HandshakeStage.NEW, HandshakeStage.AWAITING_READY}:
            missing = "HELLO" if conn.stage is HandshakeStage.NEW else "READY"
            self._mesh.refused(
                MeshRefusal(RefusalReason.NO_HELLO, f"connected without a {missing}"),
                conn.log_label,
            )
        conn.close()

    def on_parts(self, parts: Sequence[zmq.Frame]) -> None:
        """Handle one message, which must consist of a routing ID and exactly one frame."""
        conn = self._by_routing_id.get(parts[0].bytes) or self._match_new_routing_id(parts)
        if conn is None or conn.stage is HandshakeStage.CLOSED:
            return
        if self._client_key(parts) != conn.keys.peer:
            return  # Another client has reused the routing ID of a closed connection.
        if len(parts) != 2:
            self._refuse(
                conn, MeshRefusal(RefusalReason.GARBAGE, f"a message of {len(parts) - 1} parts")
            )
            return
        frame = parts[1].bytes
        if conn.stage is HandshakeStage.NEW:
            self._handle_hello(conn, frame)
        elif frame[:1] == frames.REFUSE:
            self._mesh.refused(frames.decode_refuse_frame(frame), conn.log_label, conn.link)
            self._close_and_report(conn, "the peer refused us")
        elif conn.stage is HandshakeStage.UP:
            self._mesh.received(conn, frame)
        elif conn.stage is HandshakeStage.AWAITING_READY and frame == frames.READY:
            self._handle_ready(conn)
        else:
            self._refuse(
                conn, MeshRefusal(RefusalReason.GARBAGE, "neither READY nor REFUSE after HELLO")
            )

    def _match_new_routing_id(self, parts: Sequence[zmq.Frame]) -> IncomingConnection | None:
        """Find the connection of a new routing ID. Return None if that connection has ended."""
        fd = int(parts[-1].get(zmq.SRCFD))
        self._pump.drain_events()
        conn = self._by_fd.get(fd)
        if conn is None or conn.routing_id is not None:
            return None
        conn.keys = SessionKeys(self.key, self._client_key(parts))
        conn.routing_id = parts[0].bytes
        self._by_routing_id[conn.routing_id] = conn
        return conn

    def _client_key(self, parts: Sequence[zmq.Frame]) -> str:
        """Return the client's verified public key, or "" on an unencrypted connection."""
        # Without encryption, a client could forge its User-Id.
        return str(parts[-1].get("User-Id")) if self.key else ""

    def _handle_hello(self, conn: IncomingConnection, frame: bytes) -> None:
        roster = self._mesh.roster
        greeting = frames.read_hello(frame, roster.own_greeting.hello.versions)
        if isinstance(greeting, MeshRefusal):
            self._refuse(conn, greeting)
            return
        if refusal := roster.authenticate(greeting, conn.keys):
            self._refuse(conn, refusal)
            return
        link = roster.admit(greeting, self._address_index, host=conn.host)
        if isinstance(link, MeshRefusal):
            self._refuse(conn, link, greeting)
            return
        conn.link_and_greeting = (link, greeting)
        conn.send(frames.hello_frame(roster.own_greeting))
        if roster.record_uuid(link.peer, greeting.hello.node):
            conn.stage = HandshakeStage.AWAITING_DISCONNECT
            self._mesh.supersede(greeting)
            for each in link.peer.links:
                each.redial_now.set()
        else:
            conn.stage = HandshakeStage.AWAITING_READY

    def _handle_ready(self, conn: IncomingConnection) -> None:
        roster, greeting = self._mesh.roster, conn.greeting
        refusal = roster.recheck_admission(greeting, conn.link) or roster.authenticate(
            greeting, conn.keys
        )
        if refusal is not None:
            self._refuse(conn, refusal, conn.greeting)
            return
        conn.stage = HandshakeStage.UP
        if conn.deadline is not None:
            conn.deadline.cancel()
        self._mesh.up(conn)

    def _refuse(
        self, conn: IncomingConnection, refusal: MeshRefusal, greeting: Greeting | None = None
    ) -> None:
        """Log `refusal`, send it to the peer, and close the connection after `flush_ms`."""
        peer = self._mesh.roster.peers.get(greeting.hello.name) if greeting else None
        link = (
            peer.links[self._address_index]
            if peer and self._address_index < len(peer.links)
            else None
        )
        # Log only configured node names, because an unknown client can claim any name.
        self._mesh.refused(refusal, peer.spec.name if peer else conn.log_label, link)
        conn.send(frames.encode_refuse_frame(refusal))
        was_up, conn.stage = conn.stage is HandshakeStage.UP, HandshakeStage.CLOSED
        if conn.deadline is not None:
            conn.deadline.cancel()
        conn.deadline = self._loop.call_later(self._mesh.limits.flush_ms / 1000, conn.close)
        if was_up:
            self._mesh.down(conn, refusal.text)

    def _close_and_report(self, conn: IncomingConnection, reason: str) -> None:
        was_up = conn.stage is HandshakeStage.UP
        conn.close()
        if was_up:
            self._mesh.down(conn, reason)
