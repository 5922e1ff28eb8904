"""The TCP connection under a ZeroMQ one: its two ends, and hanging it up. Listening too early.

A ROUTER has no call that closes one of its connections. Linux lets the process shut down the
connection through a second descriptor; ZeroMQ then sees an ordinary end of file.
"""

import errno
import os
import socket
from collections.abc import Sequence
from typing import Any

from mdcluster.mesh.errors import MeshError

End = tuple[str, int]
NO_END: End = ("", 0)
IP_FREEBIND = 15  # linux/in.h


def _second(fd: int) -> socket.socket | None:
    """Another descriptor of the same socket; None where ``fd`` is no open socket any more."""
    try:
        copy = os.dup(fd)
    except OSError:
        return None
    try:
        return socket.socket(fileno=copy)
    except OSError:
        os.close(copy)
        return None


def ends_of(fd: int) -> tuple[End, End]:
    """The local and the remote (host, port); empty ones when the connection is gone."""
    copy = _second(fd)
    if copy is None:
        return NO_END, NO_END
    with copy:
        try:
            local, remote = copy.getsockname(), copy.getpeername()
        except OSError:
            return NO_END, NO_END
        if copy.family not in {socket.AF_INET, socket.AF_INET6}:
            return NO_END, NO_END
        return (local[0], local[1]), (remote[0], remote[1])


def hang_up(fd: int, ends: tuple[End, End]) -> None:
    """Shut down the connection ``fd`` had when its ``ends`` were read.

    ZeroMQ's thread may have closed it, and the kernel given its number to something else: unless
    both ends are still the same, nothing is touched.
    """
    if NO_END in ends:
        return
    copy = _second(fd)
    if copy is None:
        return
    with copy:
        try:
            if (copy.getsockname()[:2], copy.getpeername()[:2]) == ends:
                copy.shutdown(socket.SHUT_RDWR)
        except OSError:
            return  # it ended by itself


def is_here(host: str) -> bool:
    """Whether this host has a numeric address, as far as binding it shows."""
    family, address = _of(host, 0)
    with socket.socket(family, socket.SOCK_STREAM) as sock:
        try:
            sock.bind(address)
        except OSError as bad:
            return bad.errno != errno.EADDRNOTAVAIL
    return True


def absent_of(name: str, hosts: Sequence[str]) -> list[str]:
    """Which of a node's own addresses this host lacks, in words; MeshError if that is all of them.

    A broken network card must not end the use of the other one.
    """
    absent = [host for host in hosts if not is_here(host)]
    texts = [f"address {host} of node {name!r} is not configured on this host" for host in absent]
    if texts and len(texts) == len(hosts):
        raise MeshError(texts[0])
    return texts


def listen_early(host: str, port: int, backlog: int, *, share: bool = False) -> int:
    """The descriptor of a socket that listens on an address which this host may get yet: ip(7),
    IP_FREEBIND. OSError if it cannot. share: beside an earlier such socket, during a key change."""
    family, address = _of(host, port)
    with socket.socket(family, socket.SOCK_STREAM) as sock:
        sock.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, share)
        sock.bind(address)
        # Only after the first bind, so that a second daemon still gets EADDRINUSE.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        sock.listen(backlog)
        return sock.detach()


def _of(host: str, port: int) -> tuple[int, Any]:
    """Family and address as the socket module takes them."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    return found[0][0], found[0][4]


def shown(end: End) -> str:
    """An end as people write it."""
    host, port = end
    if end == NO_END:
        return ""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
