"""Whether this host has a link to its peers: a carrier at one of its addresses in clusterips."""

import asyncio
import logging
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from mdcluster.core.events import CarrierChanged, Event
from mdcluster.failover.host.network import INTERFACES, Network, has_link

log = logging.getLogger("mdcluster.daemon")

_RTMGRP_LINK, _RTMGRP_IPV4_IFADDR, _RTMGRP_IPV6_IFADDR = 0x1, 0x10, 0x100


async def report_carrier(hosts: Collection[str], feed: Callable[[Event], None]) -> None:
    """Report each change to the core until cancelled. `hosts` are this node's IP addresses."""
    reported, kind = True, socket.SOCK_RAW | socket.SOCK_NONBLOCK
    try:
        with socket.socket(socket.AF_NETLINK, kind, socket.NETLINK_ROUTE) as changes:
            changes.bind((0, _RTMGRP_LINK | _RTMGRP_IPV4_IFADDR | _RTMGRP_IPV6_IFADDR))
            while True:
                # The kernel answers under a lock that a network driver can hold for seconds.
                if await asyncio.to_thread(has_carrier, hosts, Network()) != reported:
                    reported = not reported
                    level, state = (logging.INFO, "up") if reported else (logging.WARNING, "down")
                    log.log(level, "the network link of %s is %s", ", ".join(hosts), state)
                    feed(CarrierChanged(reported))
                await _until_changed(changes)
    except OSError as error:
        log.warning("cannot watch the network link, so it counts as up: %s", error)
        feed(CarrierChanged(has_carrier=True))
    except Exception:
        feed(CarrierChanged(has_carrier=True))  # The next start assumes that the core knows this.
        raise


async def _until_changed(changes: socket.socket) -> None:
    with suppress(OSError):  # The queue is empty again, or has overflowed.
        await asyncio.get_running_loop().sock_recv(changes, 1)
        while changes.recv(1):
            pass


def has_carrier(hosts: Collection[str], network: Network, interfaces: Path = INTERFACES) -> bool:
    """A missing address has no carrier: network managers remove it when the cable is pulled."""
    own = {ip_address(host.partition("%")[0]) for host in hosts}
    if any(address.is_loopback or address.is_unspecified for address in own):
        return True
    used = {one.interface for one in network.assignments() if one.address.ip in own}
    names = (name for name, number in network.interfaces().items() if number in used)
    return any(has_link(interfaces / name) for name in names)
