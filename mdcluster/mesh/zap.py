"""The ZAP handler (ZeroMQ RFC 27), which decides which client keys may complete a CURVE handshake.

The handler stores the key as the connection's User-Id. `Roster.authenticate` later checks that the
key belongs to the node name that the client claims.
"""

from collections.abc import Callable, Sequence
from typing import Final

import zmq

from mdcluster.config.keytext import encode_key
from mdcluster.mesh.pump import SocketPump

ENDPOINT: Final = "inproc://zeromq.zap.01"


class ZapHandler:
    """Authenticates the clients of all listeners in `context` by calling `allow(key, host)`."""

    def __init__(
        self, context: zmq.Context[zmq.Socket[bytes]], is_key_allowed: Callable[[str, str], bool]
    ) -> None:
        self._is_key_allowed = is_key_allowed
        self._pump = SocketPump(context.socket(zmq.ROUTER), 0, self)
        self._pump.sock.bind(ENDPOINT)

    def close(self) -> None:
        self._pump.close()

    def on_parts(self, parts: Sequence[zmq.Frame]) -> None:
        route, empty, version, request, _, host, _, _, raw_key = (part.bytes for part in parts)
        key = encode_key(raw_key)
        status = b"200" if self._is_key_allowed(key, host.decode()) else b"400"
        reply = [route, empty, version, request, status, b"", key.encode(), b""]
        self._pump.sock.send_multipart(reply, zmq.NOBLOCK)

    def on_event(self, event: int, value: int) -> None:
        """Do nothing, because this class subscribes to no socket events."""

    def on_idle(self) -> None:
        """Do nothing, because `on_parts` answers each request at once."""
