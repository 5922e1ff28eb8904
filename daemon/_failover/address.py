"""The part that keeps a group's floating address on this host."""

from contextlib import suppress
from ipaddress import ip_interface

from mdcluster.daemon._failover.network import Assignment, Network
from mdcluster.daemon._failover.part import Part, PartError
from mdcluster.daemon._failover.records import Spec


class FloatingAddress(Part):
    def __init__(self, network: Network, spec: Spec) -> None:
        self._network, self._interface = network, spec.interface
        self._address = ip_interface(spec.address)

    def present(self) -> list[Assignment]:
        return [one for one in self._network.assignments() if one.address.ip == self._address.ip]

    def wanted(self) -> Assignment:
        if self._interface:
            if number := self._network.interfaces().get(self._interface):
                return Assignment(number, self._address)
            raise PartError(f"there is no interface {self._interface}; correct --interface")
        near = [x for x in self._network.assignments() if self._address.ip in x.address.network]
        if not near:
            raise PartError(f"no interface is in the network of {self._address}; add --interface")
        best = max(near, key=lambda one: one.address.network.prefixlen)
        return Assignment(best.interface, self._address)

    async def start(self) -> None:
        try:
            if not self.present():
                self._network.add(self.wanted())
        except OSError as error:
            raise PartError(f"cannot add the address {self._address}: {error.strerror}") from None
        with suppress(OSError):  # The link is down. Every check announces the address again.
            for one in self.present():
                self._network.announce(one)

    async def is_up(self) -> bool:
        await self.start()  # A pause or a network manager may have removed the address.
        return True

    async def stop(self) -> None:
        self.pause()

    def pause(self) -> None:
        for one in self.present():
            self._network.remove(one)
