"""Injection of I/O errors and delays into the embedded driver, for tests only.

Tests pass a `FaultInjector` to the driver's constructor; no command or setting enables it. Its
rules run in the I/O thread, after the write gate check and right before the system call, so that a
test can freeze a node between the two.
"""

import errno
import os
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum


class Direction(StrEnum):
    READ = "read"
    WRITE = "write"
    FLUSH = "flush"


class IoPurpose(StrEnum):
    DATA = "data"
    BITMAP = "bitmap"
    COPY = "copy"


@dataclass(frozen=True, slots=True)
class PendingIo:
    """A pending system call. Sectors count from the start of the member, and are 0 for a flush."""

    path: str
    direction: Direction
    purpose: IoPurpose
    lo_sectors: int = 0
    hi_sectors: int = 0


FaultAction = Callable[[PendingIo], None]
"""A hook that runs in an I/O thread before an access. It may block, or raise OSError."""


@dataclass(eq=False, slots=True)
class Rule:
    """A fault to inject into matching I/O. It fires `times_left` more times, or always for None."""

    path: str
    direction: Direction | None
    purpose: IoPurpose | None
    times_left: int | None
    action: FaultAction
    hits: int = field(default=0)

    def matches(self, access: PendingIo) -> bool:
        if access.path != self.path or self.times_left == 0:
            return False
        return self.direction in (None, access.direction) and self.purpose in (None, access.purpose)


class FaultInjector:
    """A thread-safe set of fault injection rules."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._rules: list[Rule] = []

    def run_rules(self, access: PendingIo) -> None:
        with self._lock:
            due = [rule for rule in self._rules if rule.matches(access)]
            for rule in due:
                rule.hits += 1
                rule.times_left = None if rule.times_left is None else rule.times_left - 1
        for rule in due:
            rule.action(access)

    def add_hook(
        self,
        path: str,
        action: FaultAction,
        *,
        direction: Direction | None = None,
        purpose: IoPurpose | None = None,
        times: int | None = None,
    ) -> Rule:
        rule = Rule(path, direction, purpose, times, action)
        with self._lock:
            self._rules.append(rule)
        return rule

    def fail(
        self,
        path: str,
        direction: Direction | None = None,
        *,
        purpose: IoPurpose | None = None,
        times: int | None = None,
        error: int = errno.EIO,
    ) -> Rule:

        def refuse(access: PendingIo) -> None:
            raise OSError(error, f"{os.strerror(error)} (injected)", access.path)

        return self.add_hook(path, refuse, direction=direction, purpose=purpose, times=times)

    def simulate_removal(self, path: str) -> Rule:
        return self.fail(path, error=errno.ENXIO)

    def remove_rule(self, rule: Rule) -> None:
        """Remove a rule. I/O that the rule has already blocked stays blocked."""
        with self._lock:
            if rule in self._rules:
                self._rules.remove(rule)

    def clear(self) -> None:
        with self._lock:
            self._rules.clear()
