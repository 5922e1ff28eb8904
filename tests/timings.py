"""The limit of a wait, and short timings for the tests that are not about the shipped defaults."""

import re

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


def short_timing(**changes: int) -> Timing:
    return Timing(**SHORT_VALUES | changes)


def with_short_timings(settings: str) -> str:
    """Return the mdcluster.toml text `settings`, with a short value for each unset timing."""
    before, _, after = settings.partition("[timing]\n")
    unset = (name for name in SHORT_VALUES if not re.search(rf"^{name}\b", after, re.MULTILINE))
    lines = "".join(f"{name} = {SHORT_VALUES[name]}\n" for name in unset)
    return f"{before}\n[timing]\n{lines}{after}"
