"""Benchmark of the data path with two CPUs and deep queues, beside plain md in the same guest.

mdcluster's array has its error gates and guards. User-Mode Linux has only one CPU, so this needs
QEMU. Both arrays exist at once, so that short runs can alternate.
"""

from collections.abc import Iterator, Sequence

from tests.bench.figures import Figure
from tests.vm.bench.cluster import MEMBERS, METADATA_MIB, BenchCluster, RunOptions
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.bench.stacks import DEVICE, PLAIN
from tests.vm.bench.writes import run_fio
from tests.vm.cluster import gates
from tests.vm.lab import Disk, Lab

CPUS = 2
SIZE_MIB = 256
CHUNK_MIB = 64
RUN_S = 2
TARGET_RATIO = 0.95
OURS = "mdcluster"
DEVICES = {OURS: DEVICE, PLAIN: "/dev/md0"}
TURNS = (OURS, PLAIN, PLAIN, OURS)
JOBS = {
    "4 KiB random writes, 2 x depth 32": ("write", "--iodepth=32"),
    "4 KiB random reads, 2 x depth 32": ("read", "--iodepth=32 --rw=randread"),
    "1 MiB writes, 2 x depth 8": ("write", "--iodepth=8 --rw=write --bs=1M"),
}
CREATE_PLAIN = (
    f"mdadm -C {DEVICES[PLAIN]} -R -l1 -n2 --assume-clean --size={SIZE_MIB}M -b internal "
    f"--bitmap-chunk={CHUNK_MIB}M /dev/mapper/p1 /dev/mapper/p2"
)


def measure(run: RunOptions) -> Iterator[Round]:
    disks = [Disk(name, SIZE_MIB + METADATA_MIB) for name in (*MEMBERS, "p1", "p2")]
    with Lab(nodes=1, disks=disks, kernel=run.kernel, cpus=CPUS, memory_mib=1024) as lab:
        (guest,), cluster = lab.guests, BenchCluster(lab, "")
        cluster.start_all()
        cluster.create_array(SIZE_MIB, clean=True, chunk_sectors=CHUNK_MIB << 11)
        assert gates.is_gated(guest, MEMBERS), gates.md_devices(guest)
        guest.run(CREATE_PLAIN)
        for device in DEVICES.values():
            guest.run(f"dd if=/dev/zero of={device} bs=1M count={SIZE_MIB} oflag=direct")
        while True:
            found = {}
            for job, (direction, options) in JOBS.items():
                common = f"--runtime={RUN_S} --numjobs={CPUS} --group_reporting {options}"
                turns = " ".join(f"--name=job --filename={DEVICES[x]} --stonewall" for x in TURNS)
                results = run_fio(guest, f"{common} {turns}", device="", direction=direction)
                for side in DEVICES:
                    iops = [
                        x["iops"] for x, turn in zip(results, TURNS, strict=True) if turn == side
                    ]
                    found[f"{side}/{job}"] = sum(iops) / len(iops)
            yield found


def table(rounds: Sequence[Round]) -> list[Figure]:
    lines = []
    for job in JOBS:
        found = ratios(rounds, f"{OURS}/{job}", of=f"{PLAIN}/{job}")
        lines.append(median_row(job, f"against {PLAIN}", found, "ratio", TARGET_RATIO, "at_least"))
        lines += [median_row(job, x, numbers(rounds, f"{x}/{job}"), "/s") for x in DEVICES]
    return lines
