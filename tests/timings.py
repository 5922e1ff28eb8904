"""The limit of a wait, and short timings for simulated clocks and for the pairs."""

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


def timing_table(values: dict[str, int]) -> str:
    """Return the table of mdcluster.toml that sets these timings."""
    return "[timing]\n" + "".join(f"{name} = {value}\n" for name, value in values.items())
