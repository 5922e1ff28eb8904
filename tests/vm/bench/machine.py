"""Benchmark of how much slower a guest's CPU is than the host's, using the same loops on both."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence

from tests.bench.figures import Figure
from tests.vm.bench.cluster import RunOptions, program_command, run_program
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.lab import Lab

LIMIT_S = 60


def measure(run: RunOptions) -> Iterator[Round]:
    with Lab(nodes=1, kernel=run.kernel) as lab:
        while True:
            host = _on_host()
            guest = run_program(lab.guests[0], "loops")
            yield {
                **{f"host_{key}": value for key, value in host.items()},
                **{f"guest_{key}": value for key, value in guest.items()},
            }


def _on_host() -> dict[str, float]:
    command = [sys.executable, *program_command("loops")[1:]]
    done = subprocess.run(command, capture_output=True, check=True, timeout=LIMIT_S)
    return dict(json.loads(done.stdout))


def table(rounds: Sequence[Round]) -> list[Figure]:
    part = "this machine"
    of = {key: ratios(rounds, f"guest_{key}", f"host_{key}") for key in ("python_ms", "calls_ms")}
    host_ms = numbers(rounds, "host_python_ms")
    return [
        median_row(part, "Python loop, guest against host", of["python_ms"], "ratio"),
        median_row(part, "system calls, guest against host", of["calls_ms"], "ratio"),
        median_row(part, "Python loop on the host", host_ms, "ms"),
    ]
