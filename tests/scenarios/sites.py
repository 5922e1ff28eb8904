"""Scenario commands for clusters with two sites."""

from dataclasses import replace

from mdcluster.core.events import ClusteripsChanged, SitesFound


class SiteCommands:
    def do_site(self, site, *names):
        """`site east a d1 d3 [preferred]` places these hosts and disks at the site "east"."""
        self.world.sites |= dict.fromkeys(names, site)
        disks = tuple((name, at) for name, at in self.world.sites.items() if name not in self.hosts)
        for host in self.hosts.values():
            here = {"site": site, "preferred": "preferred" in names}
            host.node_specs = tuple(
                replace(x, **here) if x.name in names else x for x in host.node_specs
            )
            host.event(ClusteripsChanged(host.node_specs, host.digest))
            host.event(SitesFound(disks))

    def do_preemption(self, word="on"):
        """`preemption [off|no-abort]` fences by reservations on the disks that the writer reaches.

        With `no-abort`, the fence also waits for the writes in flight."""
        self.world.preemption = word != "off"
        self.world.preemption_aborts = word != "no-abort"
        self.do_reservations(*self.hosts)

    def is_preempted(self, name, device):
        """`preempted c d1` is true if c's current incarnation has been preempted on d1."""
        return (self._host(name).incarnation, device) in self.world.preempted
