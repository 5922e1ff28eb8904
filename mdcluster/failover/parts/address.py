"""The part that keeps a failover's floating address on this host."""

import asyncio
from concurrent.futures import Future
from contextlib import suppress
from ipaddress import ip_interface
from typing import Final

from mdcluster.failover.host.host import Host
from mdcluster.failover.host.network import InterfaceAddress, Network
from mdcluster.failover.parts.part import PartError, ServicePart

GAP_MAX_MS: Final = 10_000
"""How long the floating address may be impossible to add before the part fails. The interface or
the host's own address can be missing for a moment, as during a restart of the network."""


class FloatingAddress:
    """Looks up a floating address on this host: whether it is assigned, on which interface it
    belongs, and whether clients could reach it there. This class changes nothing."""

    def __init__(self, network: Network, address: str, interface: str = "") -> None:
        self._network, self._interface = network, interface
        self._address = ip_interface(address)

    def present(self) -> list[InterfaceAddress]:
        return [one for one in self._network.assignments() if one.address.ip == self._address.ip]

    def wanted(self) -> InterfaceAddress:
        if self._interface:
            if number := self._network.interfaces().get(self._interface):
                return InterfaceAddress(number, self._address)
            raise PartError(f"there is no interface {self._interface}; correct --interface")
        near = [x for x in self._network.assignments() if self._address.ip in x.address.network]
        if not near:
            raise PartError(f"no interface is in the network of {self._address}; add --interface")
        best = max(near, key=lambda one: one.address.network.prefixlen)
        return InterfaceAddress(best.interface, self._address)

    def link_problem(self) -> str | None:
        """Return why no client could reach the address on this host, or None."""
        try:
            number = self.wanted().interface
        except PartError as error:
            return str(error)
        for name, other in self._network.interfaces().items():
            if other == number and not self._network.has_carrier(name):
                return f"{name} has no carrier for {self._address.ip}; see ip link show {name}"
        return None

    def claimant(self) -> str | None:
        """Return the MAC address of another host with this address. This takes a second."""
        return None if self.link_problem() else self._network.claimant(self.wanted())


class HeldAddress(FloatingAddress, ServicePart):
    def __init__(self, host: Host, address: str, interface: str) -> None:
        super().__init__(host.network, address, interface)
        self._host = host
        self._missing_since_ms: int | None = None
        self._removal: Future[None] | None = None

    async def start(self) -> None:
        self._removal = None
        await asyncio.wrap_future(self._host.network_thread.submit(self._add))
        self._missing_since_ms = None

    def _add(self) -> None:
        with suppress(OSError):
            self._yield_to_host()
        try:
            if not self.present():
                self._network.add(self.wanted())
        except OSError as error:
            raise PartError(f"cannot add the address {self._address}: {error.strerror}") from None
        with suppress(OSError):  # The link is down. Every check announces the address again.
            for one in self.present():
                self._network.announce(one)

    def _yield_to_host(self) -> None:
        """If the floating IPv4 address is the first of its subnet, move it behind the host's own.

        Linux uses the first address as the source of the host's outgoing connections.
        """
        for one in self.present() if self._address.version == 4 else ():
            plan = self._host.mailbox.plan()
            specs = *plan.candidacies, *(job.spec for job in plan.jobs)
            floating = {address for spec in specs for address in spec.addresses}
            subnet = [
                address
                for interface, address in self._network.assignments()
                if (interface, address.network) == (one.interface, one.address.network)
            ]
            if subnet[:1] == [one.address] and {*map(str, subnet[1:])} - floating:
                self._network.demote(one)

    async def is_up(self) -> bool:
        try:
            await self.start()  # A pause or a network manager may have removed the address.
        except PartError:
            self._missing_since_ms = self._missing_since_ms or self._host.now_ms()
            if self._host.now_ms() - self._missing_since_ms >= GAP_MAX_MS:
                raise
            return False
        return True

    async def stop(self) -> None:
        await asyncio.wrap_future(self._host.network_thread.submit(self._remove))

    def pause(self) -> None:
        """Begin to remove the address in a thread, unless an earlier removal is still running.

        This never waits, and the agent repeats it throughout a pause. If the previous removal has
        failed, this begins the next one and then raises the previous one's error.
        """
        earlier = self._removal
        if earlier is None or earlier.done():
            self._removal = self._host.network_thread.submit(self._remove)
            if earlier:
                earlier.result()

    def _remove(self) -> None:
        for one in self.present():
            self._network.remove(one)
