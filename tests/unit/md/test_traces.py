"""Replay of the traces of real kernels on the embedded driver, which must behave the same.

`KNOWN_DIFFERENCES` maps a script to the first step that differs, and the reason. A key that starts
with a Linux version applies to that version only. The comparison ends before that step, or before a
`restart`, because embedded arrays do not outlive their daemon.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import DeviceId
from mdcluster.md.io.faults import Direction, IoPurpose
from tests.unit.limits import LIMIT_S
from tests.unit.md.embedded_lab import EmbeddedLab
from tests.unit.md.trace_player import Player, TraceLine
from tests.unit.md.trace_replay import KERNEL_VERSIONS, load_traces, replay

pytestmark = pytest.mark.extended

STEP_TIMEOUT_S: Final = LIMIT_S
"""How long a step may take to reach its recorded state. Only a mismatch waits this long."""

KNOWN_DIFFERENCES: Final = {
    "last good member": (10, "a kernel holds its failed write until it is unblocked"),
    "read error": (6, "a kernel has set the member faulty by itself"),
    "read error of the last one": (10, "a kernel does not tell of it"),
    "hold": (9, "a kernel holds a write that ends where the range begins"),
    "hold over a failed write": (6, "Linux 6.12: it returns only when that is released"),
    "added by bitmap": (15, "a kernel copies a chunk more than the embedded driver"),
    "resync meets a bad member": (18, "what a write missed, the embedded driver copies once more"),
    "a member faulty in a resync": (17, "degraded, the embedded driver keeps its bits longer"),
    "a degraded array's bits": (8, "a kernel's driver tells of none that md has set by itself"),
    "raid10": (23, "bits of when it was degraded are still set on a kernel"),
    "replacement": (13, "a kernel's md ends the use of the old one as it takes the new one in"),
}


class EmbeddedBench(EmbeddedLab):
    """An `EmbeddedLab` that can run trace scripts."""

    def break_writes(self, device: DeviceId) -> None:
        """Fail all writes to the data area, including sync writes, as a broken disk would."""
        super().break_writes(device)
        path = self.path(device)
        rule = self.faults.fail(path, Direction.WRITE, purpose=IoPurpose.COPY)
        self._rules[device].append(rule)

    async def restart(self, state: ArrayState) -> None:
        raise AssertionError("arrays of the embedded driver do not outlive it")


def _comparable(series: str, name: str, trace: list[TraceLine]) -> list[TraceLine]:
    known = KNOWN_DIFFERENCES.get(f"{series} {name}") or KNOWN_DIFFERENCES.get(name)
    restart = next((at for at, line in enumerate(trace) if line.do == "restart"), len(trace))
    return trace[: min(known[0] if known else restart, restart)]


def _distinct_cases():
    """Most scripts have the same trace on both kernels, and need only one replay."""
    seen = []
    for series in KERNEL_VERSIONS:
        for name, recorded in load_traces(series).items():
            if (trace := _comparable(series, name, recorded)) not in seen:
                seen.append(trace)
                yield pytest.param(trace, id=f"{series} {name}")


@pytest.mark.parametrize("trace", list(_distinct_cases()))
async def test_embedded_driver_matches_kernel_trace(trace: list[TraceLine], tmp_path: Path) -> None:
    bench = EmbeddedBench(tmp_path)
    try:
        await replay(Player(bench), trace, STEP_TIMEOUT_S)
    finally:
        await bench.close()


@pytest.mark.parametrize("at", range(4, 8))
async def test_a_changed_line_is_noticed(at: int, tmp_path: Path) -> None:
    bench = EmbeddedBench(tmp_path)
    lines = load_traces("6.12")["failed write"]
    changed = [*lines[:at], replace(lines[at], events=("failed 0",))]
    try:
        await replay(Player(bench), lines[:at])
        with pytest.raises(AssertionError, match="step 0"):
            await replay(Player(bench), changed[at:], 0.1)
    finally:
        await bench.close()
