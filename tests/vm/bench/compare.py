"""Benchmarks that compare mdcluster with plain md and md-cluster in one lab.

Each round measures every stack once, and the next round reverses the order. The keys of a round
have the form STACK/NAME.
"""

import mmap
import os
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from mdcluster.errors import MdclusterError
from tests.bench.figures import Figure
from tests.vm.bench import fail, resync, writes
from tests.vm.bench.cluster import MEMBERS, RunOptions
from tests.vm.bench.rounds import Round, format_number
from tests.vm.bench.stacks import CLUSTERED, OURS, PLAIN, ClusteredMd, Mdcluster, PlainMd, Stack
from tests.vm.lab import Disk, Guest, Lab, LabError
from tests.vm.lab.accelerator import uses_uml

METADATA_MIB = 256
BUFFER_MIB = 8
PREPARE = """
modprobe raid1
mkdir -p /run/udev/rules.d
ln -s /dev/null /run/udev/rules.d/64-md-raid-assembly.rules
udevadm control --reload
"""


@dataclass(frozen=True, slots=True)
class Comparison:
    measure: Callable[[Stack], dict[str, float]]
    table: Callable[[Sequence[Round]], list[Figure]]
    peers: tuple[str, ...]
    written_mib: int


FIGURES = {
    "random": Comparison(writes.measure_iops, writes.iops_table, (PLAIN,), writes.SPAN_MIB),
    "resync": Comparison(resync.measure, resync.table, (PLAIN, CLUSTERED), resync.SIZE_MIB),
    "stall": Comparison(
        writes.measure_stall, writes.stall_table, (CLUSTERED,), max(writes.STALL_MIB.values())
    ),
    "fail": Comparison(fail.measure, fail.table, (CLUSTERED,), fail.SIZE_MIB),
}


def measure(run: RunOptions) -> Iterator[Round]:
    figures = [FIGURES[name] for name in run.figures]
    wanted = {OURS, *(peer for one in figures for peer in one.peers if peer in run.peers)}
    order = [name for name in (PLAIN, OURS, CLUSTERED) if name in wanted]
    disks = [Disk(disk, writes.ARRAY_MIB + METADATA_MIB) for disk in MEMBERS]
    with Lab(nodes=2, disks=disks, kernel=run.kernel, udev=True) as lab:
        prepare(lab, max(one.written_mib for one in figures) + METADATA_MIB)
        stacks: dict[str, Stack]
        stacks = {PLAIN: PlainMd(lab), OURS: Mdcluster(lab), CLUSTERED: ClusteredMd(lab)}
        running = stacks[PLAIN]
        while True:
            found = {}
            for name in order:
                if stacks[name] is not running:
                    running.stop()
                    running = stacks[name]
                    running.start()
                for figure in (one for one in figures if name in (OURS, *one.peers)):
                    values = _measure(figure, running, run).items()
                    run.progress(
                        f"{name}: " + " ".join(f"{k}={format_number(v)}" for k, v in values)
                    )
                    found |= {f"{name}/{key}": value for key, value in values}
            yield found
            order.reverse()


def _measure(figure: Comparison, stack: Stack, run: RunOptions) -> dict[str, float]:
    try:
        return figure.measure(stack)
    except AssertionError, LabError, MdclusterError:
        if isinstance(stack, Mdcluster):
            run.progress(stack.cluster.logs())
        for guest in stack.lab.guests:
            with suppress(LabError):
                run.progress(f"{guest.name}: {guest.run('dmesg | tail -20; cat /proc/mdstat').out}")
        raise


def prepare(lab: Lab, size_mib: int) -> None:
    if uses_uml():
        size_mib = writes.SPAN_MIB + METADATA_MIB
        lab.each(_fold_disks)
    with ThreadPoolExecutor() as pool:
        filled = pool.map(partial(_allocate, size_mib=size_mib), map(lab.image, MEMBERS))
        lab.each(lambda guest: guest.run(["sh", "-ec", PREPARE]))
        list(filled)


def _fold_disks(guest: Guest) -> None:
    """Repeat one span of each image all along its disk, because the images are in memory."""
    head, span = METADATA_MIB * 2048, writes.SPAN_MIB * 2048
    for disk in MEMBERS:
        device = guest.run(f"dmsetup table {disk}").out.split()[3]
        starts = range(head, head + writes.ARRAY_MIB * 2048, span)
        lines = [f"0 {head} linear {device} 0"]
        lines += [f"{start} {span} linear {device} {head}" for start in starts]
        guest.run(f"dmsetup load {disk} && dmsetup resume {disk}", stdin="\n".join(lines).encode())


def _allocate(image: Path, size_mib: int) -> None:
    """Allocate the start of a sparse image, so that the first stack measured is not slower."""
    with (
        open(
            os.open(image, os.O_WRONLY | (0 if uses_uml() else os.O_DIRECT)), "wb", buffering=0
        ) as file,
        mmap.mmap(-1, BUFFER_MIB << 20) as buffer,
    ):
        buffer[:] = b"\x5a" * len(buffer)
        for _ in range(size_mib // BUFFER_MIB):
            file.write(buffer)
        os.fsync(file)


def table(rounds: Sequence[Round]) -> list[Figure]:
    return [line for figure in FIGURES.values() for line in figure.table(rounds)]
