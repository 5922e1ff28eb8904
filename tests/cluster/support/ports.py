"""Loopback ports that no other test process on this machine uses."""

import itertools
import os
import socket
from contextlib import suppress
from functools import cache

BLOCK_PORTS = 200
BLOCK_STARTS = range(32_400, 10_000, -BLOCK_PORTS)
"""Below the ephemeral range, so that no outgoing connection takes the port of a stopped daemon."""


@cache
def _block_of(pid):
    """Claim a block by binding its first port until this process ends. Cycle through the rest.

    The cache is by `pid`, so that a forked process claims a block of its own.
    """
    for first in BLOCK_STARTS:
        claim = socket.socket()
        try:
            claim.bind(("127.0.0.1", first))
        except OSError:
            claim.close()
            continue
        claim.detach()
        return itertools.cycle(range(first + 1, first + BLOCK_PORTS))
    raise OSError("other test processes have claimed all ports")


def free_ports(count: int) -> list[int]:
    """Return `count` different loopback ports that are currently unused."""
    found: list[int] = []
    while len(found) < count:
        port = next(_block_of(os.getpid()))
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            found.append(port)
    return found
