"""Benchmark of many idle arrays on two guests: the writer's CPU use, and a failover.

A witness cannot store this many arrays, so the killed writer is restarted to restore the quorum.
"""

import time
from collections.abc import Iterator, Sequence

from mdcluster.control.arrays import Health
from mdcluster.control.verbs import CreateArgs, Verb
from tests.bench.figures import Figure
from tests.vm.bench.cluster import MEMBERS, BenchCluster, RunOptions
from tests.vm.bench.rounds import Round, median_row, numbers
from tests.vm.lab import Disk, Lab

COUNTS = (1, 16, 128)
MEMBER_MIB = 16
SETTLE_S = 10
IDLE_S = 60
"""One period of the superblock refresh, so that the sample includes every array once."""
LIMIT_S = 1800
POLL_S = 10
"""A status request takes a guest half a second. Frequent polls would starve the failover of CPU."""
SAMPLE_COMMAND = "awk '{{print $14 + $15, $20}}' /proc/{pid}/stat; cut -d' ' -f1 /proc/uptime"
"""Prints a process's CPU time in 1/100 s, its thread count, and the guest's uptime in seconds."""


def measure(run: RunOptions) -> Iterator[Round]:
    while True:
        yield _once(run)


def _once(run: RunOptions) -> Round:
    disks = [Disk(disk, COUNTS[-1] * MEMBER_MIB) for disk in MEMBERS]
    with Lab(nodes=2, disks=disks, kernel=run.kernel, memory_mib=2048) as lab:
        made = BenchCluster(lab, "", driver='members = ["/dev/mapper/d?-*"]\n')
        made.start_all()
        found = {}
        for before, count in zip((0, *COUNTS), COUNTS, strict=False):
            for number in range(before, count):
                _create(made, number)
            made.until_running(f"r{count - 1}", *made.daemons)
            found |= {f"{count}/{key}": value for key, value in _idle(made).items()}
            run.progress(f"{count} arrays: {found}")
        return found | _fail_over(made)


def _create(made: BenchCluster, number: int) -> None:
    """Create an array. Its members are made only now, as --create scans all unused devices."""
    sectors = MEMBER_MIB * 2048
    tables = ";".join(
        f"{disk}-{number},,,,0 {sectors} linear /dev/mapper/{disk} {number * sectors}"
        for disk in MEMBERS
    )
    made.lab.each(lambda guest: guest.run(["dmsetup", "create", "--concise", tables]))
    paths = tuple(f"/dev/mapper/{disk}-{number}" for disk in MEMBERS)
    args = CreateArgs(
        made.new_proposal_id(), f"r{number}", 1, 2, paths, assume_clean=True, run=True
    )
    made.client("node1").call(Verb.CREATE, args)


def _idle(made: BenchCluster) -> dict[str, float]:
    writer = made.writer()
    made.close_clients()

    def look() -> list[float]:
        text = made.lab[writer].run(SAMPLE_COMMAND.format(pid=made.daemons[writer].pid)).out
        return [float(word) for word in text.split()]

    time.sleep(SETTLE_S)
    before = look()
    time.sleep(IDLE_S)
    after = look()
    return {"percent": (after[0] - before[0]) / (after[2] - before[2]), "threads": after[1]}


def _fail_over(made: BenchCluster) -> dict[str, float]:
    writer, (survivor,) = made.writer(), made.followers()
    term, began_s = made.status(survivor).term, time.monotonic()
    made.kill(writer)
    made.start(writer)
    made.until(lambda: _has_settled(made), "all arrays are healthy on both nodes", LIMIT_S)
    return {"elections": made.status(survivor).term - term, "settled_s": time.monotonic() - began_s}


def _has_settled(made: BenchCluster) -> bool:
    time.sleep(POLL_S)
    seen = (made.status(name) for name in made.daemons)
    return all(status.writer and status.health is Health.HEALTHY for status in seen)


def table(rounds: Sequence[Round]) -> list[Figure]:
    figures = []
    for count in COUNTS:
        part = f"idle writer of {count} array(s)"
        figures += [
            median_row(part, "CPU", numbers(rounds, f"{count}/percent"), "%"),
            median_row(part, "threads", numbers(rounds, f"{count}/threads"), ""),
        ]
    part = f"the writer of {COUNTS[-1]} arrays is killed"
    return [
        *figures,
        median_row(part, "elections", numbers(rounds, "elections"), "", 1),
        median_row(part, "until all are in sync", numbers(rounds, "settled_s"), "s"),
    ]
