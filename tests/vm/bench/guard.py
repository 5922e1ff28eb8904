"""Benchmark of the guards: plain md on error gates with and without them, in one guest.

Both arrays exist at once, so that short runs can alternate. The members are device-mapper devices,
as with multipath. That is the worst case, since their gates would otherwise need no shim.
"""

import json
from collections.abc import Iterator, Sequence

from tests.bench.figures import Figure
from tests.vm.bench.cluster import INSIDE, MEMBERS, RunOptions
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.bench.writes import run_fio
from tests.vm.lab import Disk, Guest, Lab

ARRAYS = 32
MEMBER_MIB = 64
DEPTHS = (1, 8)
RUN_MS = 150
TURNS = (0, 1, 1, 0) * 5
TARGET_RATIO = 0.97
SIDES = ("with", "without")
COSTS = {"seconds": "s", "MiB": "MiB", "threads": "threads"}


def measure(run: RunOptions) -> Iterator[Round]:
    disks = [Disk(disk, len(SIDES) * ARRAYS * MEMBER_MIB) for disk in MEMBERS]
    with Lab(nodes=1, disks=disks, kernel=run.kernel, memory_mib=1024) as lab:
        (guest,) = lab.guests
        guest.run("modprobe -a dm_multipath dm_round_robin dm_delay dm_mirror raid1")
        costs = {**_build(guest, 0), **_build(guest, 1)}
        while True:
            yield costs | _write(guest)


def _build(guest: Guest, number: int) -> dict[str, float]:
    """Give the members of all arrays their gates, and start the first array."""
    side, sectors = SIDES[number], MEMBER_MIB * 2048
    parts = [(disk, number * ARRAYS + n) for n in range(ARRAYS) for disk in MEMBERS]
    tables = (f"{d}-{n},,,,0 {sectors} linear /dev/mapper/{d} {n * sectors}" for d, n in parts)
    guest.run(["dmsetup", "create", "--concise", ";".join(tables)], timeout_s=120)
    members = (f"/dev/mapper/{disk}-{n}" for disk, n in parts)
    built = json.loads(
        guest.run(["python", str(INSIDE / "guard.py"), side, *members], timeout_s=300).out
    )
    guest.run(
        f"mdadm -C /dev/md{number} -R -l1 -n2 --assume-clean --data-offset=2M -b internal "
        f"{' '.join(built['paths'][:2])} && dd if=/dev/zero of=/dev/md{number} bs=1M count=32"
    )
    return {f"{side}/{key}": value for key, value in built["cost"].items()}


def _write(guest: Guest) -> dict[str, float]:
    """The order of the runs cancels a steady drift of the machine's speed."""
    runs = [(depth, number) for depth in DEPTHS for number in TURNS]
    jobs = (f"--name=job --filename=/dev/md{n} --iodepth={d} --stonewall" for d, n in runs)
    results = run_fio(guest, f"--size=32M --runtime={RUN_MS}ms {' '.join(jobs)}", device="")
    found = dict.fromkeys((f"{side}/{depth}" for side in SIDES for depth in DEPTHS), 0.0)
    for (depth, number), result in zip(runs, results, strict=True):
        found[f"{SIDES[number]}/{depth}"] += result["iops"]
    return found


def table(rounds: Sequence[Round]) -> list[Figure]:
    lines = [
        median_row(
            f"4 KiB random writes, depth {depth}",
            "with guards against without",
            ratios(rounds, f"with/{depth}", of=f"without/{depth}"),
            "ratio",
            TARGET_RATIO,
            "at_least",
        )
        for depth in DEPTHS
    ]
    for key, unit in COSTS.items():
        for side in SIDES:
            values = numbers(rounds[:1], f"{side}/{key}")
            lines.append(median_row(f"gates of {ARRAYS} mirrors", f"{side} guards", values, unit))
    return lines
