"""Direct operations on the TCP sockets underneath ZeroMQ.

A ROUTER has no call that closes a single connection. `hang_up` therefore shuts the connection down
through a duplicate descriptor, and ZeroMQ sees an ordinary end of file.
"""

import errno
import os
import socket
from collections.abc import Sequence
from typing import Any

from mdcluster.mesh.errors import MeshError

Endpoint = tuple[str, int]
NO_ENDPOINT: Endpoint = ("", 0)
IP_FREEBIND = 15  # linux/in.h


def _dup_socket(fd: int) -> socket.socket | None:
    try:
        copy = os.dup(fd)
    except OSError:
        return None
    try:
        return socket.socket(fileno=copy)
    except OSError:
        os.close(copy)
        return None


def endpoints_of(fd: int) -> tuple[Endpoint, Endpoint]:
    """Return the local and remote (host, port). Both are `NO_ENDPOINT` after a disconnect."""
    copy = _dup_socket(fd)
    if copy is None:
        return NO_ENDPOINT, NO_ENDPOINT
    with copy:
        try:
            local, remote = copy.getsockname(), copy.getpeername()
        except OSError:
            return NO_ENDPOINT, NO_ENDPOINT
        if copy.family not in {socket.AF_INET, socket.AF_INET6}:
            return NO_ENDPOINT, NO_ENDPOINT
        return (local[0], local[1]), (remote[0], remote[1])


def hang_up(fd: int, ends: tuple[Endpoint, Endpoint]) -> None:
    """Shut down the connection on `fd`, provided that its endpoints still equal `ends`.

    ZeroMQ's thread may have closed the descriptor, and the kernel may have reused its number.
    """
    if NO_ENDPOINT in ends:
        return
    copy = _dup_socket(fd)
    if copy is None:
        return
    with copy:
        try:
            if (copy.getsockname()[:2], copy.getpeername()[:2]) == ends:
                copy.shutdown(socket.SHUT_RDWR)
        except OSError:
            return  # The connection has already ended.


def is_local_address(host: str) -> bool:
    family, address = _socket_address(host, 0)
    with socket.socket(family, socket.SOCK_STREAM) as sock:
        try:
            sock.bind(address)
        except OSError as bad:
            return bad.errno != errno.EADDRNOTAVAIL
    return True


def missing_address_warnings(name: str, hosts: Sequence[str]) -> list[str]:
    """Return a warning for each of the node's addresses that is not configured on this host.

    Raise `MeshError` only if all are missing: one broken network card must not disable the others.
    """
    absent = [host for host in hosts if not is_local_address(host)]
    texts = [f"address {host} of node {name!r} is not configured on this host" for host in absent]
    if texts and len(texts) == len(hosts):
        raise MeshError(texts[0])
    return texts


def listen_freebind(host: str, port: int, backlog: int, *, share: bool = False) -> int:
    """Return a listening descriptor, even if the address is not configured yet (IP_FREEBIND).

    `share` lets this socket use the port of an existing one, for a key change. Raise `OSError`.
    """
    family, address = _socket_address(host, port)
    with socket.socket(family, socket.SOCK_STREAM) as sock:
        sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, share)
        sock.bind(address)
        # Enable SO_REUSEPORT only after binding, so that a second daemon still gets EADDRINUSE.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        sock.listen(backlog)
        return sock.detach()


def _socket_address(host: str, port: int) -> tuple[int, Any]:
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    return found[0][0], found[0][4]


def format_endpoint(end: Endpoint) -> str:
    host, port = end
    if end == NO_ENDPOINT:
        return ""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
