"""Host names to numeric addresses, without holding up the loop or the end of the process."""

import asyncio
import contextlib
import ipaddress
import socket
import threading
from collections.abc import Iterable


def numeric(host: str) -> str | None:
    """``host`` in its one written form if it is a numeric address, else None."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return str(address)


async def resolve(host: str) -> tuple[str, ...]:
    """The numeric addresses of ``host`` in the resolver's order; ``OSError`` if it has none.

    A name is looked up in a thread that nobody waits for at exit: a dead name server may take
    its time, and neither ZeroMQ's I/O thread nor asyncio's executor may be caught in that.
    """
    known = numeric(host)
    if known is not None:
        return (known,)
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[tuple[str, ...]] = loop.create_future()
    try:
        threading.Thread(target=_look_up, args=(host, loop, answer), daemon=True).start()
    except RuntimeError as bad:  # the host has no thread left
        raise OSError(f"host name {host!r} cannot be looked up: {bad}") from None
    return await answer


async def own_address(host: str, others: Iterable[str]) -> str:
    """The numeric address to listen on for one of this node's own; others: those of its peers.

    OSError if it has none, or if it is one of the loopback, where nobody else finds it: so
    Debian's installer writes the name of a host into /etc/hosts (127.0.1.1).
    """
    found = await resolve(host)
    away = [address for address in found if not ipaddress.ip_address(address).is_loopback]
    if not away and any(await asyncio.gather(*map(_is_elsewhere, others))):
        if numeric(host) is not None:
            raise OSError(
                f"other nodes cannot reach the loopback address {host}; put this host's real "
                "address into clusterips"
            )
        raise OSError(
            f"host name {host!r} resolves to {found[0]} on this host, which other nodes cannot "
            "reach; put its real address into /etc/hosts or clusterips"
        )
    return (away or found)[0]


async def _is_elsewhere(host: str) -> bool:
    try:
        return not any(ipaddress.ip_address(a).is_loopback for a in await resolve(host))
    except OSError:  # what stands for the loopback needs no name server
        return True


def _look_up(
    host: str, loop: asyncio.AbstractEventLoop, answer: "asyncio.Future[tuple[str, ...]]"
) -> None:
    """In its own thread: ask the system's resolver, and hand over what it said."""
    error: OSError | None = None
    hosts: tuple[str, ...] = ()
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        known = (numeric(str(entry[4][0])) for entry in found)
        hosts = tuple(dict.fromkeys(host for host in known if host is not None))
    except (OSError, UnicodeError) as bad:
        error = OSError(f"host name {host!r} cannot be resolved: {bad}")

    def deliver() -> None:
        if answer.done():
            return
        if error is not None or not hosts:
            answer.set_exception(error or OSError(f"host name {host!r} has no address"))
        else:
            answer.set_result(hosts)

    # The loop may have ended before the name server answered.
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(deliver)
