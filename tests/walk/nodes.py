"""The daemons of a walk: their topology, their faults and their logs."""

import json
import signal
import socket
from typing import NamedTuple

from mdcluster.witness.initialize import initialize
from tests.cluster.harness import Cluster
from tests.walk.report import Violation

SETTINGS = """
[policy]
auto_re_add = true
re_add_delay_ms = 1500
[resync]
speed_max_kib = 8192
window_max_kib = 1024
"""
"""The low speed limit makes syncs last long enough to overlap with commands and faults."""


class Topology(NamedTuple):
    voters: str
    spectators: str = ""
    witness: bool = False


TOPOLOGIES = {
    "three": Topology("abc", spectators="d"),
    "witness": Topology("ab", spectators="c", witness=True),
    "pair": Topology("ab"),
}


def _listens(path):
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return probe.connect_ex(str(path)) == 0


class Nodes(Cluster):
    def __init__(self, base, topology, report, settings=SETTINGS, default_timings=True):
        self.topology, self._report = topology, report
        self.started = set()
        self.frozen = set()
        self.reinstalled = ""  # the voter that lost its state directory, until it is admitted
        if topology.witness:
            disk = base / "quorum"
            with disk.open("xb") as file:
                file.truncate(256 << 20)
            initialize(str(disk))
            settings += f"[quorum]\ndisk = '{disk}'\n"
        count = len(topology.voters + topology.spectators)
        super().__init__(base, count, settings=settings, default_timings=default_timings)

    def _line(self, name):
        line = super()._line(name)
        return line.replace("\n", " spectator\n") if name in self.topology.spectators else line

    def __exit__(self, *error):
        super().__exit__(*error)
        for name in sorted(self.started):
            self._ended(name)

    @property
    def awake(self):
        return sorted(self.started - self.frozen)

    @property
    def awake_voters(self):
        return [name for name in self.awake if name in self.topology.voters]

    @property
    def listening(self):
        """The awake nodes whose control socket is up, or all awake nodes if there are none."""
        return [name for name in self.awake if _listens(self[name].socket)] or self.awake

    def nbd(self, name, array):
        return self[name].base / "run" / "nbd" / f"{array}.sock"

    def start(self, name):
        self._report.log(f"start {name}")
        self[name].start()
        self.started.add(name)

    def kill(self, name):
        self._fault("kill", name)
        self[name].kill()
        self._ended(name)

    def terminate(self, name):
        self._fault("terminate", name)
        self.thaw(name)
        self[name].signal(signal.SIGTERM)
        self.await_exit(name)

    def await_exit(self, name):
        code = self[name].wait_exit()
        self._ended(name)
        if code not in (0, -signal.SIGTERM):  # SIGTERM kills a daemon that has no handler yet.
            raise Violation(f"{name} exited with {code} when asked to stop")

    def freeze(self, name):
        self._fault("freeze", name)
        self[name].freeze()
        self.frozen.add(name)

    def thaw(self, name):
        if name in self.frozen:
            self._report.log(f"thaw {name}")
            self[name].thaw()
            self.frozen.remove(name)

    def check_alive(self):
        for name in sorted(self.started):
            if not self[name].alive:
                raise Violation(f"{name} exited with {self[name].wait_exit()}\n{self[name].log(5)}")

    def _fault(self, kind, name):
        self.check_alive()
        self._report.log(f"{kind} {name}")
        self._report.count(kind)

    def _ended(self, name):
        """Record that the daemon has exited, and save its log before the next start drops it."""
        self.started.remove(name)
        self.frozen.discard(name)
        text = "".join(f"{json.dumps(line)}\n" for line in self[name].log_lines)
        with (self.base / f"{name}.log").open("a") as file:
            file.write(text)
        if "Traceback" in text:
            self._report.violation(f"a traceback in the log of {name}")
