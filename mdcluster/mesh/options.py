"""Every ZeroMQ socket of the mesh is made here, with all options set before bind and connect.

Whatever concerns a socket as a whole (limits, keys) has its one place in this module.
"""

import ipaddress
from dataclasses import dataclass

import zmq

from mdcluster.config.keystore import KeyPair
from mdcluster.config.keytext import decode_key

HEAD_BYTES = 1  # the kind of frame, before the payload
PATH_PINGS = 3  # on a silent link, within path_ms


@dataclass(frozen=True, slots=True)
class Limits:
    """Bounds and waits of the mesh. Times in milliseconds, sizes in bytes.

    ``path_ms``: a connection that carries nothing back for so long is given up. This finds a cut
    cable, not a dead node. ``answer_ms``: a link that brings nothing back for so long gives way to
    the next one; long before that, and before a silent node is taken for dead. ``queue_max``:
    frames waiting per connection and direction. ``rekey_ms``: between attempts to move a session
    to new keys. ``ping_ms``: between measurements of the round-trip time.
    """

    payload_max_bytes: int = 2 * 1024 * 1024
    queue_max: int = 256
    connections_max: int = 256
    handshake_ms: int = 1500
    connect_ms: int = 1500
    hello_ms: int = 2000
    path_ms: int = 3000
    answer_ms: int = 200
    redial_min_ms: int = 50
    redial_max_ms: int = 2000
    flush_ms: int = 200
    rekey_ms: int = 250
    ping_ms: int = 2000


def is_ipv6(host: str) -> bool:
    """Whether a numeric address is IPv6."""
    return ipaddress.ip_address(host).version == 6


def endpoint(host: str, port: int | str) -> str:
    """A numeric address as ZeroMQ writes it, without the scheme."""
    return f"[{host}]:{port}" if is_ipv6(host) else f"{host}:{port}"


def _common(sock: zmq.Socket[bytes], limits: Limits, host: str) -> None:
    sock.setsockopt(zmq.LINGER, 0)
    sock.setsockopt(zmq.SNDHWM, limits.queue_max)
    sock.setsockopt(zmq.RCVHWM, limits.queue_max)
    # Twice the limit: what is a little too long is refused by name; ZeroMQ itself closes the
    # connection, without a word, at what is far beyond.
    sock.setsockopt(zmq.MAXMSGSIZE, 2 * limits.payload_max_bytes + HEAD_BYTES)
    sock.setsockopt(zmq.HANDSHAKE_IVL, limits.handshake_ms)
    sock.setsockopt(zmq.TCP_MAXRT, limits.path_ms)
    # No ZMTP heartbeats: libzmq aborts if one is due on a dead connection whose receive queue is
    # full (its issue 4364). The mesh pings by itself; keepalives cover peers that cannot answer.
    sock.setsockopt(zmq.TCP_KEEPALIVE, 1)
    sock.setsockopt(zmq.TCP_KEEPALIVE_IDLE, 1)
    sock.setsockopt(zmq.TCP_KEEPALIVE_INTVL, 1)
    sock.setsockopt(zmq.IPV6, int(is_ipv6(host)))


def listening_socket(
    context: zmq.Context[zmq.Socket[bytes]], host: str, limits: Limits, key: KeyPair | None = None
) -> zmq.Socket[bytes]:
    """A ROUTER for a numeric address, not yet bound; a CURVE server if it has a key."""
    sock = context.socket(zmq.ROUTER)
    _common(sock, limits, host)
    sock.setsockopt(zmq.ROUTER_MANDATORY, 1)
    sock.setsockopt(zmq.BACKLOG, limits.connections_max)
    if key is not None:
        sock.setsockopt(zmq.CURVE_SERVER, 1)
        sock.setsockopt(zmq.CURVE_SECRETKEY, key.secret)
        sock.setsockopt(zmq.ZAP_DOMAIN, b"mdcluster")
    return sock


def dialling_socket(
    context: zmq.Context[zmq.Socket[bytes]],
    host: str,
    limits: Limits,
    key: KeyPair | None = None,
    server_key: str = "",
) -> zmq.Socket[bytes]:
    """A DEALER for exactly one connection to ``host``, not yet connected.

    It never reconnects by itself: a connection and what was queued for it end together, and the
    next one begins with HELLO again.
    """
    sock = context.socket(zmq.DEALER)
    _common(sock, limits, host)
    sock.setsockopt(zmq.IMMEDIATE, 1)
    sock.setsockopt(zmq.CONNECT_TIMEOUT, limits.connect_ms)
    sock.setsockopt(zmq.RECONNECT_IVL, -1)
    if key is not None:
        sock.setsockopt(zmq.CURVE_SERVERKEY, decode_key(server_key))
        sock.setsockopt(zmq.CURVE_PUBLICKEY, decode_key(key.public))
        sock.setsockopt(zmq.CURVE_SECRETKEY, key.secret)
    return sock
