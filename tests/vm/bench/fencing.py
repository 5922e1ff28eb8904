"""Benchmark of a failover with each kind of fencing, until the survivor runs the array.

Two hosts use Linux's iSCSI target and a quorum disk. The owner is the writer, and loses its power
while it writes. The timings are the shipped defaults, unless a row has the short ones.
"""

import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mdcluster.config import short_timings
from mdcluster.control.verbs import NodeArgs, Verb
from mdcluster.core.timing import Timing
from tests.bench.figures import Figure
from tests.vm.bench.cluster import EventListener, RunOptions
from tests.vm.bench.rounds import Round, median_row, numbers
from tests.vm.cluster.harness import FENCE_AGENT, TIMEOUT_S
from tests.vm.cluster.iscsi import IscsiCluster
from tests.vm.lab import Disk, Lab

DISKS = Disk("d1", 24), Disk("d2", 24), Disk("quorum", 256)
QUIET_S = 5
STEPS = {"writer_changed": "elected", "node_fenced": "fenced"}
WRITE = "while dd if=/dev/zero of=/dev/md/data bs=4k count=1 oflag=direct; do sleep 0.2; done"
STARTED = "failover: starting on node2"
"""This change follows the array's start. Polling for the device would slow the guest down."""
SOFTDOG = "modprobe softdog nowayout=0; ln -s $(ls /dev/watchdog? | tail -1) /dev/softdog"
PROGRAMS = "[failover]\nstart_program = '/bin/true'\nstop_program = '/bin/true'\n"
RESERVATIONS = "[fence]\nreservations = ['/dev/mapper/d?']\n"
TRUSTED_ABORTS = 'preempt_abort = ["/dev/mapper/d1", "/dev/mapper/d2"]\n'
WATCHDOG = "[fence]\nwatchdog = '/dev/softdog'\n"
AGENT = (
    f"[fence.agent]\ncommand = '{FENCE_AGENT}'\n"
    "nodes.node1.plug = 'node1'\nnodes.node2.plug = 'node2'\n"
)
DEFAULT = {"device_timeout_ms": Timing().device_timeout_ms}
SHORT = short_timings.STORAGE_TIMINGS


class Kind(NamedTuple):
    fencing: str
    timing: dict[str, int]
    aim_s: float | None = None


KINDS = {
    # Linux's target stands in for storage that aborts. This setting is unfit for production there.
    "reservations with an abort": Kind(RESERVATIONS + TRUSTED_ABORTS, DEFAULT, 12),
    "reservations": Kind(RESERVATIONS, DEFAULT),
    "reservations, short timings": Kind(RESERVATIONS, SHORT),
    "fence agent": Kind(AGENT, DEFAULT),
    "fence agent, short timings": Kind(AGENT, SHORT),
    "watchdog": Kind(WATCHDOG, DEFAULT | {"watchdog_ms": 10_000}, 57),
    "watchdog, short timings": Kind(
        WATCHDOG, SHORT | {"watchdog_ms": short_timings.WATCHDOG_MS}, 25
    ),
}


class Hosts(IscsiCluster):
    def __init__(self, lab: Lab, kind: Kind) -> None:
        super().__init__(lab)
        self._kind = kind

    def _fencing(self) -> str:
        return PROGRAMS + self._kind.fencing

    def start_failover(self) -> None:
        self.lab.each(self.log_in)
        self.lab.each(lambda guest: guest.run(SOFTDOG))
        self.lab.each(lambda guest: self.configure(guest, timing=self._kind.timing))
        self._mdcadm("--init-quorum-disk /dev/mapper/quorum")
        self.start()
        self.until(lambda: self.status("node1").quorum.alive == 3, "the quorum disk votes")
        self._mdcadm("-C /dev/md/data -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d[12]")
        self._mdcadm("--failover /dev/md/data")
        if (writer := self.writer()) != "node1":
            self.client(writer).call(Verb.TRANSFER, NodeArgs(self.new_proposal_id(), "node1"))
        assert self.writer(other_than="node2") == self.detail().failover.owner

    def _mdcadm(self, words: str) -> None:
        self.lab["node1"].run(f"mdcadm {words}", timeout_s=TIMEOUT_S)


def measure(run: RunOptions) -> Iterator[Round]:
    while True:
        yield {key: at_s for name in KINDS for key, at_s in _power_cut(name, run).items()}


def _power_cut(name: str, run: RunOptions) -> dict[str, float]:
    with Lab(nodes=3, disks=DISKS, attach={"node1": (), "node2": ()}, kernel=run.kernel) as lab:
        hosts = Hosts(lab, KINDS[name])
        hosts.start_failover()
        lab["node1"].spawn("write", WRITE)
        time.sleep(QUIET_S)
        with EventListener(hosts, ["node2"], *STEPS, "changed") as ears:
            began_s = time.monotonic()
            hosts.power_cut("node1")
            started = ears.until(lambda event: STARTED in event.fields.get("what", ""))
        lab["node2"].run("test -b /dev/md/data")
    steps = (one for one in ears.events if one.kind in STEPS)
    found = {f"{name}: {STEPS[one.kind]}": one.at_s - began_s for one in steps}
    found[name] = started.at_s - began_s
    run.progress("; ".join(f"{key}: {at_s:.1f} s" for key, at_s in found.items()))
    return found


def table(rounds: Sequence[Round]) -> list[Figure]:
    return [
        median_row("fencing", name, numbers(rounds, name), "s", kind.aim_s)
        for name, kind in KINDS.items()
    ]
