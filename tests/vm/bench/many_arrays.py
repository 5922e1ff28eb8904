"""Benchmark of what applications see with many arrays, in the events that concern all of them."""

import signal
import time
from collections.abc import Iterator, Sequence
from datetime import datetime

from tests.bench.figures import Figure
from tests.vm.bench.cluster import RunOptions
from tests.vm.bench.rounds import Round, median_row, numbers
from tests.vm.cluster.many_arrays import ManyArrays, booted

COUNTS = (1, 32, 128)
LONGEST_WRITES = {
    "box": "a storage box dies",
    "return": "the box returns",
    "restart": "the writer's daemon restarts",
    "kill": "the writer's daemon is killed and restarts",
}
ROWS = {
    **{key: (f"{event}: longest write", "s") for key, event in LONGEST_WRITES.items()},
    "in_sync": ("the box returns: until all are in sync", "s"),
    "elections": ("the box dies: elections", ""),
    "leases": ("the box dies and returns: I/O leases lost", ""),
    "fences": ("requests to fence a running host", ""),
    "takeover": ("a host loses power: until all arrays run, and no write waits", "s"),
    "after_fence": ("the same, from its fence until the last array runs", "s"),
    "cold": ("all hosts start: until all arrays run, and no write waits", "s"),
    "create": ("creating the arrays", "s"),
}
NEVER = {"elections": 0, "leases": 0, "fences": 0}
AIMS = {
    1: {"after_fence": 1},
    32: {"box": 8, "return": 1, "in_sync": 15, "restart": 1, "after_fence": 2, **NEVER},
    128: {"box": 15, "return": 3, "in_sync": 30, "restart": 2, "after_fence": 8, "cold": 40}
    | NEVER,
}


def measure(run: RunOptions) -> Iterator[Round]:
    while True:
        found: dict[str, float] = {}
        for count in COUNTS:
            with booted(count, run.kernel) as lab:
                figures = _events(ManyArrays(lab), count)
            run.progress(f"{count} arrays: { {key: round(x, 1) for key, x in figures.items()} }")
            found |= {f"{count}/{key}": value for key, value in figures.items()}
        yield found


def _events(cluster: ManyArrays, count: int) -> dict[str, float]:
    def settle() -> None:
        cluster.settle()
        cluster.longest_write_s()

    def lost_leases() -> int:
        return sum(len(cluster.events(name, "io_held")) for name in cluster.daemons)

    cluster.start_all()
    began_s = time.monotonic()
    cluster.create_arrays(count)
    found = {"create": time.monotonic() - began_s}
    settle()
    lost_before, term = lost_leases(), cluster.status("node2").term
    cluster.kill_box()
    found["elections"] = cluster.status("node2").term - term
    found["box"] = cluster.longest_write_s()
    found["in_sync"] = cluster.revive_box()
    found["return"] = cluster.longest_write_s()
    found["leases"] = lost_leases() - lost_before
    for key, how in (("restart", signal.SIGINT), ("kill", signal.SIGKILL)):
        settle()
        cluster.restart_writer(how)
        found[key] = cluster.longest_write_s()
    found["fences"] = sum(one.action != "status" for one in cluster.lab.fence.requests)
    settle()
    found["takeover"] = cluster.take_over()
    found["after_fence"] = _last_s(cluster, "completed") - _last_s(cluster, "node_fenced")
    cluster.until_healthy()
    found["cold"] = cluster.cold_start()
    cluster.until_healthy()
    assert not cluster.differing_arrays()
    return found


def _last_s(cluster: ManyArrays, event: str) -> float:
    return datetime.fromisoformat(cluster.events("node2", event)[-1]["time"]).timestamp()


def table(rounds: Sequence[Round]) -> list[Figure]:
    return [
        median_row(
            f"{count} array(s)",
            what,
            numbers(rounds, f"{count}/{key}"),
            unit,
            AIMS.get(count, {}).get(key),
        )
        for count in COUNTS
        for key, (what, unit) in ROWS.items()
    ]
