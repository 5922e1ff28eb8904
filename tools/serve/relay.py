"""The TCP listener of `--serve`, and a relay that forwards bytes only under the I/O lease.

qemu-nbd never gets the client's socket: while md suspends a write, qemu-nbd cannot be killed and
would keep that connection open. The relay also stops passing data if `mdcadm` itself hangs.
"""

import socket
import threading
from contextlib import suppress

from mdcluster.config.address import Address
from mdcluster.scheduling.clock import boottime_ms

BUFFER_BYTES = 256 * 1024
CLIENT_TIMEOUT_S = 15
"""An unreachable client is dropped after this long, so that it can reconnect to another node."""
KEEPALIVE_S = 5
LEASE_POLL_S = 0.05


def listen(address: Address) -> socket.socket:
    family, *_, local = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)[0]
    listener = socket.create_server(local, family=family)
    # Accepted connections inherit these socket options.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        (socket.TCP_NODELAY, 1),
        (socket.TCP_KEEPIDLE, KEEPALIVE_S),
        (socket.TCP_KEEPINTVL, KEEPALIVE_S),
        (socket.TCP_USER_TIMEOUT, CLIENT_TIMEOUT_S * 1000),
    ):
        listener.setsockopt(socket.IPPROTO_TCP, option, value)
    listener.setblocking(False)
    return listener


class Relay:
    """Copies data both ways until either side closes. Pauses once `lease_until_ms` has passed."""

    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.lease_until_ms = 0
        self.ended = threading.Event()
        self._client, self._server = client, server
        self._threads = [
            threading.Thread(target=self._copy, args=pair, daemon=True)
            for pair in ((client, server), (server, client))
        ]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self.ended.set()
        for side in (self._client, self._server):
            with suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        buffer = memoryview(bytearray(BUFFER_BYTES))
        with suppress(OSError):
            while size := source.recv_into(buffer):
                while boottime_ms() >= self.lease_until_ms:
                    if self.ended.wait(LEASE_POLL_S):
                        return
                target.sendall(buffer[:size])
            if source is self._client:  # A half-closed client may still read the last replies.
                target.shutdown(socket.SHUT_WR)
                self.ended.wait(CLIENT_TIMEOUT_S)
        self.ended.set()
