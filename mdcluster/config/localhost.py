"""This machine's addresses, by which a node finds its own line in `/etc/clusterips`.

IPv4 addresses come from SIOCGIFCONF (netdevice(7)), and IPv6 addresses from /proc/net/if_inet6.
Trying bind(2) would be unreliable: hosts with floating addresses often set `ip_nonlocal_bind`.
"""

import array
import fcntl
import ipaddress
import socket
import struct
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import compress, repeat
from pathlib import Path

_SIOCGIFCONF = 0x8912
_IFREQ_BYTES = 40
"""The size of `struct ifreq` on 64-bit Linux: a 16-byte name and a 24-byte union."""
_INTERFACES_MAX = 1024
_IF_INET6 = Path("/proc/net/if_inet6")
_IF_INET6_BYTES_MAX = 1 << 20
_PARALLEL_LOOKUPS = 64
"""The number of parallel name lookups. With a dead name server, each lookup runs into a timeout."""


def local_addresses() -> frozenset[str]:
    """Return this machine's host names and canonical IP addresses, including loopback."""
    host = socket.gethostname().lower()
    loopback = {"127.0.0.1", "::1", "localhost"}
    return frozenset(
        loopback
        | {host, host.partition(".")[0]}
        | _local_ipv4_addresses()
        | _local_ipv6_addresses()
    )


def local_hosts(hosts: Iterable[str]) -> frozenset[str]:
    """Return `local_addresses`, plus the `hosts` that resolve to this machine. DNS may block."""
    local = local_addresses()
    others = [host for host in hosts if host not in local]
    with ThreadPoolExecutor(_PARALLEL_LOOKUPS) as threads:
        return local | set(compress(others, threads.map(_is_local, others, repeat(local))))


def _is_local(host: str, local: frozenset[str]) -> bool:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return False
    texts = {str(entry[4][0]).partition("%")[0] for entry in found}
    return any(text in local or ipaddress.ip_address(text).is_loopback for text in texts)


def _local_ipv4_addresses() -> set[str]:
    buffer = array.array("B", bytes(_IFREQ_BYTES * _INTERFACES_MAX))
    address, length = buffer.buffer_info()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        reply = fcntl.ioctl(sock, _SIOCGIFCONF, struct.pack("iL", length, address))
    used = min(struct.unpack("iL", reply)[0], length)
    data = buffer.tobytes()[:used]
    return {
        socket.inet_ntoa(data[start + 20 : start + 24])
        for start in range(0, used - _IFREQ_BYTES + 1, _IFREQ_BYTES)
    }


def _local_ipv6_addresses() -> set[str]:
    try:
        with _IF_INET6.open("rb") as file:
            data = file.read(_IF_INET6_BYTES_MAX)
    except OSError:  # The kernel has no IPv6 support.
        return set()
    return {
        str(ipaddress.IPv6Address(bytes.fromhex(line[:32].decode()))) for line in data.splitlines()
    }
