"""Detection of other programs that are waiting for the CPUs of a small host."""

import os
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from mdcluster.scheduling.tasks import every

SMALL_HOST_CPUS: Final = 3
"""CPU demand is watched only up to this many CPUs. The daemon and md's sync need about one."""
SAMPLE_INTERVAL_S: Final = 1.0
NEGLIGIBLE_CPU_SHARE: Final = 0.1
"""A share of the time that the daemon leaves, which its priority can reduce to almost nothing."""
_NOISE_SHARE: Final = 0.04
"""This is just below the 5 % that Linux reserves for programs of normal priority."""
_READ_ATTEMPTS: Final = 5


class CpuTicks(NamedTuple):
    """CPU time since boot, in clock ticks summed over all CPUs."""

    total: float
    idle: float
    other_programs: float  # all user time except this daemon's
    daemon: float = 0

    def was_scarce_since(self, before: CpuTicks) -> bool:
        total = self.total - before.total
        left = total - (self.daemon - before.daemon)
        least = max(NEGLIGIBLE_CPU_SHARE * left, _NOISE_SHARE * total)
        return self.idle - before.idle < least < self.other_programs - before.other_programs


def read_ticks() -> CpuTicks:
    for _ in range(_READ_ATTEMPTS):
        began_s = time.process_time()
        with open("/proc/stat", "rb", buffering=0) as file:
            ticks = [int(word) for word in file.read(256).split()[1:9]]
        own = os.times()
        # If another thread ran in between, its time would later count as that of other programs.
        if time.process_time() - began_s < _NOISE_SHARE * SAMPLE_INTERVAL_S / 4:
            break
    user, nice, _, idle, iowait = ticks[:5]
    own_user, own_system = (time_s * os.sysconf("SC_CLK_TCK") for time_s in own[:2])
    return CpuTicks(sum(ticks), idle + iowait, user + nice - own_user, own_user + own_system)


async def watch_cpu_demand(on_change: Callable[[bool], None]) -> None:
    """Call `on_change` when CPU time becomes or stops being scarce. Do nothing on a large host."""
    if (os.cpu_count() or 1) > SMALL_HOST_CPUS:
        return
    before, was_scarce = read_ticks(), False
    try:
        async for _ in every(SAMPLE_INTERVAL_S):
            now = read_ticks()
            if now.was_scarce_since(before) != was_scarce:
                on_change(was_scarce := not was_scarce)
            before = now
    except Exception:
        on_change(False)  # The next start assumes that CPU time does not count as scarce.
        raise
