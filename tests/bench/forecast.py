"""The cost of the forecast: the command's time, and the idle CPU time with its checks."""

import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from mdcluster.control.verbs import ExclusiveArgs, FailoverArgs, Verb
from tests.bench import scale
from tests.bench.figures import Figure, percentile, progress
from tests.bench.lab import BenchLab, script_path

FAILOVERS = 16
RUNS = 5
IDLE_S = 60.0
"""Both the slowest check and the refresh of the superblocks have this period."""
PROGRAMS = "[failover]\nstart_program = '/bin/true'\nstop_program = '/bin/true'\n"


def costs(base: Path, arrays: int) -> list[Figure]:
    part = f"forecast: 3 nodes x {arrays}"
    with _cluster(base, arrays) as cluster:
        cluster.until(lambda: _has_forecast(cluster), "a forecast")
        percent = _idle_percent(cluster, part)
        times_s = [_what_if_s(cluster) for _ in range(RUNS)]
    note = f"{min(FAILOVERS, arrays)} failovers, n={RUNS}, worst {max(times_s):.2f} s"
    idle = f"mean of the daemons over {IDLE_S:g} s"
    return [
        Figure(part, "mdcadm --what-if, p50", percentile(times_s, 0.5), "s", 1.0, note=note),
        Figure(part, "idle CPU", percent, "%", note=idle),
    ]


@contextmanager
def _cluster(base: Path, arrays: int) -> Iterator[BenchLab]:
    base.mkdir()
    with BenchLab(base, 3, settings=PROGRAMS) as cluster:
        cluster.start_all()
        scale._grow(cluster, arrays)
        for name in (f"r{number}" for number in range(min(FAILOVERS, arrays))):
            cluster.writer().request(Verb.EXCLUSIVE, ExclusiveArgs(str(uuid.uuid4()), name))
            cluster.writer().request(Verb.FAILOVER, FailoverArgs(str(uuid.uuid4()), name))
        yield cluster


def _has_forecast(cluster: BenchLab) -> bool:
    forecasts = (daemon.status().forecast for daemon in cluster.live_daemons)
    return all(one and one.state != "unknown" for one in forecasts)


def _idle_percent(cluster: BenchLab, step: str) -> float:
    progress(step)
    time.sleep(IDLE_S / 2)  # The daemons scan all disks once after some were added.
    daemons = cluster.live_daemons
    before_s = sum(map(scale._cpu_s, daemons))
    time.sleep(IDLE_S)
    return 100 * (sum(map(scale._cpu_s, daemons)) - before_s) / len(daemons) / IDLE_S


def _what_if_s(cluster: BenchLab) -> float:
    command = [script_path("mdcadm"), f"--socket={cluster['a'].socket}", "--what-if"]
    began_s = time.monotonic()
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    took_s = time.monotonic() - began_s
    assert ran.returncode in (0, 1) and len(ran.stdout.splitlines()) < 50, ran
    return took_s
