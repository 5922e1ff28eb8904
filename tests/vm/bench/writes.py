"""Benchmarks of 4 KiB random writes: IOPS on a healthy array, and stalls during a resync."""

import json
from collections.abc import Sequence
from typing import Any

from tests.bench.figures import Figure
from tests.vm.bench.comparison_rows import ComparisonRows
from tests.vm.bench.rounds import Round
from tests.vm.bench.stacks import CLUSTERED, DEVICE, DISKS, PLAIN, Stack
from tests.vm.lab import Guest

ARRAY_MIB = 100 << 10
SPAN_MIB = 4 << 10
DEPTHS = (1, 8)
IOPS_TARGET_RATIO = 0.95
IOPS_RUN_S = 4
"""Runs are short, because the host's speed drifts. More rounds give a better ratio."""
STALL_MIB = {10: 384, 40: 1536}
"""For each resync speed in MB/s, an array size whose resync lasts longer than the fio run."""
STALL_TARGET_RATIO = 0.1
FIO_LIMIT_S = 180.0
"""The timeout of one fio command, which may run several jobs of 20 s in a row."""
FIO = (
    "fio --output-format=json --allow_file_create=0 --rw=randwrite --bs=4k "
    "--direct=1 --ioengine=libaio --time_based --norandommap --thread --disk_util=0 "
    "--clocksource=clock_gettime"
)


def run_fio(
    guest: Guest, options: str, device: str = DEVICE, direction: str = "write"
) -> list[dict[str, Any]]:
    """With an empty `device`, each job must name its own."""
    target = device and f"--filename={device}"
    report = json.loads(guest.run(f"{FIO} {target} {options}", timeout_s=FIO_LIMIT_S).out)
    return [job[direction] for job in report["jobs"]]


def measure_iops(stack: Stack) -> dict[str, float]:
    """Measure on the first guest, because the writer's daemon uses more CPU than a follower's."""
    stack.create(ARRAY_MIB, clean=True)
    stack.wait_running()
    jobs = " ".join(f"--name=depth{depth} --iodepth={depth} --stonewall" for depth in DEPTHS)
    results = run_fio(
        stack.lab.guests[0], f"--size={SPAN_MIB}M --ramp_time=1 --runtime={IOPS_RUN_S} {jobs}"
    )
    stack.destroy()
    return {f"depth{depth}_iops": job["iops"] for depth, job in zip(DEPTHS, results, strict=True)}


def iops_table(rounds: Sequence[Round]) -> list[Figure]:
    lines = []
    for depth in DEPTHS:
        sides, key = ComparisonRows(rounds, f"random writes, depth {depth}"), f"depth{depth}_iops"
        lines += sides.ratio(key, PLAIN, IOPS_TARGET_RATIO, "at_least") + sides.values(
            key, "IOPS", "/s"
        )
    return lines


def measure_stall(stack: Stack) -> dict[str, float]:
    first, follower = stack.lab.guests
    follower.run("fio --version")  # Load fio's libraries before the resync starts.
    found = {}
    for speed, size_mib in STALL_MIB.items():
        stack.create(size_mib, clean=False, speed_kib=speed * 10**6 // 1024)
        stack.wait_running()
        began_s, began_mb = read_mb(first)
        (job,) = run_fio(follower, "--runtime=20 --name=stall")
        ended_s, ended_mb = read_mb(first)
        stack.destroy()
        found |= {
            f"at{speed}_longest_ms": job["lat_ns"]["max"] / 1e6,
            f"at{speed}_iops": job["iops"],
            f"at{speed}_mb_s": (ended_mb - began_mb) / (ended_s - began_s),
        }
    return found


def read_mb(guest: Guest) -> tuple[float, float]:
    """Return the guest's uptime in seconds, and the MB that it has read from the members."""
    files = f"$(stat -L -c /sys/dev/block/%Hr:%Lr/stat {DISKS})"
    uptime, *stats = guest.run(f"cat /proc/uptime {files}").lines
    return float(uptime.split()[0]), sum(int(line.split()[2]) for line in stats) * 512 / 1e6


def stall_table(rounds: Sequence[Round]) -> list[Figure]:
    lines = []
    for speed in STALL_MIB:
        sides = ComparisonRows(rounds, f"follower's writes, {speed} MB/s")
        lines += [
            *sides.ratio(f"at{speed}_longest_ms", CLUSTERED, STALL_TARGET_RATIO, "at_most"),
            *sides.values(f"at{speed}_longest_ms", "longest write", "ms"),
            *sides.values(f"at{speed}_iops", "IOPS", "/s"),
            *sides.values(f"at{speed}_mb_s", "actual resync speed", "MB/s"),
        ]
    return lines
