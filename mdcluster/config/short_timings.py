"""The timings of `mdcadm --setup --short-timings`, with which a watchdog fences in about 23 s."""

from typing import Final

from mdcluster.core.timing import Timing

WATCHDOG_MS: Final = 5000
"""The shortest timeout that outlasts two elections on the default timings."""

STORAGE_TIMINGS: Final = {"write_deadline_ms": 7500, "device_timeout_ms": 8000}
"""The write deadline still outlasts a change of path with the manual's multipath settings."""


def has_short_timings(timing: Timing) -> bool:
    return all(getattr(timing, name) == ms for name, ms in STORAGE_TIMINGS.items())
