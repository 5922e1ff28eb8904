"""Size limits and timeouts for connections between nodes, and the options of their sockets."""

import ipaddress
from dataclasses import dataclass

import zmq

from mdcluster.config.keystore import KeyPair
from mdcluster.config.keytext import decode_key

FRAME_TYPE_BYTES = 1
UNANSWERED_PINGS_MAX = 3  # A connection is closed after this many unanswered pings.


@dataclass(frozen=True, slots=True)
class MeshLimits:
    """The size limits and timeouts of connections between nodes. `link_timeout_ms` detects a cut
    cable, not a dead node. `link_failover_ms` must pass long before a peer is suspected dead."""

    payload_max_bytes: int = 2 * 1024 * 1024
    queue_max: int = 256  # queued frames per connection and direction
    connections_max: int = 256
    handshake_ms: int = 1500
    connect_ms: int = 1500
    hello_ms: int = 2000  # the timeout for the peer's HELLO frame
    link_timeout_ms: int = 3000  # A connection that is silent for this long is closed.
    link_failover_ms: int = 200  # Without a reply in this time, a sender tries the next address.
    redial_min_ms: int = 50
    redial_max_ms: int = 2000
    flush_ms: int = 200  # how long queued frames may delay a close
    rekey_ms: int = 250  # the pause between attempts to reconnect with new keys
    ping_ms: int = 2000  # the interval between measurements of the round-trip time


def is_ipv6(host: str) -> bool:
    return ipaddress.ip_address(host).version == 6


def _set_common_options(sock: zmq.Socket[bytes], limits: MeshLimits, host: str) -> None:
    sock.setsockopt(zmq.LINGER, 0)
    sock.setsockopt(zmq.SNDHWM, limits.queue_max)
    sock.setsockopt(zmq.RCVHWM, limits.queue_max)
    # ZeroMQ silently closes a connection that exceeds MAXMSGSIZE. Allowing twice the limit lets
    # `Mesh` log a clear error for a payload that is only slightly too long.
    sock.setsockopt(zmq.MAXMSGSIZE, 2 * limits.payload_max_bytes + FRAME_TYPE_BYTES)
    sock.setsockopt(zmq.HANDSHAKE_IVL, limits.handshake_ms)
    sock.setsockopt(zmq.TCP_MAXRT, limits.link_timeout_ms)
    # ZMTP heartbeats stay off: libzmq aborts if one is due on a dead connection with a full receive
    # queue (libzmq#4364). `Mesh` sends its own pings, and TCP keepalives back them up.
    sock.setsockopt(zmq.TCP_KEEPALIVE, 1)
    sock.setsockopt(zmq.TCP_KEEPALIVE_IDLE, 1)
    sock.setsockopt(zmq.TCP_KEEPALIVE_INTVL, 1)
    sock.setsockopt(zmq.IPV6, int(is_ipv6(host)))


def listening_socket(
    context: zmq.Context[zmq.Socket[bytes]],
    host: str,
    limits: MeshLimits,
    key: KeyPair | None = None,
) -> zmq.Socket[bytes]:
    """Return an unbound ROUTER socket for a numeric address. With `key`, it is a CURVE server."""
    sock = context.socket(zmq.ROUTER)
    _set_common_options(sock, limits, host)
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
    limits: MeshLimits,
    key: KeyPair | None = None,
    server_key: str = "",
) -> zmq.Socket[bytes]:
    """Return an unconnected DEALER socket for exactly one connection to `host`.

    Automatic reconnects are off, or queued messages could precede the new connection's HELLO frame.
    """
    sock = context.socket(zmq.DEALER)
    _set_common_options(sock, limits, host)
    sock.setsockopt(zmq.IMMEDIATE, 1)
    sock.setsockopt(zmq.CONNECT_TIMEOUT, limits.connect_ms)
    sock.setsockopt(zmq.RECONNECT_IVL, -1)
    if key is not None:
        sock.setsockopt(zmq.CURVE_SERVERKEY, decode_key(server_key))
        sock.setsockopt(zmq.CURVE_PUBLICKEY, decode_key(key.public))
        sock.setsockopt(zmq.CURVE_SECRETKEY, key.secret)
    return sock
