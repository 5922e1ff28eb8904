"""The guest of a walk's failover, on the nodes' mock of libvirt.

Its disk is a plain file that every node can write at any time, since the walk's model covers the
whole array. So only the failover keeps a second copy of the guest from writing.
"""

from tests.support.mock_libvirt import guest_xml, write_violation
from tests.walk.report import Violation


class LibvirtGuest:
    """On nodes without libvirt, there is no guest, and every check passes."""

    def __init__(self, nodes, array):
        self._libvirt, self._name = getattr(nodes, "libvirt", {}), f"on-{array}"
        self.arguments = {"guests": (self._name,)} if self._libvirt else {}
        for libvirt in self._libvirt.values():  # Any node may have the array at first.
            libvirt.share_disk(f"/dev/md/{array}", nodes.base / f"{self._name}.disk")
            libvirt.define(guest_xml(self._name, f"/dev/md/{array}"))

    def _processes(self):
        """A copy that has arrived by a migration does not count while it is paused."""
        found = ((node, one, one.pid(self._name)) for node, one in self._libvirt.items())
        return {(node, pid) for node, one, pid in found if pid and not one.is_paused(self._name)}

    def boots(self):
        return sum(one.boots(self._name) for one in self._libvirt.values())

    def hosts(self):
        """Return the nodes that run it. Processes that two samples both find have run together."""
        if len(lasting := self._processes() & self._processes()) > 1:
            raise Violation(f"never two: the guest {self._name} runs twice: {lasting}")
        for libvirt in [*self._libvirt.values()][:1]:
            if violation := write_violation(libvirt.logs, self._name):
                raise Violation(f"lost write: {violation}")
        return [node for node, _ in lasting]

    def runs_on(self, node):
        return not self._libvirt or self.hosts() == [node]
