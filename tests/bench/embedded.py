"""fio benchmark of the embedded driver against qemu-nbd's quorum driver, on two files each."""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from tests.bench.figures import Figure, progress
from tests.bench.lab import BenchLab, drop_page_cache, fill_random, lab
from tests.cluster.support.harness import TIMEOUT_S

IMAGE_MIB = 272
SPAN_MIB = 256
ROUNDS = 5
ROUND_MS = 300
LONG_ROUND_MS = 20_000
"""The length of a round of small requests at depth 16, whose speed varies most."""
DEPTHS = (1, 16)
LOADS = (  # label, fio's --rw, fio's --bs, target ratio of our IOPS to qemu-nbd's
    ("1 MiB sequential write", "write", "1M", 0.8),
    ("1 MiB sequential read", "read", "1M", 0.8),
    ("4 KiB random write", "randwrite", "4k", 0.4),
    ("4 KiB random read", "randread", "4k", 0.4),
)


@dataclass(frozen=True)
class Server:
    socket: Path
    pid: int

    def cpu_s(self) -> float:
        return time.clock_gettime(~self.pid << 3 | 2)  # the clock ID of clock_getcpuclockid(3)


@dataclass(frozen=True)
class Sample:
    iops: float
    cpu_us: float  # the server's CPU time per request


def against_qemu(base: Path) -> list[Figure]:
    """Return the median IOPS ratios over rounds in which the two servers run back to back."""
    figures = []
    with lab(base, 3) as cluster, _qemu(cluster, base / "qemu.sock") as qemu:
        ours = _embedded(cluster)
        for label, rw, bs, aim in LOADS:
            for depth in DEPTHS:
                what = f"{label}, depth {depth}"
                progress(f"embedded driver and qemu-nbd: {what}")
                if "write" in rw:  # Set the bitmap's bits first, as a longer run would have.
                    _fio(ours, "randwrite", "4k", 32)
                samples: dict[Server, list[Sample]] = {ours: [], qemu: []}
                run_ms = LONG_ROUND_MS if (bs, depth) == ("4k", 16) else ROUND_MS
                for number in range(ROUNDS):
                    for server in (qemu, ours) if number % 2 else (ours, qemu):
                        samples[server].append(_fio(server, rw, bs, depth, run_ms))
                figures.append(_figure(what, aim, samples[ours], samples[qemu]))
    return figures


def _figure(what: str, aim: float, ours: list[Sample], theirs: list[Sample]) -> Figure:
    ratios = [one.iops / two.iops for one, two in zip(ours, theirs, strict=True)]
    iops = " / ".join(f"{median(s.iops for s in side):.0f}" for side in (ours, theirs))
    cpu = " / ".join(f"{median(s.cpu_us for s in side):.0f}" for side in (ours, theirs))
    note = f"{min(ratios):.2f} to {max(ratios):.2f}; {iops} IOPS; {cpu} us CPU per request"
    return Figure("embedded / qemu-nbd", what, median(ratios), "ratio", aim, "at_least", note)


def _images(cluster: BenchLab, name: str) -> list[Path]:
    images = [fill_random(cluster.image(f"{name}{leg}", IMAGE_MIB), IMAGE_MIB) for leg in range(2)]
    drop_page_cache(*images)
    return images


def _embedded(cluster: BenchLab) -> Server:
    cluster.create_array("fio", _images(cluster, "md"), clean=True)
    follower = cluster.others(cluster.writer())[0]
    return Server(follower.base / "run" / "nbd" / "fio.sock", follower.pid)


@contextmanager
def _qemu(cluster: BenchLab, socket: Path) -> Iterator[Server]:
    # With "fifo" qemu reads one image, as RAID1 does. By default it reads and compares both.
    options = ["driver=quorum", "vote-threshold=1", "read-pattern=fifo"]
    for leg, image in enumerate(_images(cluster, "qemu")):
        options += [f"children.{leg}.driver=raw", f"children.{leg}.file.filename={image}"]
    command = ["qemu-nbd", "--cache=none", "--persistent", f"--socket={socket}", "--image-opts"]
    command = [*_scheduled_like(cluster.writer().pid), *command, ",".join(options)]
    with subprocess.Popen(command) as process:
        try:
            cluster.until(socket.exists, "qemu-nbd listens")
            yield Server(socket, process.pid)
        finally:
            process.terminate()


def _scheduled_like(pid: int) -> list[str]:
    """Return a command prefix that gives the real-time priority of `pid`, for a fair comparison."""
    priority = os.sched_getparam(pid).sched_priority
    return ["chrt", "--rr", str(priority)] if priority else []


def _fio(server: Server, rw: str, bs: str, depth: int, run_ms: int = ROUND_MS) -> Sample:
    command = [
        *_scheduled_like(server.pid),
        "fio", "--name=bench", "--ioengine=nbd", f"--uri=nbd+unix:///?socket={server.socket}",
        f"--rw={rw}", f"--bs={bs}", f"--iodepth={depth}", f"--size={SPAN_MIB}M",
        "--time_based", f"--runtime={run_ms}ms", "--output-format=json",
    ]  # fmt: skip
    before_s = server.cpu_s()
    output = subprocess.check_output(command, text=True, timeout=TIMEOUT_S + run_ms / 1000)
    cpu_s = server.cpu_s() - before_s
    job = json.loads(output[output.index("{") :])["jobs"][0]  # Skip the NBD engine's banner.
    result = job[rw.removeprefix("rand")]
    return Sample(result["iops"], 1e6 * cpu_s / result["total_ios"])
