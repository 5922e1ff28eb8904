"""The limit of a wait, and short timings for the tests that are not about the shipped defaults."""

import os
import re
import time

from mdcluster.core.timing import Timing

TIMEOUT_S = 120
"""The limit of every wait for real daemons. It only ends a hang, so it is far above any need."""

SHORT_VALUES = {
    "heartbeat_ms": 120,
    "lease_ms": 500,
    "election_min_ms": 560,
    "election_max_ms": 760,
    "io_lease_ms": 700,
    "suspect_ms": 400,
    "evict_ms": 1000,
    "apply_deadline_ms": 5000,
    "prepare_deadline_ms": 5000,
    "probe_deadline_ms": 2000,
    "fence_delay_ms": 0,
}


STRETCH_ENV_VAR = "MDCLUSTER_TEST_STRETCH"
"""Names the whole number, 1 to 4, by which real daemons multiply the short timings."""
BUSY_STRETCH = 4
BUSY_CPU_SHARE = 0.7


def stretch() -> int:
    return int(os.environ.get(STRETCH_ENV_VAR, "1"))


def stretch_if_busy() -> None:
    """Stretch the timings of this process and its children, if it cannot get a core to itself.

    Without real-time priority, a daemon on a busy machine can wait for longer than a short lease.
    The writer would then change all the time. Long leases on every machine would be too slow.
    """
    if STRETCH_ENV_VAR in os.environ:
        return
    began_s, cpu_s = time.monotonic(), time.thread_time()
    while (spent_s := time.monotonic() - began_s) < 0.5:
        pass
    is_busy = (time.thread_time() - cpu_s) / spent_s < BUSY_CPU_SHARE
    os.environ[STRETCH_ENV_VAR] = str(BUSY_STRETCH if is_busy else 1)


def daemon_ms(name: str) -> int:
    """Return the short value of a timing, as real daemons get it."""
    return SHORT_VALUES[name] * stretch()


def short_timing(**changes: int) -> Timing:
    return Timing(**SHORT_VALUES | changes)


def with_short_timings(settings: str) -> str:
    """Return the mdcluster.toml text `settings`, with a short value for each unset timing."""
    before, _, after = settings.partition("[timing]\n")
    unset = (name for name in SHORT_VALUES if not re.search(rf"^{name}\b", after, re.MULTILINE))
    lines = "".join(f"{name} = {daemon_ms(name)}\n" for name in unset)
    return f"{before}\n[timing]\n{lines}{after}"
