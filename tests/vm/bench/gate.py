"""Benchmark of the error gates' overhead: fio in one guest, alternately with and without them."""

from collections.abc import Iterator, Sequence

from tests.bench.figures import Figure
from tests.vm.bench.cluster import MEMBERS, BenchCluster, RunOptions, cluster
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.bench.writes import run_fio
from tests.vm.cluster import gates

TARGET_RATIO = 0.95
SIZE_MIB = 1024
BITMAP_CHUNK_SECTORS = 64 << 11
"""64 MiB, the default for large arrays."""
JOBS = {
    "4 KiB random writes, depth 1": "--iodepth=1",
    "4 KiB random writes, depth 8": "--iodepth=8",
    "1 MiB writes, depth 4": "--iodepth=4 --rw=write --bs=1M",
}
WITH, WITHOUT = "with gates", "without gates"


def measure(run: RunOptions) -> Iterator[Round]:
    order = [WITH, WITHOUT]
    with cluster(run, 1, SIZE_MIB) as made:
        while True:
            found = _measure_side(made, order[0])
            _restart(made, order[1])
            yield found | _measure_side(made, order[1])
            order.reverse()


def _restart(made: BenchCluster, side: str) -> None:
    (guest,) = made.lab.guests
    made.close_clients()
    made.stop(guest.name)
    made.forget_all()
    made.command = BenchCluster.command if side == WITH else gates.UNGATED_DAEMON
    made.start_all()


def _measure_side(made: BenchCluster, side: str) -> dict[str, float]:
    (guest,) = made.lab.guests
    made.create_array(SIZE_MIB, clean=True, chunk_sectors=BITMAP_CHUNK_SECTORS)
    assert gates.is_gated(guest, MEMBERS) == (side == WITH), gates.md_devices(guest)
    jobs = " ".join(f"--name=job {options} --stonewall" for options in JOBS.values())
    results = run_fio(guest, f"--ramp_time=1 --runtime=20 {jobs}")
    made.release()
    return {f"{side}/{job}": one["iops"] for job, one in zip(JOBS, results, strict=True)}


def table(rounds: Sequence[Round]) -> list[Figure]:
    lines = []
    for job in JOBS:
        found = ratios(rounds, f"{WITH}/{job}", of=f"{WITHOUT}/{job}")
        lines.append(
            median_row(
                job, "md with gates against md without", found, "ratio", TARGET_RATIO, "at_least"
            )
        )
        lines += [
            median_row(job, f"{side}: IOPS", numbers(rounds, f"{side}/{job}"), "/s")
            for side in (WITH, WITHOUT)
        ]
    return lines
