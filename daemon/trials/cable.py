"""Whether one pulled cable would cut this node off, and which floating addresses with it."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from mdcluster.core.model.failover import Services
from mdcluster.core.model.ids import ArrayId
from mdcluster.failover.host.network import INTERFACES, Network, has_link
from mdcluster.failover.parts.address import FloatingAddress
from mdcluster.failover.parts.part import PartError
from mdcluster.host.blockdev import read_attribute


class Cabling(NamedTuple):
    has_cable: bool = False
    on_cable: tuple[ArrayId, ...] = ()


def find_cabling(
    hosts: Collection[str],
    failovers: Iterable[tuple[ArrayId, Services]],
    network: Network,
    interfaces: Path = INTERFACES,
) -> Cabling:
    """Find out whether all of this node's IP addresses (`hosts`) depend on one cable, and which
    failovers have their address on that cable too. The kernel can block this call for seconds."""
    own = {ip_address(host.partition("%")[0]) for host in hosts}
    if not own or any(address.is_loopback or address.is_unspecified for address in own):
        return Cabling()  # The daemon never sees such an address lose its carrier.
    names = {number: name for name, number in network.interfaces().items()}

    def only_cable(numbers: Iterable[int]) -> str | None:
        return _only_cable([interfaces / names[x] for x in numbers if x in names], interfaces)

    cable = only_cable(one.interface for one in network.assignments() if one.address.ip in own)
    if cable is None:
        return Cabling()
    sharing = []
    for key, services in failovers:
        addresses = (FloatingAddress(network, x, services.interface) for x in services.addresses)
        with suppress(PartError):  # The failover agent reports a missing interface.
            if any(only_cable([one.wanted().interface]) == cable for one in addresses):
                sharing.append(key)
    return Cabling(True, tuple(sharing))


def _only_cable(used: list[Path], interfaces: Path) -> str | None:
    """Return the one port from which all `used` interfaces get their carrier.
    Return None if they have several working ports, or if one of them needs no port."""
    ports = [_cards(one) or _virtual_port(one) for one in used]
    if not all(ports):  # One of them is a dummy or a tunnel, which keeps its carrier.
        return None
    every = set[str]().union(*ports)
    live = {name for name in every if has_link(interfaces / name)} or every
    return live.pop() if len(live) == 1 else None


def _cards(interface: Path) -> set[str]:
    """Return the network cards at or below an interface, such as a VLAN, a bridge or a bond."""
    if (interface / "device").exists():
        return {interface.name.removeprefix("lower_")}
    return set[str]().union(*map(_cards, interface.glob("lower_*")))


def _virtual_port(interface: Path) -> set[str]:
    """Return the interface's own name if it gets its carrier from another interface, as that of a
    container does. Otherwise, return an empty set."""
    link = read_attribute(interface, "iflink")
    return set() if link in ("0", read_attribute(interface, "ifindex")) else {interface.name}
