"""Reads and changes the host's IP addresses by rtnetlink(7), so no other program is needed."""

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.failover.host import address_probe
from mdcluster.failover.host.address_probe import ARPHRD_ETHER, ETH_P_ARP, ETH_P_IP

Address = IPv4Interface | IPv6Interface

INTERFACES: Final = Path("/sys/class/net")
_HEADER: Final = struct.Struct("=IHHII")  # nlmsghdr
_IFADDRMSG: Final = struct.Struct("=BBBBI")
_NLMSG_ERROR, _NLMSG_DONE, _RTM_NEWADDR, _RTM_DELADDR, _RTM_GETADDR = 2, 3, 20, 21, 22
_NLM_F_REQUEST, _NLM_F_ACK, _NLM_F_DUMP, _NLM_F_CREATE = 1, 4, 0x300, 0x400
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO = 1, 2, 6
_IFA_F_NODAD: Final = 2
_FOREVER: Final = 0xFFFFFFFF


class InterfaceAddress(NamedTuple):
    interface: int
    address: Address


class Network:
    def assignments(self) -> list[InterfaceAddress]:
        """Return all addresses. A subnet's primary address comes before its secondaries."""
        found = []
        for body in _request(_RTM_GETADDR, _NLM_F_DUMP, bytes(_IFADDRMSG.size)):
            family, prefix, _, _, interface = _IFADDRMSG.unpack_from(body)
            values = dict(_attributes(body[_IFADDRMSG.size :]))
            packed = values.get(_IFA_LOCAL) or values.get(_IFA_ADDRESS)
            if packed and family in (socket.AF_INET, socket.AF_INET6):
                found.append(InterfaceAddress(interface, ip_interface((packed, prefix))))
        return found

    def interfaces(self) -> dict[str, int]:
        return {name: number for number, name in socket.if_nameindex()}

    def add(self, one: InterfaceAddress) -> None:
        # A deprecated IPv6 address does not become the source of the host's own connections.
        deprecated = _attribute(_IFA_CACHEINFO, struct.pack("=4I", 0, _FOREVER, 0, 0))
        body = _describe(one) + (deprecated if one.address.version == 6 else b"")
        _request(_RTM_NEWADDR, _NLM_F_ACK | _NLM_F_CREATE, body)

    def remove(self, one: InterfaceAddress) -> None:
        with ExitStack() as stack:
            with suppress(OSError):  # The address must go even if /proc/sys is read-only.
                stack.enter_context(_promoting_secondaries(one.interface))
            _request(_RTM_DELADDR, _NLM_F_ACK, _describe(one))

    def demote(self, one: InterfaceAddress) -> None:
        """Make a primary IPv4 address the last of its subnet. Its connections survive."""
        with _promoting_secondaries(one.interface):
            _request(_RTM_DELADDR, _NLM_F_ACK, _describe(one))
            self.add(one)

    def has_carrier(self, interface: str) -> bool:
        return has_link(INTERFACES / interface)

    def claimant(self, one: InterfaceAddress) -> str | None:
        return address_probe.claimant(socket.if_indextoname(one.interface), one.address.ip.packed)

    def announce(self, one: InterfaceAddress) -> None:
        """Tell the neighbours that the address is on this host, if the interface is an Ethernet."""
        name, ip = socket.if_indextoname(one.interface), one.address.ip.packed
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as link:
            link.bind((name, 0))
            *_, hardware, mac = link.getsockname()
            if hardware != ARPHRD_ETHER:
                return
            if one.address.version == 4:
                link.sendto(gratuitous_arp(mac, ip), (name, ETH_P_ARP, 0, 0, b"\xff" * 6))
                return
        kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
        with socket.socket(socket.AF_INET6, kind, socket.IPPROTO_ICMPV6) as icmp:
            icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
            icmp.sendto(neighbour_advertisement(mac, ip), ("ff02::1", 0, 0, one.interface))


def has_link(interface: Path) -> bool:
    """Return whether the interface, given as its directory in sysfs, has a carrier.

    An interface above network cards also needs a carrier on one of those cards, because a bridge
    keeps its own while any guest's port has one.
    """
    try:
        is_up = (interface / "carrier").read_text().strip() == "1"
    except FileNotFoundError:  # A container's sysfs may show other interfaces.
        return True
    except OSError:  # The interface is switched off.
        return False
    uplinks = _uplinks(interface)
    return is_up and (not uplinks or any(map(has_link, uplinks)))


def _uplinks(interface: Path) -> list[Path]:
    """Return the interfaces directly below this one that lead to a network card.

    A port of Open vSwitch has none. The cards of all its bridges hang below one datapath, and
    sysfs does not say which of them serves the port.
    """
    if (interface / "device").exists():
        return []
    with suppress(OSError):  # The interface has just been removed.
        return [x for x in interface.glob("lower_*") if (x / "device").exists() or _uplinks(x)]
    return []


@contextmanager
def _promoting_secondaries(interface: int) -> Iterator[None]:
    """Keep Linux from deleting a subnet's other addresses together with its primary one."""
    name = socket.if_indextoname(interface)
    setting = Path("/proc/sys/net/ipv4/conf", name, "promote_secondaries")
    before = setting.read_text()
    setting.write_text("1")
    try:
        yield
    finally:
        setting.write_text(before)


def gratuitous_arp(mac: bytes, ip: bytes) -> bytes:
    """Return an ARP announcement (RFC 5227, 2.3)."""
    return struct.pack("!HHBBH6s4s6x4s", ARPHRD_ETHER, ETH_P_IP, 6, 4, 1, mac, ip, ip)


def neighbour_advertisement(mac: bytes, ip: bytes) -> bytes:
    """Return an IPv6 neighbour advertisement with the Override flag (RFC 4861, 4.4).

    The kernel fills in the checksum.
    """
    return struct.pack("!B3xB3x16sBB6s", 136, 0x20, ip, 2, 1, mac)


def _describe(one: InterfaceAddress) -> bytes:
    address, ip = one.address, one.address.ip.packed
    family, flags = (socket.AF_INET, 0) if address.version == 4 else (socket.AF_INET6, _IFA_F_NODAD)
    head = _IFADDRMSG.pack(family, address.network.prefixlen, flags, 0, one.interface)
    return head + _attribute(_IFA_LOCAL, ip) + _attribute(_IFA_ADDRESS, ip)


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value


def _attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while data:
        size, kind = struct.unpack_from("=HH", data)
        yield kind, data[4:size]
        data = data[(size + 3) & ~3 :]


def _request(kind: int, flags: int, body: bytes) -> list[bytes]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        head = _HEADER.pack(_HEADER.size + len(body), kind, _NLM_F_REQUEST | flags, 1, 0)
        kernel.send(head + body)
        replies, data = list[bytes](), b""
        while True:
            data = data or kernel.recv(1 << 16)
            size, kind, *_ = _HEADER.unpack_from(data)
            reply, data = data[_HEADER.size : size], data[(size + 3) & ~3 :]
            if kind not in (_NLMSG_ERROR, _NLMSG_DONE):
                replies.append(reply)
            elif code := -struct.unpack_from("=i", reply)[0]:
                raise OSError(code, os.strerror(code))
            else:
                return replies
