"""A search for safe `[timing]` values. Fixing one timing rule often breaks another."""

from collections.abc import Collection
from dataclasses import asdict, replace

from mdcluster.core.timing import RULES, Timing, suggest_fixes, violations

_SEARCH_STEPS_MAX = 100
_HARDWARE_SETTINGS = ("device_timeout_ms", "drift_ppm", "watchdog_ms")
"""Timings that state facts about the hardware, so the search must not change them."""


def find_safe_timings(timing: Timing, user_set: Collection[str]) -> dict[str, int]:
    """Return new values that together satisfy every timing rule, or {} if none are found.
    The settings named in `user_set` are changed only if no other setting helps."""
    changes: dict[str, int] = {}
    # Each setting may move in only one direction, so the search cannot cycle.
    is_rising: dict[str, bool] = {}
    for _ in range(_SEARCH_STEPS_MAX):
        trial = replace(timing, **changes)
        broken = next((rule for rule in RULES if not rule.is_satisfied(trial)), None)
        if broken is None:
            return {} if violations(trial) else changes
        options = [
            (name, value)
            for name, value in suggest_fixes(broken, trial)
            if name not in _HARDWARE_SETTINGS
            and is_rising.get(name) in (None, value > getattr(trial, name))
        ]
        if not options:
            break
        name, value = min(options, key=lambda option: option[0] in user_set)
        changes[name], is_rising[name] = value, value > getattr(trial, name)
    return {}


def timing_errors(timing: Timing) -> list[str]:
    """Return a message per violated timing rule. The last message may also suggest safe values."""
    errors, defaults = sorted(violations(timing)), Timing()
    if errors:
        chosen = [name for name, ms in asdict(timing).items() if ms != getattr(defaults, name)]
        changes = find_safe_timings(timing, chosen)
        if len(changes) > 1:
            settings = ", ".join(f"{name} = {value}" for name, value in changes.items())
            errors[-1] += f" To satisfy all rules, set on every node: {settings}"
    return errors
