"""The `[failover]` section of the settings."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class FailoverSettings:
    start_program: str | None = None
    stop_program: str | None = None
    timeout_ms: int = 120_000  # for each program, and for a whole stop
