"""Benchmark of `--fail` on a follower, from its exec until the member is faulty in every guest.

A watcher in each guest waits for md's notification on the member's `state` attribute. The offsets
of the guests' clocks are measured just before the command.
"""

from collections.abc import Sequence
from statistics import median

from tests.bench.figures import Figure
from tests.vm.bench import clocks
from tests.vm.bench.cluster import Watcher, run_program
from tests.vm.bench.comparison_rows import ComparisonRows
from tests.vm.bench.rounds import Round
from tests.vm.bench.stacks import CLUSTERED, DEVICE, SYSFS, Stack
from tests.vm.lab import Guest

TARGET_RATIO = 0.3
SIZE_MIB = 128
SAMPLES = 3
FAILED = "/dev/mapper/d2"


def measure(stack: Stack) -> dict[str, float]:
    """Return the medians of several samples, because the first sample runs with cold caches."""
    samples = [_sample(stack) for _ in range(SAMPLES)]
    medians = {key: median(one[key] for one in samples) for key in samples[0]}
    # Report the fastest sample too: mdadm sometimes loses a second after joining its DLM lockspace.
    return {**medians, "fastest_ms": min(one["faulty_ms"] for one in samples)}


def _sample(stack: Stack) -> dict[str, float]:
    lab = stack.lab
    stack.create(SIZE_MIB, clean=True)
    stack.wait_running()
    watchers = lab.each(_watch)
    clock = [clocks.measure_offset(guest) for guest in lab.guests]
    command = run_program(lab.guests[1], "timed", stack.tool, DEVICE, "--fail", FAILED)
    faulty_ns = max(c.on_host_ns(w.at_ns()) for c, w in zip(clock, watchers, strict=True))
    stack.destroy()
    return {
        "faulty_ms": (faulty_ns - clock[1].on_host_ns(command["began_ns"])) / 1e6,
        "exit_ms": (command["ended_ns"] - command["began_ns"]) / 1e6,
        "clock_error_ms": sum(one.error_ns for one in clock) / 1e6,
    }


def _watch(guest: Guest) -> Watcher:
    """Watch the member's state. With mdcluster, md's member is the error gate above the disk."""
    disk = guest.run(f"basename $(readlink -f {FAILED})").out.strip()
    names = [disk]
    for name in names:  # The list grows by each layer of the gate.
        names += guest.run(f"ls /sys/block/{name}/holders").lines
    states = " ".join(f"{SYSFS}/dev-{name}/state" for name in set(names))
    (state,) = guest.run(f"ls {states}", check=False).lines
    return Watcher(guest, state, "faulty")


def table(rounds: Sequence[Round]) -> list[Figure]:
    sides = ComparisonRows(rounds, "--fail")
    return [
        *sides.ratio("faulty_ms", CLUSTERED, TARGET_RATIO, "at_most"),
        *sides.values("faulty_ms", "until faulty on all guests", "ms"),
        *sides.values("fastest_ms", "the same, fastest sample", "ms"),
        *sides.values("exit_ms", "until the command exits", "ms"),
        *sides.values("clock_error_ms", "clock error", "ms"),
    ]
