"""Detection of other programs that are waiting for the CPUs of a small host."""

import asyncio
import os
from collections.abc import Callable
from typing import Final, NamedTuple

SMALL_HOST_CPUS: Final = 3
"""CPU demand is watched only up to this many CPUs. The daemon and md's sync need about one."""
SAMPLE_INTERVAL_S: Final = 1.0
NEGLIGIBLE_CPU_SHARE: Final = 0.1


class CpuTicks(NamedTuple):
    """CPU time since boot, in clock ticks summed over all CPUs."""

    total: float
    idle: float
    other_programs: float  # all user time except this daemon's

    def was_scarce_since(self, before: "CpuTicks") -> bool:
        least = NEGLIGIBLE_CPU_SHARE * (self.total - before.total)
        return self.idle - before.idle < least < self.other_programs - before.other_programs


def read_ticks() -> CpuTicks:
    with open("/proc/stat", "rb", buffering=0) as file:
        ticks = [int(word) for word in file.read(256).split()[1:9]]
    user, nice, _, idle, iowait = ticks[:5]
    own = os.times().user * os.sysconf("SC_CLK_TCK")
    return CpuTicks(sum(ticks), idle + iowait, user + nice - own)


async def watch_cpu_demand(on_change: Callable[[bool], None]) -> None:
    """Call `on_change` when CPU time becomes or stops being scarce. Do nothing on a large host."""
    if (os.cpu_count() or 1) > SMALL_HOST_CPUS:
        return
    before, was_scarce = read_ticks(), False
    while True:
        await asyncio.sleep(SAMPLE_INTERVAL_S)
        now = read_ticks()
        if now.was_scarce_since(before) != was_scarce:
            on_change(was_scarce := not was_scarce)
        before = now
