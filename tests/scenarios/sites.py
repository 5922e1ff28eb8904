"""Commands for two sites."""

from dataclasses import replace

from mdcluster.core.events import LinesChanged, SitesFound


class SiteCommands:
    def do_site(self, site, *names):
        """site east a d1 d3 [preferred]: the settings of all hosts put these there."""
        self.world.sites |= dict.fromkeys(names, site)
        disks = tuple((name, at) for name, at in self.world.sites.items() if name not in self.hosts)
        for host in self.hosts.values():
            here = {"site": site, "preferred": "preferred" in names}
            host.lines = tuple(replace(x, **here) if x.name in names else x for x in host.lines)
            host.event(LinesChanged(host.lines, host.digest))
            host.event(SitesFound(disks))

    def do_preemption(self, word="on"):
        """Reservations fence. A disk that fails for the writer cannot be preempted.

        preemption no-abort: the fence then waits for writes in flight."""
        self.world.preemption = word != "off"
        self.world.aborts = word != "no-abort"
        self.do_reservations(*self.hosts)

    def is_preempted(self, name, device):
        """preempted c d1"""
        return (self._host(name).life, device) in self.world.preempted
