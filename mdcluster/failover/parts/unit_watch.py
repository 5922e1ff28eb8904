"""The detection of units that serve nobody, although systemd has not given up on them."""

from typing import Final

from mdcluster.failover.host.systemd import Properties
from mdcluster.failover.parts.part import PartError

CRASHES_MAX: Final = 3
STABLE_MS: Final = 60_000
"""A unit that has run for this long has its crashes forgotten."""
RESTART_DELAY_MAX_MS: Final = 12_000
_RATE_LIMIT_RESULTS: Final = (
    "unit-start-limit-hit",  # of a path unit
    "service-start-limit-hit",  # of a socket unit
    "trigger-limit-hit",
)


def has_hit_rate_limit(unit: Properties) -> bool:
    """Return whether systemd has ended a path or socket unit because it triggered too often."""
    return unit["ActiveState"] == "failed" and unit["Result"] in _RATE_LIMIT_RESULTS


class RestartWatch:
    """Detects a unit that keeps crashing, or that waits too long for its automatic restart.

    systemd does not give up on such a unit: with a `RestartSec=` of a few seconds, the unit never
    reaches its start limit.
    """

    def __init__(self, name: str, unit: Properties, now_ms: int) -> None:
        self._name = name
        self._crashes = self._forgotten = int(unit["NRestarts"] or 0)
        self._state, self._since_ms = unit["SubState"], now_ms

    @property
    def has_crashed(self) -> bool:
        return self._crashes > self._forgotten

    def check(self, unit: Properties, now_ms: int) -> None:
        awaits_restart = unit["SubState"] == "auto-restart"
        crashes = int(unit["NRestarts"] or 0)
        if awaits_restart:
            crashes += 1  # systemd counts restarts, so its counter lacks the latest crash.
        if crashes < self._crashes:  # A start by hand has reset systemd's counter.
            self._forgotten = crashes
        if (crashes, unit["SubState"]) != (self._crashes, self._state):
            self._crashes, self._state, self._since_ms = crashes, unit["SubState"], now_ms
        age_ms, hint = now_ms - self._since_ms, f"see journalctl -u {self._name}"
        if unit["ActiveState"] == "active" and age_ms >= STABLE_MS:
            self._forgotten = crashes
        if crashes - self._forgotten >= CRASHES_MAX:
            raise PartError(f"{self._name} keeps restarting; {hint}")
        if awaits_restart and age_ms >= RESTART_DELAY_MAX_MS:
            raise PartError(f"{self._name} has ended, and its restart is delayed; {hint}")


class IdleTimer:
    """Measures for how long some counters of work have stood still."""

    def __init__(self) -> None:
        self._counters: object = None
        self._since_ms = 0

    def idle_ms(self, counters: object, now_ms: int) -> int:
        if counters != self._counters:
            self._counters, self._since_ms = counters, now_ms
        return now_ms - self._since_ms
