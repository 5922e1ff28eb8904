"""Host name resolution that blocks neither the event loop nor the exit of the process."""

import asyncio
import contextlib
import ipaddress
import socket
import threading
from collections.abc import Iterable


def canonical_ip(host: str) -> str | None:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return str(address)


async def resolve(host: str) -> tuple[str, ...]:
    """Return the IP addresses of `host` in the resolver's order. Raise `OSError` if it has none.

    The lookup runs in a daemon thread. An unresponsive name server would otherwise block ZeroMQ's
    I/O thread, or block asyncio's executor and thereby delay the exit.
    """
    known = canonical_ip(host)
    if known is not None:
        return (known,)
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[tuple[str, ...]] = loop.create_future()
    try:
        threading.Thread(target=_look_up, args=(host, loop, answer), daemon=True).start()
    except RuntimeError as bad:  # The system cannot start another thread.
        raise OSError(f"host name {host!r} cannot be looked up: {bad}") from None
    return await answer


async def listen_address(host: str, others: Iterable[str]) -> str:
    """Return the IP address on which to listen for `host`. `others` are the peers' hosts.

    Raise `OSError` if `host` does not resolve, or resolves only to loopback while a peer is remote.
    The latter is common, because Debian's installer maps the host name to 127.0.1.1 in /etc/hosts.
    """
    found = await resolve(host)
    routable = [address for address in found if not ipaddress.ip_address(address).is_loopback]
    if not routable and any(await asyncio.gather(*map(_is_remote, others))):
        if canonical_ip(host) is not None:
            raise OSError(
                f"other nodes cannot reach the loopback address {host}; put this host's real "
                "address into clusterips"
            )
        raise OSError(
            f"host name {host!r} resolves to {found[0]} on this host, which other nodes cannot "
            "reach; put its real address into /etc/hosts or clusterips"
        )
    return (routable or found)[0]


async def _is_remote(host: str) -> bool:
    try:
        return not any(ipaddress.ip_address(a).is_loopback for a in await resolve(host))
    except OSError:  # Assume a remote host, since loopback names resolve without a name server.
        return True


def _look_up(
    host: str, loop: asyncio.AbstractEventLoop, answer: asyncio.Future[tuple[str, ...]]
) -> None:
    error: OSError | None = None
    hosts: tuple[str, ...] = ()
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        known = (canonical_ip(str(entry[4][0])) for entry in found)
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

    # The event loop may have closed before the name server answered.
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(deliver)
