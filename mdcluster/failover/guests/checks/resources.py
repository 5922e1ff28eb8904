"""Whether this host has the resources that a guest needs. Everything here reads files."""

import ipaddress
import os
import re
from collections.abc import Iterator
from typing import assert_never

from mdcluster.failover.guests.checks.locations import Locator
from mdcluster.failover.guests.checks.needs import Need, Resource
from mdcluster.failover.guests.libvirt.domain import Domain, number_set
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.processes import find_qemu
from mdcluster.failover.model.records import Blocker, Hazard, Problem, Spec
from mdcluster.host.blockdev import read_attribute

_Address = ipaddress.IPv4Address | ipaddress.IPv6Address


class Resources:
    def __init__(self, files: LibvirtFiles, domain: Domain, spec: Spec, locator: Locator) -> None:
        self._files, self._name, self._spec, self._locator = files, domain.name, spec, locator

    def problems(self, need: Need) -> Iterator[Problem]:
        name, value = self._name, need.value
        match need.resource:
            case Resource.FILE | Resource.SHARE:
                yield from self._missing(value, "install or copy it")
            case Resource.OUTPUT:
                yield from self._missing(os.path.dirname(value), "create that directory")
            case Resource.DEVICE:
                yield from self._missing(value, "detach it from the guest")
                yield Hazard(f"{name} uses {value} of its host, which cannot move; detach it")
            case Resource.CPUS:
                yield from self._pinning("CPUs", value, "cpu", "")
            case Resource.NUMA_NODES:  # A kernel without NUMA lists no node.
                yield from self._pinning("NUMA nodes", value, "node", "0")
            case Resource.ADDRESS:
                yield from self._address(value)
            case Resource.PORT:
                yield from self._port(value)
            case Resource.NETWORK_FILTER:
                yield from self._missing_network_filters(value)
            case Resource.UNKNOWN:
                yield self._unchecked(f"has {value} in its XML")
            case _:
                assert_never(need.resource)

    def _unchecked(self, fact: str) -> Hazard:
        cure = "remove it, or try a move of the failover to each host"
        return Hazard(f"{self._name} {fact}, which no check can verify on this host; {cure}")

    def _missing(self, path: str, cure: str) -> Iterator[Blocker]:
        if not self._locator.exists(path):
            yield Blocker(f"{self._name} needs {path}, which is missing; {cure}")

    def _pinning(self, kind: str, wanted: str, directory: str, default: str) -> Iterator[Problem]:
        online = read_attribute(self._files.root, f"sys/devices/system/{directory}/online")
        fact = f"is pinned to the {kind} {wanted}"
        try:
            if not number_set(wanted) <= number_set(online := online or default):
                cure = "pin it to those that every host has"
                yield Blocker(f"{self._name} {fact}, but this host has only {online}; {cure}")
        except ValueError:
            yield self._unchecked(fact)

    def _address(self, text: str) -> Iterator[Problem]:
        try:
            address = ipaddress.ip_address("127.0.0.1" if text == "localhost" else text)
        except ValueError:
            yield self._unchecked(f"listens on {text}")
            return
        moving = {ipaddress.ip_interface(one).ip for one in self._spec.addresses}
        if not (address.is_loopback or address.is_unspecified or address in moving | self._own()):
            cure = "let it listen on 127.0.0.1, or on all addresses"
            yield Blocker(f"{self._name} listens on {text}, which this host lacks; {cure}")

    def _own(self) -> set[_Address]:
        net = self._files.root / "proc/net"
        old = re.findall(r"(\S+)\n\s+(?:/.*\n\s+)*/32 host LOCAL", read_attribute(net, "fib_trie"))
        new = re.findall(r"(?m)^[0-9a-f]{32}", read_attribute(net, "if_inet6"))
        return {*map(ipaddress.ip_address, old), *(ipaddress.IPv6Address(int(x, 16)) for x in new)}

    def _port(self, port: str) -> Iterator[Hazard]:
        """A listener on another address would not be in the way, so the start may be tried."""
        if not port.isdecimal() or find_qemu(self._files, self._name):
            return
        tables = "".join(read_attribute(self._files.root, f"proc/net/{x}") for x in ("tcp", "tcp6"))
        if re.search(rf":{int(port):04X} 0+:0000 0A ", tables):  # 0A is the state LISTEN.
            cure = "give the guest another port, or let libvirt choose one"
            yield Hazard(f"{self._name} listens on the port {port}, which is in use; {cure}")

    def _missing_network_filters(self, first: str) -> Iterator[Blocker]:
        names = [first]
        for name in names:  # It grows by the filters that these include.
            if text := read_attribute(self._files.root, f"etc/libvirt/nwfilter/{name}.xml"):
                names += {*re.findall(r"<filterref filter='([^']+)'", text)} - {*names}
            else:
                cure = "add it with virsh nwfilter-define"
                yield Blocker(f"{self._name} needs the network filter {name}; {cure}")
