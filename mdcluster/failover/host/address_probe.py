"""Probes whether another host on the link uses an IP address. No neighbour's cache is changed."""

import select
import socket
import struct
import time
from typing import Final

ETH_P_IP, ETH_P_ARP, ARPHRD_ETHER = 0x0800, 0x0806, 1
_ETH_P_IPV6: Final = 0x86DD
_SOLICITATION, _ADVERTISEMENT = 135, 136
_PROBES: Final = 3
_ANSWER_WAIT_S: Final = 0.3


def claimant(interface: str, ip: bytes) -> str | None:
    """Return the MAC address of another host that answers for `ip`, or None.

    An interface that is not an Ethernet is not probed, and gives None.
    """
    is_ipv4 = len(ip) == 4
    protocol = ETH_P_ARP if is_ipv4 else _ETH_P_IPV6
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as link:
        link.bind((interface, protocol))
        *_, hardware, mac = link.getsockname()
        if hardware != ARPHRD_ETHER:
            return None
        probe = arp_probe(mac, ip) if is_ipv4 else neighbour_solicitation(ip)
        receivers = b"\xff" * 6 if is_ipv4 else b"\x33\x33\xff" + ip[-3:]
        for _attempt in range(_PROBES):
            link.sendto(probe, (interface, protocol, 0, 0, receivers))
            end_s = time.monotonic() + _ANSWER_WAIT_S
            while (left_s := end_s - time.monotonic()) > 0:
                if select.select([link], [], [], left_s)[0]:
                    packet, (*_, sender) = link.recvfrom(128)
                    if sender != mac and is_claim(packet, ip):
                        return bytes(sender).hex(":")
    return None


def arp_probe(mac: bytes, ip: bytes) -> bytes:
    """Return an ARP request for `ip` that has no sender's IP address (RFC 5227, 2.1.1)."""
    return struct.pack("!HHBBH6s10x4s", ARPHRD_ETHER, ETH_P_IP, 6, 4, 1, mac, ip)


def neighbour_solicitation(ip: bytes) -> bytes:
    """Return the IPv6 packet of a duplicate address detection (RFC 4862, 5.4.2)."""
    group = socket.inet_pton(socket.AF_INET6, "ff02::1:ff00:0")[:13] + ip[-3:]
    message, kind = struct.Struct("!BxH4x16s"), socket.IPPROTO_ICMPV6
    # A number's remainder by 0xFFFF is the one's complement sum of its 16-bit words.
    total = int.from_bytes(group + message.pack(_SOLICITATION, 0, ip)) + message.size + kind
    header = struct.pack("!IHBB16x16s", 6 << 28, message.size, kind, 255, group)
    return header + message.pack(_SOLICITATION, -total % 0xFFFF, ip)


def is_claim(packet: bytes, ip: bytes) -> bool:
    """Return whether the packet shows that its sender uses `ip`: an ARP packet from that address,
    or an IPv6 neighbour advertisement for it."""
    if len(ip) == 4:
        return packet[14:18] == ip
    kind = socket.IPPROTO_ICMPV6, _ADVERTISEMENT
    return packet[48:64] == ip and (packet[6], packet[40]) == kind
